"""The table of gRPC statuses: every exception has a row, and clients receive code and text unchanged."""

import pytest

from etcdpy.api.rpc.grpc.errors import FAULTS, TABLE, Code, RpcError, to_rpc_error
from etcdpy.proto.rpc_pb2 import PutRequest
from etcdpy.server.interfaces import errors
from etcdpy.state.auth import errors as auth
from etcdpy.state.cluster.membership import MembershipError
from etcdpy.state.lease import LeaseError
from etcdpy.state.lease.errors import LeaseExpired
from etcdpy.state.mvcc import Compacted, MvccError
from tests.api.rpc.fakes import FakeMember
from tests.api.rpc.harness import run_async, serving_member

pytestmark = [pytest.mark.land, pytest.mark.usefixtures("transport")]

PUT = "/etcdserverpb.KV/Put"


def leaf_classes(base: type[Exception]) -> set[type[Exception]]:
    """Return all subclasses that have no subclasses."""
    below = base.__subclasses__()
    return {base} if not below else set().union(*map(leaf_classes, below))


def test_every_server_and_membership_error_has_a_row() -> None:
    # These have no fixed text: they name what is not supported, how many keys fit, or what is damaged.
    expected = leaf_classes(errors.ServerError) | leaf_classes(MembershipError) | {errors.Timeout}
    assert expected - set(TABLE) == {
        errors.NotSupported,
        errors.NoRoomToDelete,
        errors.DataLoss,
        errors.UnreadableResponse,
    }
    assert to_rpc_error(errors.NoRoomToDelete(100)).code == Code.RESOURCE_EXHAUSTED


def test_other_errors_are_unknown_with_their_own_text() -> None:
    error = to_rpc_error(LeaseExpired("lease 7 expired"))
    assert (error.code, error.message) == (Code.UNKNOWN, "lease 7 expired")


def test_not_supported_is_unimplemented() -> None:
    error = to_rpc_error(errors.NotSupported("auth_enable"))
    assert (error.code, error.message) == (Code.UNIMPLEMENTED, "etcdserver: not supported: auth_enable")


def test_rpc_error_is_returned_unchanged() -> None:
    error = RpcError(Code.ABORTED, "unchanged")
    assert to_rpc_error(error) is error


def test_status_is_formatted_like_in_go() -> None:
    error = to_rpc_error(auth.PermissionDenied())
    assert str(error) == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    error = to_rpc_error(auth.InvalidAuthToken())
    assert str(error) == "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    assert str(RpcError(Code.OUT_OF_RANGE, "x")) == "rpc error: code = OutOfRange desc = x"


def test_services_catch_the_errors_of_all_packages() -> None:
    for fault in TABLE:
        assert issubclass(fault, FAULTS)
    assert issubclass(MvccError, FAULTS)
    assert issubclass(LeaseError, FAULTS)


@run_async
async def test_every_row_reaches_the_client() -> None:
    member = FakeMember()
    request = PutRequest(key=b"a")
    async with serving_member(member) as client:
        for fault, (code, text) in TABLE.items():
            member.propose_error = fault()
            assert await client.expect_error(PUT, request) == (int(code), text)


@pytest.mark.parametrize(
    ("fault", "code", "text"),
    [
        # The code differs from etcd's own table, or the text does not match the name of the class.
        (errors.TooManyRequests, 2, "etcdserver: too many requests"),
        (
            errors.MemberNotEnoughStarted,
            2,
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        (Compacted, 11, "etcdserver: mvcc: required revision has been compacted"),
        (errors.NoSpace, 8, "etcdserver: mvcc: database space exceeded"),
        (errors.CallerDeadline, 4, "context deadline exceeded"),
        (errors.Corrupt, 15, "etcdserver: corrupt cluster"),
        (errors.ProposalDropped, 2, "raft proposal dropped"),
    ],
)
def test_exceptional_errors_have_the_status_of_etcd(fault: type[Exception], code: int, text: str) -> None:
    error = to_rpc_error(fault())
    assert (int(error.code), error.message) == (code, text)
