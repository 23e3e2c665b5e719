"""During a NOSPACE alarm, users and roles can be changed, but not grow without a limit."""

from base64 import b64encode

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.space.allowance import ALLOWED_BYTES
from etcdpy.state.auth import NO_USER, AuthInfo
from etcdpy.state.auth.errors import PermissionDenied
from tests.server.space_cluster import SpaceCluster

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

SIZE = 30_000
FITTING = ALLOWED_BYTES // SIZE


def name(number):
    return str(number).rjust(SIZE, "x")


def hashed(size):
    return b64encode(bytes(size)).decode()


GROWING = {
    "auth_role_add": lambda number: pb.AuthRoleAddRequest(name=name(number)),
    "auth_user_add": lambda number: pb.AuthUserAddRequest(name=name(number)),
    "auth_role_grant_permission": lambda number: pb.AuthRoleGrantPermissionRequest(
        name="role", perm={"key": name(number).encode()}
    ),
    "auth_user_grant_role": lambda number: pb.AuthUserGrantRoleRequest(user=f"u{number}", role=name(-1)),
    "auth_user_change_password": lambda number: pb.AuthUserChangePasswordRequest(
        name=f"u{number}", hashedPassword=hashed(SIZE)
    ),
}


def errors(cluster, process, kind, *requests, info=NO_USER):
    """Propose requests all at once, as a client does, and wait until all members have applied them."""
    results = []
    for request in requests:
        process.runtime.api.propose(kind, request.SerializeToString(), results.append, info)
    process.run_pending()
    cluster.run_until(lambda: len(results) == len(requests))
    cluster.run_until(lambda: len({one.member.applied_index for one in cluster.processes}) == 1)
    return [type(result.error) for result in results if result.error is not None]


def set_alarm(cluster, action):
    request = pb.AlarmRequest(action=action, memberID=99, alarm=NOSPACE)
    assert errors(cluster, cluster.elect(), "alarm", request) == []
    cluster.run_for(0.5)


@pytest.fixture
def cluster():
    cluster = SpaceCluster()
    leader = cluster.elect()
    roles = [pb.AuthRoleAddRequest(name=one) for one in ("role", *map(name, range(-40, 0)))]
    users = [pb.AuthUserAddRequest(name=f"u{number}", hashedPassword=hashed(60)) for number in range(50)]
    assert errors(cluster, leader, "auth_role_add", *roles) == []
    assert errors(cluster, leader, "auth_user_add", *users) == []
    cluster.run_for(0.5)
    set_alarm(cluster, pb.AlarmRequest.ACTIVATE)
    return cluster


@pytest.mark.release
@pytest.mark.parametrize("kind", GROWING)
def test_changes_through_all_members_share_one_allowance(cluster, kind):
    before = cluster.elect().member.state.auth.size_bytes
    refused = [
        error
        for number in range(50)
        for error in errors(cluster, cluster.processes[number % 3], kind, GROWING[kind](number))
    ]
    assert set(refused) == {NoSpace}
    for process in cluster.processes:
        assert ALLOWED_BYTES - 2 * SIZE < process.member.state.auth.size_bytes - before <= ALLOWED_BYTES


def fill(cluster):
    return errors(cluster, cluster.elect(), "auth_role_add", *map(GROWING["auth_role_add"], range(50)))


def test_requests_that_are_not_applied_yet_count(cluster):
    assert fill(cluster) == [NoSpace] * (50 - FITTING)


def test_failed_requests_use_up_nothing(cluster):
    for _ in range(2):
        taken = [pb.AuthRoleAddRequest(name=name(-1))] * FITTING
        assert NoSpace not in errors(cluster, cluster.elect(), "auth_role_add", *taken)
    assert len(fill(cluster)) == 50 - FITTING


def test_deletions_and_new_passwords_succeed_without_allowance(cluster):
    leader, add = cluster.elect(), GROWING["auth_role_add"]
    fill(cluster)
    leader.runtime.background.space.allowance._bytes_before_alarm -= SIZE
    assert errors(cluster, leader, "auth_role_add", pb.AuthRoleAddRequest(name="short")) == [NoSpace]
    change = pb.AuthUserChangePasswordRequest(name="u0", hashedPassword=hashed(60))
    assert errors(cluster, leader, "auth_user_change_password", change) == []
    assert errors(cluster, leader, "auth_user_delete", pb.AuthUserDeleteRequest(name="u1")) == []
    deletions = [pb.AuthRoleDeleteRequest(role=name(number)) for number in range(2)]
    assert errors(cluster, leader, "auth_role_delete", *deletions) == []
    assert errors(cluster, leader, "auth_role_add", add(100)) == []


def test_each_alarm_has_an_allowance_of_its_own(cluster):
    leader, add = cluster.elect(), GROWING["auth_role_add"]
    fill(cluster)
    set_alarm(cluster, pb.AlarmRequest.DEACTIVATE)
    assert errors(cluster, leader, "auth_role_add", *map(add, range(100, 150))) == []
    cluster.run_for(0.5)
    set_alarm(cluster, pb.AlarmRequest.ACTIVATE)
    assert len(errors(cluster, leader, "auth_role_add", *map(add, range(200, 250)))) == 50 - FITTING


def test_only_admins_use_the_allowance(cluster):
    leader, add = cluster.elect(), GROWING["auth_role_add"]
    cluster.propose(leader, "auth_user_add", pb.AuthUserAddRequest(name="root"))
    cluster.propose(leader, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    cluster.propose(leader, "auth_enable", pb.AuthEnableRequest())
    other = AuthInfo("u0", leader.member.state.auth.revision)
    assert set(errors(cluster, leader, "auth_role_add", *map(add, range(50)), info=other)) == {
        PermissionDenied
    }


def test_size_is_the_same_after_a_restart(cluster):
    leader = cluster.elect()
    fill(cluster)
    cluster.propose(leader, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="u0", role=name(0)))
    cluster.propose(leader, "auth_role_delete", pb.AuthRoleDeleteRequest(role=name(0)))
    cluster.propose(leader, "auth_user_delete", pb.AuthUserDeleteRequest(name="u1"))
    cluster.run_for(2)
    restarted = cluster.restart(cluster.others(leader)[0])
    cluster.run_until(lambda: restarted.member.applied_index == leader.member.applied_index)
    assert restarted.member.state.auth.size_bytes == leader.member.state.auth.size_bytes
