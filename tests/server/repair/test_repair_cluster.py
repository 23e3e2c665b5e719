"""A member replaces its damaged database with that of a healthy member. The clock is simulated."""

import errno
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import ConfChange, ConfChangeType, MessageType
from etcdpy.server.interfaces.errors import Damaged
from etcdpy.server.repair.file_decisions import FREE_BYTES_MIN
from etcdpy.server.repair.repair_log import REPAIRS_MAX
from etcdpy.server.startup.bootstrap import layout
from etcdpy.server.tasks.cluster_version import VersionMonitor
from etcdpy.state.auth.errors import InvalidAuthToken
from tests.server.repair.damaged_cluster import (
    KEYS,
    NO_ROOM,
    Cluster,
    damage_record,
    halt,
    lag,
    obstacle,
    refuse_databases,
    value,
)
from tests.server.space_cluster import MB, set_free
from tests.simulation.machine import SimDatabases
from tests.simulation.operators import HASHED_PASSWORD, PASSWORD

if TYPE_CHECKING:
    from etcdpy.server.interfaces.proposals import Result
    from tests.simulation.machine import Process

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


def raft_state(process: Process) -> tuple[object, ...]:
    node = process.node
    return node.id, node.term, node.vote


@pytest.mark.parametrize("kind", ["record", "index", "file"])
def test_a_repair_keeps_the_log_the_vote_and_the_id(kind: str) -> None:
    cluster = Cluster()
    follower = next(one for one in cluster.roles[1:] if one.node.vote)
    before, database = raft_state(follower), follower.machine.database
    entries = follower.world.raft_checker.committed[1:]
    if kind == "record":
        damage_record(follower, b"a")
    elif kind == "index":
        halt(follower)
    else:
        follower = cluster.restart(follower, is_unreadable=True)
    assert isinstance(follower.api.guard.refusal, Damaged)
    cluster.await_repair()
    assert follower.machine.damaged_database is database
    assert (raft_state(follower), value(follower, b"a")) == (before, b"1")
    restarted = cluster.restart(follower)
    assert (raft_state(restarted), value(restarted, b"a")) == (before, b"1")
    assert restarted.node.entries(1, len(entries)) == entries


@pytest.mark.parametrize("is_short_before", [False, True])
def test_the_old_file_is_removed_from_a_volume_that_is_short_of_space(is_short_before: bool) -> None:
    cluster = Cluster()
    follower = cluster.roles[1]
    if is_short_before:
        set_free(follower, 500 * MB)
    damage_record(follower, b"a")
    cluster.await_repair()
    cluster.run_for(2)
    assert (follower.machine.damaged_database is None) == is_short_before
    set_free(follower, 500 * MB)
    cluster.run_for(2)
    assert follower.machine.damaged_database is None


@pytest.mark.parametrize(
    ("data_free", "wal_free", "is_halted", "is_kept"),
    [
        pytest.param(MB, None, True, False, id="halted"),
        pytest.param(FREE_BYTES_MIN + 1, None, False, False, id="no room for a copy"),
        pytest.param(2 * FREE_BYTES_MIN, 500 * MB, False, True, id="only the log's volume is short"),
    ],
)
def test_the_free_space_of_its_own_volume_decides_on_the_old_file(data_free, wal_free, is_halted, is_kept):
    cluster = Cluster()
    follower = cluster.roles[1]
    damage_record(follower, b"a")
    cluster.await_repair()
    if is_halted:
        cluster.disconnect(follower, *cluster.others(follower))
        halt(follower)
    cluster.run_for(2)
    assert follower.machine.damaged_database is not None
    set_free(follower, data_free, wal_free)
    cluster.run_for(2)
    assert (follower.machine.damaged_database is not None) == is_kept


def test_a_damaged_leader_hands_over() -> None:
    cluster = Cluster()
    leader = cluster.roles[0]
    damage_record(leader, b"a")
    cluster.await_repair()
    assert cluster.elect() is not leader
    cluster.put(leader, b"a", b"2")


def test_a_failed_hand_over_is_repeated() -> None:
    cluster = Cluster(auto_maintenance=False)
    leader = cluster.roles[0]
    cluster.is_held = lambda message: message.type is MessageType.TIMEOUT_NOW
    damage_record(leader, b"a")
    cluster.run_for(3)
    assert leader.member.is_leader
    cluster.is_held = lambda _: False
    cluster.run_until(lambda: not leader.member.is_leader)


def test_a_source_that_fails_is_replaced_by_another() -> None:
    cluster = Cluster()
    _, damaged, failing = cluster.roles
    with patch.object(failing.peer_api, "open_snapshot", side_effect=OSError("no space")) as opened:
        halt(damaged)
        cluster.await_repair()
    opened.assert_called()


@pytest.mark.parametrize("is_repaired", [True, False])
def test_a_leader_manages_no_leases_while_it_waits_for_a_database(is_repaired: bool) -> None:
    """It applies no entries, so it would renew a lease whose revocation is committed."""
    cluster = Cluster()
    leader = cluster.roles[0]
    with patch.object(leader.node, "transfer_leader"):
        with patch.object(leader.peers.calls, "request_database"):
            damage_record(leader, b"a")
            cluster.run_until(lambda: leader.runtime.background.repair.is_pulling)
            assert not leader.member.state.lessor.is_primary
            if not is_repaired:
                damage_record(cluster.roles[1], b"b")
                damage_record(cluster.roles[2], b"c")
        cluster.run_until(lambda: leader.member.state.lessor.is_primary)
    assert leader.member.state.damage.is_found is not is_repaired


def test_an_entry_that_needs_the_damaged_records_of_two_members_waits_for_their_repair() -> None:
    cluster = Cluster()
    leader, follower, healthy = cluster.roles
    damage_record(leader, b"a")
    damage_record(follower, b"b")
    compares = [pb.Compare(key=key, target=pb.Compare.VALUE, value=b"1") for key in KEYS]
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"c", value=b"2"))
    healthy.run_pending(healthy.propose, "txn", pb.TxnRequest(compare=compares, success=[put]))
    cluster.pass_time(0.05)
    assert [one.member.state.damage.is_halted for one in cluster.roles] == [True, True, False]
    cluster.await_repair()
    assert [value(one, b"c") for one in cluster.roles] == [b"2"] * 3


def test_nothing_is_replaced_if_all_members_are_damaged() -> None:
    cluster = Cluster()
    databases = [one.machine.database for one in cluster.roles]
    for process, key in zip(cluster.roles, KEYS, strict=True):
        damage_record(process, key)
    cluster.run_for(3)
    assert [one.machine.database for one in cluster.roles] == databases
    assert all(
        "no healthy member" in obstacle(one).text and not one.api.guard.refusal for one in cluster.roles
    )
    cluster.put(cluster.roles[0], b"a", b"2")
    assert value(cluster.roles[0], b"a") == b"2"


def test_the_limit_of_repairs_survives_a_restart_until_its_file_is_deleted() -> None:
    cluster = Cluster()
    follower = cluster.roles[1]
    for _ in range(REPAIRS_MAX):
        halt(follower)
        cluster.await_repair()
    follower = cluster.restart(follower, is_unreadable=True)
    cluster.run_for(3)
    path = layout(follower.machine.config).wal_dir / "repairs"
    assert f"delete {path}" in obstacle(follower).text
    assert follower.machine.database.is_unreadable
    follower.machine.disk.remove(path)
    cluster.await_repair()


def test_without_auto_maintenance_a_member_steps_aside_and_keeps_acknowledging() -> None:
    cluster = Cluster(auto_maintenance=False)
    damaged, database = cluster.roles[0], cluster.roles[0].machine.database
    halt(damaged)
    cluster.run_for(3)
    leader = cluster.elect()
    assert leader is not damaged
    cluster.disconnect(next(one for one in cluster.others(leader) if one is not damaged), leader)
    cluster.put(leader, b"a", b"2")
    assert "--auto-maintenance" in obstacle(damaged).text
    assert damaged.machine.database is database


def test_a_halted_member_fails_its_waiting_requests_at_once() -> None:
    cluster = Cluster(auto_maintenance=False)
    follower, results = cluster.roles[1], []
    follower.propose("put", pb.PutRequest(key=b"a"), results.append)
    follower.member.confirm_read(results.append)
    halt(follower)
    cluster.run_for(0.2)
    assert [type(getattr(one, "error", one)) for one in results] == [Damaged, Damaged]


@pytest.mark.parametrize("has_quorum", [True, False])
def test_a_file_that_leaves_no_room_goes_first_only_if_a_healthy_quorum_agrees(has_quorum: bool) -> None:
    cluster = Cluster()
    cluster.run_for(3)
    _, follower, other = cluster.roles
    database = follower.machine.database
    if not has_quorum:
        cluster.disconnect(other, *cluster.others(other))
    set_free(follower, database.live_bytes)
    with refuse_databases(
        follower, NO_ROOM, is_refusing=lambda: follower.machine.database is database
    ) as got:
        damage_record(follower, b"a")
        if has_quorum:
            cluster.await_repair()
            return
        cluster.run_for(30)
        assert "a second copy of the database does not fit" in obstacle(follower).text
        assert (got.call_count, follower.machine.database) == (1, database)
    set_free(follower, 500 * MB)
    cluster.await_repair()


def test_a_file_stays_if_its_replacement_would_not_fit_either() -> None:
    cluster = Cluster()
    cluster.run_for(3)
    follower = cluster.roles[1]
    database = follower.machine.database
    set_free(follower, 0)
    with refuse_databases(follower, NO_ROOM):
        damage_record(follower, b"a")
        cluster.run_for(10)
    assert "does not fit" in obstacle(follower).text
    assert follower.machine.database is database


def test_transfers_that_keep_failing_are_reported_and_become_rare() -> None:
    cluster = Cluster()
    follower = cluster.roles[1]
    with refuse_databases(follower, OSError(errno.EIO, "Input/output error")) as got:
        damage_record(follower, b"a")
        cluster.run_for(60)
        assert "Input/output error" in obstacle(follower).text
        assert got.call_count < 12
    cluster.await_repair()
    assert not obstacle(follower)


def test_a_repair_adopts_the_configuration_changes_since_the_halt() -> None:
    cluster = Cluster()
    leader, damaged, removed = cluster.roles
    results: list[Result] = []
    with patch.object(damaged.peers.calls, "request_database"):
        halt(damaged)
        add = pb.MemberAddRequest(peerURLs=["http://10.0.1.1:2380"], isLearner=True)
        leader.run_pending(leader.api.change_members, add, results.append)
        cluster.run_until(lambda: len(results) == 1)
        cluster.processes.remove(removed)
        removed.machine.crash()
        remove = ConfChange(ConfChangeType.REMOVE_NODE, removed.machine.id)
        leader.run_pending(leader.member.propose_conf_change, remove, results.append)
        cluster.run_until(lambda: len(results) == 2)
    assert [result.error for result in results] == [None, None]
    assert len(damaged.node.conf_state.voters) == 3
    cluster.await_repair()
    cluster.put(damaged, b"a", b"2")
    assert damaged.node.conf_state == leader.node.conf_state
    assert set(damaged.peers.transport.ids()) == {leader.machine.id, *leader.node.conf_state.learners}


@pytest.mark.parametrize("is_repair", [True, False])
def test_a_received_database_drops_the_simple_tokens(is_repair: bool) -> None:
    """The member skips the entries that the new database contains, and they may have changed a password."""
    cluster = Cluster() if is_repair else Cluster(snapshot_count=2, snapshot_catchup_entries=1, max_wals=1)
    leader, follower, _ = cluster.roles
    cluster.propose(
        leader, "auth_user_add", pb.AuthUserAddRequest(name="root", hashedPassword=HASHED_PASSWORD)
    )
    cluster.propose(leader, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    cluster.propose(leader, "auth_enable", pb.AuthEnableRequest())

    def log_in() -> str:
        results: list[Any] = []
        request = pb.AuthenticateRequest(name="root", password=PASSWORD)
        leader.run_pending(leader.api.authenticate, request, results.append)
        cluster.run_until(lambda: bool(results) and follower.member.applied_index == leader.node.commit)
        assert follower.member.state.auth.identify(results[0].response.token).username == "root"
        return str(results[0].response.token)

    token, state = log_in(), follower.member.state
    if is_repair:
        halt(follower)
        cluster.await_repair()
    else:
        cluster.disconnect(follower, *cluster.others(follower))
        change = pb.AuthUserChangePasswordRequest(name="root", hashedPassword=HASHED_PASSWORD)
        root = leader.member.state.auth.identify(token)
        leader.run_pending(
            leader.member.propose,
            "auth_user_change_password",
            change.SerializeToString(),
            lambda _: None,
            root,
        )
        for _ in range(200):  # until the leader's log no longer has the change
            cluster.propose(leader, "alarm", pb.AlarmRequest())
        cluster.reconnect()
        cluster.run_until(lambda: follower.member.state is not state)
    with pytest.raises(InvalidAuthToken):
        follower.member.state.auth.identify(token)
    log_in()


@pytest.mark.parametrize("is_unreadable", [False, True])
def test_a_damaged_member_with_the_longest_log_leads_until_it_can_hand_over(is_unreadable: bool) -> None:
    cluster = Cluster()
    leader, damaged, healthy = cluster.roles
    cluster.disconnect(healthy, leader, damaged)
    cluster.put(damaged, b"b", b"2")  # the next entry syncs this commit index
    cluster.put(damaged, b"a", b"2")
    cluster.processes.remove(leader)
    leader.machine.crash()
    if is_unreadable:
        damaged = cluster.restart(damaged, is_unreadable=True)
    else:
        halt(damaged)
    cluster.reconnect()
    cluster.run_until(lambda: damaged.member.is_leader)
    cluster.await_repair()
    assert cluster.elect() is healthy
    assert [value(one, b"a") for one in (damaged, healthy)] == [b"2", b"2"]


def test_a_leader_without_a_database_does_not_set_the_cluster_version() -> None:
    """It does not know the current version, or whether a downgrade is under way."""
    cluster = Cluster()
    leader, follower, other = cluster.roles
    cluster.processes.remove(other)
    other.machine.crash()
    with patch.object(VersionMonitor, "tick") as tick:
        for process in (leader, follower):
            cluster.restart(process, is_unreadable=True)
        cluster.run_until(lambda: cluster.leader() is not None)
        cluster.run_for(1)
    tick.assert_not_called()


def test_a_halted_member_can_lead_although_it_has_not_applied_a_configuration_change() -> None:
    cluster = Cluster(auto_maintenance=False)
    leader, damaged, healthy = cluster.roles
    halt(damaged)
    cluster.disconnect(healthy, leader, damaged)
    add = pb.MemberAddRequest(peerURLs=["http://10.0.1.1:2380"], isLearner=True)
    leader.run_pending(leader.api.change_members, add, lambda _: None)
    cluster.run_until(lambda: bool(leader.node.conf_state.learners))
    cluster.put(leader, b"a", b"2")
    cluster.processes.remove(leader)
    leader.machine.crash()
    cluster.reconnect()
    cluster.run_until(lambda: healthy.member.is_leader and value(healthy, b"a") == b"2")


def test_a_halted_member_asks_for_a_check_at_its_next_start() -> None:
    cluster = Cluster(auto_maintenance=False)
    with patch.object(SimDatabases, "check_at_next_start") as check:
        halt(cluster.roles[1])
        cluster.run_for(0.3)
    check.assert_called_with("an index entry is damaged")


def test_damaged_members_that_have_restarted_send_their_log_to_the_healthy_one() -> None:
    cluster = Cluster()
    first, second, healthy = cluster.roles
    lag(cluster, healthy)
    first, second = cluster.restart(first), cluster.restart(second)
    cluster.run_until(lambda: any(one.node.first_index > 30 for one in (first, second)))
    cluster.run_until(lambda: first.member.is_leader or second.member.is_leader)
    follower, leader = sorted((first, second), key=lambda one: one.member.is_leader)
    leader.run_pending(leader.node.transfer_leader, follower.machine.id)  # a leader evicts no entries
    cluster.run_until(lambda: follower.member.is_leader)
    damage_record(first, b"a")
    damage_record(second, b"b")
    cluster.reconnect()
    cluster.await_repair()


def test_damaged_members_serve_if_the_healthy_one_cannot_catch_up() -> None:
    cluster = Cluster(snapshot_count=20, max_wals=1)
    leader, follower, healthy = cluster.roles
    cluster.disconnect(healthy, leader, follower)
    damage_record(leader, b"a")
    damage_record(follower, b"b")
    cluster.run_until(lambda: leader.member.state.damage.is_last_copy)
    lag(cluster, healthy, 100)
    cluster.reconnect()
    cluster.run_for(10)
    for process in (leader, follower):
        assert "no healthy member" in obstacle(process).text
        cluster.put(process, b"c", b"2")
