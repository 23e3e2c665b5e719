"""Tables of calls that fail, with and without auth, and the error of each."""

from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING

from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import READ, grant, make_user
from tests.support.client import Client, Refusal
from tests.support.raw_grpc import raw_call

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from google.protobuf.message import Message

    from tests.support.server import Server


OTHER_URL = "http://127.0.0.1:10"
PEER_URLS = (f"http://127.0.0.1:{port}" for port in count(11))
"""Each member gets a new URL: a removed member cannot be added again with the same URL in the same second."""
CHANGE_SECONDS_MAX = 5.0
SETTLES = pb.PutRequest(key=b"settled")
RANGE = "/etcdserverpb.KV/Range"
STREAM = "/etcdserverpb.KV/RangeStream"


@dataclass
class Context:
    """A server with clients of several users, and its members."""

    server: Server
    client: Client
    """A client of root, if authentication is enabled."""
    ann: Client
    """A client of a user who may only read `ann`, if authentication is enabled."""
    anonymous: Client
    me: pb.Member
    learner: pb.Member


@dataclass(frozen=True)
class Case:
    """A call and its expected error."""

    call: Callable[[Context], Message | Refusal]
    code: str
    text: str
    differs_in_etcd: str = ""
    """If set: what current versions of etcd do instead. The case runs on etcdpy only."""


def send(request: Message) -> Callable[[Context], Message | Refusal]:
    return lambda context: change(context.client, request)


def change(client: Client, request: Message) -> Message | Refusal:
    """Send a request and return the result.

    Repeat membership changes that time out: etcd ignores a change while the previous one is still in
    progress.
    """
    if "Member" not in type(request).__name__:
        return client.outcome(request)
    tries = 5
    while True:
        tries -= 1
        result = client.outcome(request, CHANGE_SECONDS_MAX)
        client.outcome(SETTLES)
        if not tries or not (isinstance(result, Refusal) and result.code == "DEADLINE_EXCEEDED"):
            return result


def invalid(
    call: Callable[[Context], Message | Refusal],
    text: str,
    differs_in_etcd: str = "",
) -> Case:
    return Case(call, "INVALID_ARGUMENT", text, differs_in_etcd)


def failed(call: Callable[[Context], Message | Refusal], text: str) -> Case:
    return Case(call, "FAILED_PRECONDITION", text)


@contextmanager
def active_alarm(context: Context, kind: int) -> Iterator[Client]:
    request = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=context.me.ID, alarm=kind)  # type: ignore[arg-type]
    context.client.call(request)
    yield context.client
    request.action = pb.AlarmRequest.DEACTIVATE
    context.client.call(request)


def during_alarm(kind: int, request: Message) -> Callable[[Context], Message | Refusal]:
    def call(context: Context) -> Message | Refusal:
        with active_alarm(context, kind) as client:
            return client.outcome(request)

    return call


def same_member_twice(context: Context) -> Message | Refusal:
    """Add the same member twice.

    Its id depends on the time in seconds, so repeat until both are in the same second.
    """
    change(context.client, pb.MemberRemoveRequest(ID=context.learner.ID))
    result: Message | Refusal = pb.MemberAddResponse()
    for _ in range(20):
        request = pb.MemberAddRequest(peerURLs=[next(PEER_URLS)], isLearner=True)
        added = change(context.client, request)
        assert isinstance(added, pb.MemberAddResponse), added
        result = change(context.client, request)
        change(context.client, pb.MemberRemoveRequest(ID=added.member.ID))
        if result == Refusal("FAILED_PRECONDITION", "etcdserver: member ID already exist"):
            break
    context.learner = add_learner(context.client)
    return result


def add_learner(client: Client) -> pb.Member:
    added = change(client, pb.MemberAddRequest(peerURLs=[next(PEER_URLS)], isLearner=True))
    assert isinstance(added, pb.MemberAddResponse), added
    return added.member


def send_built(make: Callable[[Context], Message]) -> Callable[[Context], Message | Refusal]:
    return lambda context: change(context.client, make(context))


def raw(path: str, message: Message | None = None, *fields: tuple[str, str]) -> Callable[[Context], Refusal]:
    data = b"" if message is None else message.SerializeToString()
    return lambda context: raw_call(context.server.endpoint, path, data, *fields)


def range_stream(**fields: object) -> Callable[[Context], Refusal]:
    return raw(STREAM, pb.RangeRequest(**fields))  # type: ignore[arg-type]


def add(*urls: str, learner: bool = False) -> Callable[[Context], Message | Refusal]:
    return send(pb.MemberAddRequest(peerURLs=urls, isLearner=learner))


PUT = pb.PutRequest(key=b"k")
TXN_PUT = pb.TxnRequest(failure=[pb.RequestOp(request_put=PUT)])
BAD_URLS = "etcdserver: given member URLs are invalid"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
CORRUPT = "etcdserver: corrupt cluster"
NOT_FOUND = "etcdserver: member not found"
CRASHES = "it panics, also in 3.7.4"


CASES_WITHOUT_AUTH: dict[str, Case] = {
    "unknown service": Case(
        raw("/etcdserverpb.Nope/Range"), "UNIMPLEMENTED", "unknown service etcdserverpb.Nope"
    ),
    "unknown method": Case(
        raw("/etcdserverpb.KV/Nope"), "UNIMPLEMENTED", "unknown method Nope for service etcdserverpb.KV"
    ),
    "client-api-version, unary": invalid(
        raw(RANGE, pb.RangeRequest(key=b"k"), ("client-api-version", "\xff")),
        "etcdserver: invalid client api version",
    ),
    "client-api-version, stream": invalid(
        raw("/etcdserverpb.Watch/Watch", None, ("client-api-version", "\xff")),
        "etcdserver: invalid client api version",
    ),
    "stream: no key": invalid(range_stream(), "etcdserver: key is not provided"),
    "stream: order": Case(
        range_stream(key=b"k", sort_order=pb.RangeRequest.DESCEND),
        "UNIMPLEMENTED",
        "RangeStream does not support custom sort orders",
    ),
    "stream: filter": Case(
        range_stream(key=b"k", min_mod_revision=1),
        "UNIMPLEMENTED",
        "RangeStream does not support revision filters",
    ),
    "no space: put": Case(during_alarm(pb.NOSPACE, PUT), "RESOURCE_EXHAUSTED", NO_SPACE),
    "no space: txn": Case(during_alarm(pb.NOSPACE, TXN_PUT), "RESOURCE_EXHAUSTED", NO_SPACE),
    "no space: lease": Case(
        during_alarm(pb.NOSPACE, pb.LeaseGrantRequest(TTL=9)), "RESOURCE_EXHAUSTED", NO_SPACE
    ),
    "corrupt: put": Case(during_alarm(pb.CORRUPT, PUT), "DATA_LOSS", CORRUPT),
    "corrupt: delete": Case(during_alarm(pb.CORRUPT, pb.DeleteRangeRequest(key=b"k")), "DATA_LOSS", CORRUPT),
    "corrupt: txn": Case(during_alarm(pb.CORRUPT, TXN_PUT), "DATA_LOSS", CORRUPT),
    "corrupt: compact": Case(
        during_alarm(pb.CORRUPT, pb.CompactionRequest(revision=1)), "DATA_LOSS", CORRUPT
    ),
    "corrupt: grant": Case(during_alarm(pb.CORRUPT, pb.LeaseGrantRequest(TTL=9)), "DATA_LOSS", CORRUPT),
    "corrupt: revoke": Case(during_alarm(pb.CORRUPT, pb.LeaseRevokeRequest(ID=9)), "DATA_LOSS", CORRUPT),
    "validation before the alarm": invalid(
        during_alarm(pb.NOSPACE, pb.PutRequest()), "etcdserver: key is not provided"
    ),
    "add: no URL": invalid(add(), BAD_URLS),
    "add: empty URL": invalid(add(""), BAD_URLS),
    "add: no scheme": invalid(add("127.0.0.1:1"), BAD_URLS),
    "add: other scheme": invalid(add("ftp://127.0.0.1:1"), BAD_URLS),
    "add: no port": invalid(add("http://127.0.0.1"), BAD_URLS),
    "add: path": invalid(add("http://127.0.0.1:1/path"), BAD_URLS),
    "add: one good, one bad": invalid(add(OTHER_URL, "x"), BAD_URLS),
    "update: no URL": invalid(
        send_built(lambda context: pb.MemberUpdateRequest(ID=context.learner.ID)),
        BAD_URLS,
        differs_in_etcd=CRASHES,
    ),
    "update: bad URL": invalid(
        send_built(lambda context: pb.MemberUpdateRequest(ID=context.learner.ID, peerURLs=["x"])),
        BAD_URLS,
        differs_in_etcd=CRASHES,
    ),
    "add: the same twice": failed(same_member_twice, "etcdserver: member ID already exist"),
    "add: own URL": failed(
        lambda context: change(context.client, pb.MemberAddRequest(peerURLs=context.me.peerURLs)),
        "etcdserver: Peer URLs already exists",
    ),
    "update: own URL": failed(
        send_built(
            lambda context: pb.MemberUpdateRequest(ID=context.learner.ID, peerURLs=list(context.me.peerURLs))
        ),
        "etcdserver: Peer URLs already exists",
    ),
    "add: second learner": failed(
        add(OTHER_URL, learner=True), "etcdserver: too many learner members in cluster"
    ),
    "remove: unknown": Case(send(pb.MemberRemoveRequest(ID=99)), "NOT_FOUND", NOT_FOUND),
    "update: unknown": Case(
        send(pb.MemberUpdateRequest(ID=99, peerURLs=[OTHER_URL])), "NOT_FOUND", NOT_FOUND
    ),
    "promote: unknown": Case(send(pb.MemberPromoteRequest(ID=99)), "NOT_FOUND", NOT_FOUND),
    "promote: a voter": failed(
        lambda context: change(context.client, pb.MemberPromoteRequest(ID=context.me.ID)),
        "etcdserver: can only promote a learner member",
    ),
    "promote: not ready": failed(
        send_built(lambda context: pb.MemberPromoteRequest(ID=context.learner.ID)),
        "etcdserver: can only promote a learner member which is in sync with leader",
    ),
    "remove: the last": Case(
        lambda context: change(context.client, pb.MemberRemoveRequest(ID=context.me.ID)),
        "UNKNOWN",
        "etcdserver: re-configuration failed due to not enough started members",
    ),
    "move leader: unknown": failed(
        send(pb.MoveLeaderRequest(targetID=99)), "etcdserver: bad leader transferee"
    ),
    "move leader: learner": failed(
        send_built(lambda context: pb.MoveLeaderRequest(targetID=context.learner.ID)),
        "etcdserver: bad leader transferee",
    ),
    "downgrade: no version": invalid(
        send(pb.DowngradeRequest(version="x")), "etcdserver: wrong downgrade target version format"
    ),
    "downgrade: wrong version": invalid(
        send(pb.DowngradeRequest(version="9.9")), "etcdserver: invalid downgrade target version"
    ),
    "downgrade: unknown action": Case(
        send(pb.DowngradeRequest(action=7, version="3.5")),  # type: ignore[arg-type]
        "UNKNOWN",
        "etcdserver: unknown method",
    ),
    "alarm: unknown action": Case(
        send(pb.AlarmRequest(action=7)),  # type: ignore[arg-type]
        "UNKNOWN",
        "etcdserver: unknown method",
        differs_in_etcd=CRASHES,
    ),
    "alarm: unknown type": invalid(
        send(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=9)),  # type: ignore[arg-type]
        "etcdserver: unknown alarm type",
        differs_in_etcd="it panics, on all members",
    ),
    "log in while auth is off": failed(
        send(pb.AuthenticateRequest(name="root", password="p")), "etcdserver: authentication is not enabled"
    ),
    "enable auth without root": failed(send(pb.AuthEnableRequest()), "etcdserver: root user does not exist"),
}


def as_ann(request: Message) -> Callable[[Context], Message | Refusal]:
    return lambda context: context.ann.outcome(request)


def without_token(request: Message) -> Callable[[Context], Message | Refusal]:
    return lambda context: context.anonymous.outcome(request)


def with_token(token: str, request: Message) -> Callable[[Context], Message | Refusal]:
    def call(context: Context) -> Message | Refusal:
        with Client(context.server.endpoint) as client:
            client.token = token
            return client.outcome(request)

    return call


def log_in(name: str, password: str) -> Callable[[Context], Message | Refusal]:
    return without_token(pb.AuthenticateRequest(name=name, password=password))


def watch_cancel_reason(caller: str, **fields: object) -> Callable[[Context], Refusal]:
    """Return a call that creates a watch without permission and returns the reason for its cancellation."""

    def call(context: Context) -> Refusal:
        stream = getattr(context, caller).watch_stream()
        try:
            stream.create(**fields)
            assert stream.wait(lambda: bool(stream.responses))
        finally:
            stream.close()
        assert stream.responses[0].canceled
        return Refusal("OK", stream.responses[0].cancel_reason)

    return call


USER_NOT_FOUND = "etcdserver: user name not found"
ROLE_NOT_FOUND = "etcdserver: role name not found"
AUTH_FAILED = "etcdserver: authentication failed, invalid user ID or password"
MANAGEMENT = "etcdserver: invalid auth management"
DENIED = "etcdserver: permission denied"
PERMISSION = auth_pb2.Permission(key=b"k")


CASES_WITH_AUTH: dict[str, Case] = {
    "no token": invalid(without_token(pb.RangeRequest(key=b"k")), "etcdserver: user name is empty"),
    "no token, for administrators": invalid(
        without_token(pb.AuthUserListRequest()), "etcdserver: user name is empty"
    ),
    "bad token": Case(
        with_token("x", pb.RangeRequest(key=b"k")), "UNAUTHENTICATED", "etcdserver: invalid auth token"
    ),
    "bad token before size": Case(
        with_token("x", pb.PutRequest(key=b"k", value=bytes(1_572_864))),
        "UNAUTHENTICATED",
        "etcdserver: invalid auth token",
    ),
    "validation before the token": invalid(
        with_token("x", pb.PutRequest()), "etcdserver: key is not provided"
    ),
    "wrong password": invalid(log_in("root", "x"), AUTH_FAILED),
    "unknown user": invalid(log_in("nope", "x"), AUTH_FAILED),
    "password for a user without one": Case(
        log_in("silent", "x"),
        "UNKNOWN",
        "auth: authentication failed, password was given for no password user",
    ),
    "read": Case(as_ann(pb.RangeRequest(key=b"k")), "PERMISSION_DENIED", DENIED),
    "write": Case(as_ann(pb.PutRequest(key=b"ann")), "PERMISSION_DENIED", DENIED),
    "administration": Case(as_ann(pb.AuthUserListRequest()), "PERMISSION_DENIED", DENIED),
    "watch: not permitted": Case(
        watch_cancel_reason("ann", key=b"k"),
        "OK",
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    ),
    "watch: no token": Case(
        watch_cancel_reason("anonymous", key=b"k"),
        "OK",
        "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
    ),
    "user add: existing": failed(
        send(pb.AuthUserAddRequest(name="ann", password="x")), "etcdserver: user name already exists"
    ),
    "user add: no name": invalid(send(pb.AuthUserAddRequest(password="x")), "etcdserver: user name is empty"),
    "user add: long password": Case(
        send(pb.AuthUserAddRequest(name="long", password="x" * 73)),
        "UNKNOWN",
        "bcrypt: password length exceeds 72 bytes",
    ),
    "user add: no UTF-8": Case(
        lambda context: raw_call(context.server.endpoint, "/etcdserverpb.Auth/UserAdd", b"\x0a\x01\xff"),
        "INTERNAL",
        "grpc: error unmarshalling request: string field contains invalid UTF-8",
    ),
    "user delete": failed(send(pb.AuthUserDeleteRequest(name="x")), USER_NOT_FOUND),
    "user password": failed(send(pb.AuthUserChangePasswordRequest(name="x", password="x")), USER_NOT_FOUND),
    "user get": failed(send(pb.AuthUserGetRequest(name="x")), USER_NOT_FOUND),
    "user grant": failed(send(pb.AuthUserGrantRoleRequest(user="x", role="root")), USER_NOT_FOUND),
    "user grant: role": failed(send(pb.AuthUserGrantRoleRequest(user="ann", role="x")), ROLE_NOT_FOUND),
    "user revoke": failed(send(pb.AuthUserRevokeRoleRequest(name="x", role="root")), USER_NOT_FOUND),
    "user revoke: not granted": failed(
        send(pb.AuthUserRevokeRoleRequest(name="ann", role="root")),
        "etcdserver: role is not granted to the user",
    ),
    "role add: existing": failed(
        send(pb.AuthRoleAddRequest(name="ann")), "etcdserver: role name already exists"
    ),
    "role add: no name": invalid(send(pb.AuthRoleAddRequest()), "etcdserver: role name is empty"),
    "role get": failed(send(pb.AuthRoleGetRequest(role="x")), ROLE_NOT_FOUND),
    "role delete": failed(send(pb.AuthRoleDeleteRequest(role="x")), ROLE_NOT_FOUND),
    "role grant": failed(send(pb.AuthRoleGrantPermissionRequest(name="x", perm=PERMISSION)), ROLE_NOT_FOUND),
    "role grant: nothing": invalid(
        send(pb.AuthRoleGrantPermissionRequest(name="ann")), "etcdserver: permission not given"
    ),
    "role grant: inverted range": invalid(send(grant("ann", READ, b"b", b"a")), MANAGEMENT),
    "role revoke": failed(send(pb.AuthRoleRevokePermissionRequest(role="x", key=b"k")), ROLE_NOT_FOUND),
    "role revoke: not granted": failed(
        send(pb.AuthRoleRevokePermissionRequest(role="ann", key=b"x")),
        "etcdserver: permission is not granted to the role",
    ),
    "delete root": invalid(send(pb.AuthUserDeleteRequest(name="root")), MANAGEMENT),
    "delete the role root": invalid(send(pb.AuthRoleDeleteRequest(role="root")), MANAGEMENT),
    "revoke root from root": invalid(
        send(pb.AuthUserRevokeRoleRequest(name="root", role="root")), MANAGEMENT
    ),
    "token of a deleted user": Case(
        lambda context: after_deletion(context), "UNAUTHENTICATED", "etcdserver: invalid auth token"
    ),
}


def after_deletion(context: Context) -> Message | Refusal:
    make_user(context.client, "gone")
    with Client(context.server.endpoint) as client:
        client.log_in("gone", "gonepw")
        context.client.call(pb.AuthUserDeleteRequest(name="gone"))
        return client.outcome(pb.RangeRequest(key=b"k"))
