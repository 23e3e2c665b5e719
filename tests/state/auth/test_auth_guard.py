"""Every gRPC method requires a user, and checks the request and the user in the order of etcd."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.grpc.errors import CALLER_CANCELED
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import AuthStore
from etcdpy.state.auth.tokens import SimpleTokens
from tests.api.rpc.fakes import FakeMember, RecordingCall
from tests.api.rpc.grpc_wire import MemoryClient, pack_message

from .conftest import USER_EMPTY

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from .conftest import Clients

SERVICES: Any = pb.DESCRIPTOR.services_by_name
CALLS = {
    f"/{service.full_name}/{method.name}": method
    for service in SERVICES.values()
    for method in service.methods
    if not method.client_streaming
}
# Clients need these methods before they have logged in.
PUBLIC = {"/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Auth/AuthStatus"}


def request_of(method: Any) -> Message:
    """Create a request that is valid except for the missing user."""
    request: Message = method.input_type._concrete_class()
    for name, value in (("key", b"k"), ("name", "n"), ("peerURLs", ["http://127.0.0.1:1"])):
        field = method.input_type.fields_by_name.get(name)
        if field is not None and name == "peerURLs":
            request.peerURLs.extend(value)  # type: ignore[attr-defined]
        elif field is not None:
            setattr(request, name, value)
    if isinstance(request, pb.TxnRequest):
        request.compare.add(key=b"k")
    return request


@pytest.mark.parametrize("path", sorted(CALLS.keys() - PUBLIC))
def test_every_method_requires_a_user(clients: Clients, path: str) -> None:
    method = CALLS[path]
    response = clients.anonymous.stream(path, request_of(method), method.output_type._concrete_class)
    assert response == USER_EMPTY


def member_with_auth() -> FakeMember:
    member = FakeMember()
    auth = member.state.auth
    auth.user_add(pb.AuthUserAddRequest(name="root"))
    auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    auth.enable(pb.AuthEnableRequest())
    return member


def start(member: FakeMember, path: str, request: Message | None, token: str) -> RecordingCall:
    router = make_router(member, Health())
    method = router.method(path)
    assert method is not None
    call = RecordingCall(path, {"token": token})
    router.start(method, call, b"" if request is None else request.SerializeToString())
    return call


@pytest.mark.parametrize(
    ("path", "request_", "text"),
    [
        ("/etcdserverpb.KV/Put", pb.PutRequest(), "etcdserver: key is not provided"),
        ("/etcdserverpb.KV/Range", pb.RangeRequest(), "etcdserver: key is not provided"),
        ("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k"), "etcdserver: invalid auth token"),
        ("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"k"), "etcdserver: invalid auth token"),
        ("/etcdserverpb.Maintenance/Alarm", pb.AlarmRequest(), "etcdserver: invalid auth token"),
        ("/etcdserverpb.Cluster/MemberList", pb.MemberListRequest(), "etcdserver: invalid auth token"),
    ],
)
def test_request_is_validated_before_its_token(path: str, request_: Message, text: str) -> None:
    call = start(member_with_auth(), path, request_, "wrong")
    assert call.error is not None
    assert call.error.message == text


class SlowMember(FakeMember):
    """A member whose linearizable reads are confirmed by the test."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.pending_reads: list[Callable[[Exception | None], None]] = []

    def confirm_read(self, done: Callable[[Exception | None], None]) -> None:
        self.pending_reads.append(done)


def slow_member(tokens: SimpleTokens) -> SlowMember:
    """Return a member with auth enabled that has applied entry 6."""
    member = SlowMember()
    auth = member.state.auth = AuthStore(member.state.backend, tokens)
    auth.user_add(pb.AuthUserAddRequest(name="root"))
    auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    auth.enable(pb.AuthEnableRequest())
    member.applied_index = 6
    return member


@pytest.mark.parametrize(
    ("path", "request_"),
    [
        ("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"k", serializable=True)),
        ("/etcdserverpb.Watch/Watch", None),
    ],
)
@pytest.mark.parametrize("token", ["word.6", "word.7"])
@pytest.mark.parametrize("is_canceled", [False, True])
def test_call_waits_until_the_entry_of_its_login_is_applied(
    path: str, request_: Message | None, token: str, is_canceled: bool
) -> None:
    """The login is entry 7. Depending on its release, etcd puts this or the previous index into the token."""
    tokens = SimpleTokens(300, lambda: 0.0)
    member = slow_member(tokens)
    call = start(member, path, request_, token)
    assert call.error is None
    assert call.on_message is None
    assert not call.closed
    (done,) = member.pending_reads
    member.applied_index = 7
    tokens.assign("root", 1, "word", 7)
    if is_canceled:
        call.abort(CALLER_CANCELED)
    done(None)
    is_started = bool(call.sent) or call.on_message is not None
    assert is_started is not is_canceled


def test_stream_keeps_its_requests_until_the_entry_of_its_login_is_applied() -> None:
    tokens = SimpleTokens(300, lambda: 0.0)
    member = slow_member(tokens)
    client = MemoryClient(make_router(member, Health()))
    stream = client.open(("token", "word.7"), path="/etcdserverpb.Lease/LeaseKeepAlive")
    client.body(stream, pack_message(pb.LeaseKeepAliveRequest(ID=5).SerializeToString()), end=True)
    (done,) = member.pending_reads
    tokens.assign("root", 1, "word", 7)
    done(None)
    client.flush()
    response = client.response(stream)
    assert [pb.LeaseKeepAliveResponse.FromString(message).ID for message in response.messages] == [5]
    assert response.status == (0, "")
