"""Members keep only a little of the applied log in memory, wherever the WAL can stand in for it."""

from dataclasses import replace

import pytest

from etcdpy.config.sources import load
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import MessageType
from etcdpy.server.tasks import raft_snapshots
from tests.server.three_members import ThreeMembers
from tests.simulation.conditions import Conditions

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

KEPT_BYTES, VALUE_BYTES = 8000, 1000
LARGE_BYTES = KEPT_BYTES * 5 // 4


@pytest.fixture(autouse=True)
def only_the_size_evicts(monkeypatch):
    choose = Conditions._choose_world

    def choose_limits(conditions, seed):
        choose(conditions, seed)
        world = conditions._world
        world.limits = replace(world.limits, log_age_s=3600.0, applied_log_bytes=KEPT_BYTES)

    monkeypatch.setattr(Conditions, "_choose_world", choose_limits)


def start(**settings):
    cluster = ThreeMembers(**{"snapshot_count": 10_000, "max_wals": 0, "pre_vote": True, **settings})
    leader = cluster.elect()
    cluster.run_for(1)
    return cluster, leader


def write(cluster, leader, count=40):
    for _ in range(count):
        cluster.propose(leader, "put", pb.PutRequest(key=b"key", value=bytes(VALUE_BYTES)))


def test_the_log_in_memory_stays_near_its_limit():
    cluster, leader = start()
    write(cluster, leader, 10)
    for _ in range(30):
        write(cluster, leader, 1)
        for one in cluster.processes:
            assert KEPT_BYTES // 2 < one.node.log_bytes < LARGE_BYTES + 2 * VALUE_BYTES


def test_a_follower_that_was_away_gets_the_evicted_entries_instead_of_a_snapshot():
    cluster, leader = start()
    follower, other = cluster.others(leader)
    state = follower.member.state
    cluster.disconnect(follower, leader, other)
    write(cluster, leader)
    cluster.run_for(2)
    assert leader.node.log_bytes <= LARGE_BYTES

    cluster.reconnect()
    cluster.run_until(lambda: follower.member.applied_index == leader.member.applied_index)
    assert follower.backend.digest == leader.backend.digest
    assert follower.member.state is state


def test_a_leader_keeps_entries_for_a_slow_follower_until_it_stops_responding():
    cluster, leader = start()
    follower, _ = cluster.others(leader)
    cluster.is_held = lambda message: message.to == follower.machine.id and message.type is MessageType.APP
    write(cluster, leader)
    cluster.run_for(3)
    assert leader.node.first_index <= follower.node.last_index + 1

    cluster.frozen = follower
    cluster.run_for(3)
    assert leader.node.log_bytes <= LARGE_BYTES


@pytest.mark.parametrize("max_wals", [0, 1])
def test_a_small_leader_drops_a_slow_followers_entries_only_if_the_wal_has_them(monkeypatch, max_wals):
    monkeypatch.setattr(raft_snapshots, "LOG_BYTES_MAX", KEPT_BYTES)
    monkeypatch.setattr(raft_snapshots, "LOG_BYTES_MAX_FOR_FOLLOWERS", KEPT_BYTES)
    cluster, leader = start(max_wals=max_wals, snapshot_catchup_entries=5000)
    follower, _ = cluster.others(leader)
    state = follower.member.state
    cluster.is_held = lambda message: message.to == follower.machine.id and message.type is MessageType.APP
    write(cluster, leader)
    assert (leader.node.log_bytes < 2 * KEPT_BYTES) == (max_wals == 0)

    cluster.is_held = lambda _: False
    cluster.run_until(lambda: follower.member.applied_index == leader.member.applied_index)
    assert follower.member.state is state


@pytest.mark.parametrize(
    "settings",
    [{"explicit": frozenset({"snapshot-catchup-entries"})}, {"max_wals": 1}],
    ids=["--snapshot-catchup-entries", "--max-wals=1"],
)
def test_flags_that_keep_the_log_in_memory(settings):
    cluster, leader = start(**settings)
    write(cluster, leader)
    assert all(one.node.first_index == 1 for one in cluster.processes)


@pytest.mark.parametrize("prefix", ["--", "--experimental-"])
def test_the_default_number_of_entries_counts_if_it_is_given(prefix):
    assert load([f"{prefix}snapshot-catchup-entries=5000"], {}, []).has_catchup_entries
    assert not load([], {}, []).has_catchup_entries


def test_a_member_whose_wal_is_trimmed_keeps_the_log_in_memory():
    cluster, leader = start()
    leader.runtime.background._snapshots.trim_log()
    write(cluster, leader)
    assert leader.node.first_index == 1


def test_a_start_has_no_more_entries_to_load_than_with_the_whole_log_in_memory(monkeypatch):
    monkeypatch.setattr(raft_snapshots, "LOG_BYTES_MAX", 100 * VALUE_BYTES)
    cluster, leader = start()
    write(cluster, leader, 105)
    first = leader.runtime.storage.snapshot_index
    assert first > 0
    write(cluster, leader, 55)
    assert leader.runtime.storage.snapshot_index > first
