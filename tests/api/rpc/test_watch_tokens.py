"""An open watch stream, and nothing else, outlives the TTL of its simple token."""

from types import SimpleNamespace

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth.errors import InvalidAuthToken
from etcdpy.state.auth.tokens import SimpleTokens
from tests.api.rpc.fakes import FakeMember, Stream

pytestmark = [pytest.mark.land, pytest.mark.usefixtures("transport")]

TTL_S = 300
CREATED = ""
INVALID = "invalid auth token"
DENIED = "permission denied"


@pytest.fixture
def clock():
    return SimpleNamespace(now=0.0)


@pytest.fixture
def member(clock):
    member = FakeMember()
    auth = member.state.auth
    auth.tokens = SimpleTokens(TTL_S, lambda: clock.now)
    auth.role_add(pb.AuthRoleAddRequest(name="alice"))
    auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="alice", perm={"key": b"a"}))
    add_user(auth, "root")
    add_user(auth, "alice")
    auth.enable(pb.AuthEnableRequest())
    return member


def add_user(auth, name):
    auth.user_add(pb.AuthUserAddRequest(name=name, hashedPassword="eA=="))
    auth.user_grant_role(pb.AuthUserGrantRoleRequest(user=name, role=name))


def log_in(member, prefix="first"):
    return {"token": member.state.auth.tokens.assign("alice", 0, prefix, 1)}


def watch(stream, key=b"a"):
    stream.create(key)
    (response,) = stream.receive()
    return response.cancel_reason.rpartition(": ")[2]


def test_only_the_open_stream_outlives_the_token(member, clock):
    metadata = log_in(member)
    stream = Stream(member, metadata=metadata)
    clock.now += TTL_S + 1
    assert watch(Stream(member, metadata=metadata)) == INVALID
    assert watch(stream) == CREATED
    with pytest.raises(InvalidAuthToken):
        member.state.auth.identify(metadata["token"])


def test_a_stream_may_start_before_its_login_is_applied(member, clock):
    stream = Stream(member, metadata={"authorization": "Bearer first.0"})
    log_in(member)
    assert watch(stream) == CREATED
    clock.now += TTL_S + 1
    assert watch(stream) == CREATED


def test_each_new_watch_checks_the_current_permissions(member, clock):
    stream = Stream(member, metadata=log_in(member))
    clock.now += TTL_S + 1
    assert watch(stream, b"b") == DENIED
    auth = member.state.auth
    auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="alice", perm={"key": b"b"}))
    assert watch(stream, b"b") == CREATED
    auth.role_revoke_permission(pb.AuthRoleRevokePermissionRequest(role="alice", key=b"a"))
    assert watch(stream) == DENIED


def change_password(auth):
    auth.user_change_password(pb.AuthUserChangePasswordRequest(name="alice", hashedPassword="eQ=="))


def replace_user(auth):
    auth.user_delete(pb.AuthUserDeleteRequest(name="alice"))
    add_user(auth, "alice")


def restart_authentication(auth):
    auth.disable(pb.AuthDisableRequest())
    auth.enable(pb.AuthEnableRequest())


def install_snapshot(auth):
    auth.end_sessions()


@pytest.mark.parametrize("age_s", [0, TTL_S + 1])
@pytest.mark.parametrize("revoke", [change_password, replace_user, restart_authentication, install_snapshot])
def test_all_that_revokes_a_token_ends_the_exception(member, clock, revoke, age_s):
    stream = Stream(member, metadata=log_in(member))
    clock.now += age_s
    assert watch(stream) == CREATED
    stream.send(cancel_request={"watch_id": 0})  # or the stream would end with its user
    stream.receive()
    revoke(member.state.auth)
    later_stream = Stream(member, metadata=log_in(member, "second"))
    assert watch(stream) == INVALID
    clock.now += TTL_S + 1
    assert [watch(stream), watch(later_stream)] == [INVALID, CREATED]
