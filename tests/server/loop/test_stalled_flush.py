"""A member whose flush stalls limits the bytes that it accepts, says so, and hands over the leadership."""

from itertools import cycle
from unittest.mock import patch

import pytest

from etcdpy.api.peer import calls
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.damage import Phase
from etcdpy.server.interfaces.errors import FlushStalled
from etcdpy.server.interfaces.proposals import ignore_result
from etcdpy.server.loop import raft_loop
from etcdpy.server.report.status import STALLED
from etcdpy.state.mvcc.errors import Finding
from etcdpy.storage.backend.errors import VolumeFull
from tests.server.three_members import TICK_S, ThreeMembers, disk, stalled_flush

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

VALUE_BYTES, PUTS, ROWS_MAX = 1000, 30, 6


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(raft_loop, "OVERLOAD_BYTES", 5 * VALUE_BYTES)
    monkeypatch.setattr(raft_loop, "OVERLOAD_BYTES_OF_FOLLOWER", 10 * VALUE_BYTES)
    return ThreeMembers(rows_max=ROWS_MAX, election_timeout_ms=1000)


def put_slowly(cluster, process):
    """Start one put per tick. Return a list that receives their results."""
    results = []
    for number in range(PUTS):
        request = pb.PutRequest(key=b"%d" % number, value=bytes(VALUE_BYTES))
        process.member.propose("put", request.SerializeToString(), results.append)
        process.run_pending()
        cluster.run_for(TICK_S)
    return results


def assert_all_succeed(cluster, results):
    cluster.run_until(lambda: len(results) == PUTS)
    assert [result.error for result in results] == [None] * PUTS


def keys_of(process):
    return process.member.state.store.counts.total


def test_writes_without_a_stall_do_not_wait(cluster):
    assert len(put_slowly(cluster, cluster.elect())) == PUTS


def test_own_writes_wait_for_the_flush(cluster):
    leader = cluster.elect()
    with stalled_flush(cluster, leader):
        results = put_slowly(cluster, leader)
        assert 5 <= len(results) <= 7
    assert_all_succeed(cluster, results)


@pytest.mark.parametrize(("is_forwarded", "accepted"), [(False, 5), (True, 10)])
def test_writes_wait_before_the_next_tick(cluster, is_forwarded, accepted):
    leader = cluster.elect()
    process = cluster.others(leader)[0] if is_forwarded else leader
    cluster.run_for(1)
    results = []
    with stalled_flush(cluster, leader):
        for _ in range(PUTS):
            request = pb.PutRequest(key=b"key", value=bytes(VALUE_BYTES))
            process.member.propose("put", request.SerializeToString(), results.append)
            process.run_pending()
            cluster.pass_time(0.01)
        assert accepted <= len(results) <= accepted + 2
    assert_all_succeed(cluster, results)


def fill_backlog(cluster, leader):
    cluster.run_for(TICK_S)
    cluster.propose(leader, "put", pb.PutRequest(key=b"large", value=bytes(20 * VALUE_BYTES)))


def start_slow_saves(cluster, leader):
    """Make one save take four seconds on all members."""
    for process in cluster.processes:
        process.machine.speed = disk(4.0)
    leader.run_pending(leader.member.propose_empty)
    cluster.pass_time(0.05)
    for process in cluster.processes:
        process.machine.speed = disk(0.0)


def test_a_slowed_write_is_not_dropped_during_a_slow_save(cluster):
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    results = []
    with stalled_flush(cluster, leader):
        fill_backlog(cluster, leader)
        follower.run_pending(follower.propose, "put", pb.PutRequest(key=b"key"), results.append)
        start_slow_saves(cluster, leader)
        cluster.run_for(0.5)
    cluster.run_until(lambda: results)
    assert results[0].error is None


def test_a_flush_that_stalls_with_all_logs_causes_no_election(cluster):
    leader = cluster.elect()
    term = leader.node.term
    with stalled_flush(cluster, leader):
        fill_backlog(cluster, leader)
        start_slow_saves(cluster, leader)
        cluster.run_for(3.8)
    cluster.run_for(3)
    assert leader.node.term == term


def test_a_follower_limits_the_bytes_that_it_has_not_applied(cluster, monkeypatch):
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    committed = follower.runtime.raft_loop.committed
    with monkeypatch.context() as patched:
        patched.setattr(committed, "_apply_some", lambda: False)
        put_slowly(cluster, leader)
        assert 10 <= len(committed.waiting) <= 15
    committed.resume()
    cluster.run_until(lambda: keys_of(follower) == PUTS)


def test_writes_continue_if_the_next_flush_starts_at_once(cluster):
    leader = cluster.elect()
    with stalled_flush(cluster, leader):
        results = put_slowly(cluster, leader)
    with stalled_flush(cluster, leader):
        assert_all_succeed(cluster, results)


def test_a_follower_takes_the_entries_after_the_flush(cluster):
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    with stalled_flush(cluster, follower):
        assert len(put_slowly(cluster, leader)) == PUTS
        assert 10 <= keys_of(follower) <= 12
    cluster.run_until(lambda: keys_of(follower) == PUTS)


def test_a_stalled_leader_hands_over_and_serves_reads_until_its_flush_ends(cluster):
    leader = cluster.elect()
    damage, guard = leader.member.state.damage, leader.api.guard
    with stalled_flush(cluster, leader):
        put_slowly(cluster, cluster.others(leader)[0])
        assert cluster.elect() is not leader
        assert (damage.phase, guard.refusal) == (Phase.READ_ONLY, None)
        assert isinstance(guard.write_refusal, FlushStalled)
        assert f"{STALLED} [flush-stalled]" in pb.StatusResponse.FromString(leader.api.status()).errors
        assert_all_succeed(cluster, put_slowly(cluster, cluster.elect()))
        assert keys_of(leader) < PUTS
    cluster.run_until(lambda: damage.is_healthy and keys_of(leader) == PUTS)


def test_a_flush_that_holds_nothing_back_has_not_stalled(cluster):
    leader = cluster.elect()
    with stalled_flush(cluster, leader):
        cluster.run_for(10)
        assert leader.member.is_leader
        assert leader.member.state.damage.is_healthy


def test_if_all_members_stall_the_leader_stays_and_writes_wait(cluster):
    leader = cluster.elect()
    first, second = cluster.others(leader)
    with stalled_flush(cluster, leader), stalled_flush(cluster, first), stalled_flush(cluster, second):
        put_slowly(cluster, first)
        cluster.run_until(lambda: all(one.member.state.damage.is_stalled for one in cluster.processes))
        cluster.run_for(2)
        term = cluster.elect().node.term
        cluster.run_for(5)
        assert cluster.elect().node.term == term
        assert [one.api.guard.write_refusal for one in cluster.processes] == [None] * 3
    cluster.run_until(lambda: all(one.member.state.damage.is_healthy for one in cluster.processes))


def test_a_stalled_leader_that_cannot_hand_over_takes_no_more_forwarded_writes(cluster):
    leader = cluster.elect()
    with stalled_flush(cluster, leader), patch.object(leader.node, "transfer_leader"):
        put_slowly(cluster, cluster.others(leader)[0])
        last_index = leader.node.last_index
        put_slowly(cluster, cluster.others(leader)[0])
        assert leader.node.last_index == last_index


def test_a_halted_follower_stops_taking_entries(cluster):
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    before = follower.node.last_index
    with patch.object(follower.peers.calls, "request_database"):
        follower.member.note_damage(Finding("an index entry is damaged"))
        assert len(put_slowly(cluster, leader)) == PUTS
        assert follower.node.last_index - before <= 12
    cluster.run_until(lambda: keys_of(follower) == PUTS)


def test_entries_behind_a_large_one_count_although_they_are_not_applied(cluster):
    leader = cluster.elect()
    operations = [{"request_put": {"key": b"big/%d" % number}} for number in range(10 * ROWS_MAX)]
    cluster.propose(leader, "txn", pb.TxnRequest(success=operations))
    with stalled_flush(cluster, leader):
        delete = pb.DeleteRangeRequest(key=b"big/", range_end=b"big0")
        leader.member.propose("delete_range", delete.SerializeToString(), ignore_result)
        results = put_slowly(cluster, leader)
        assert (results, len(leader.member.inbox.requests) > PUTS // 2) == ([], True)
    assert_all_succeed(cluster, results)


def test_a_flush_that_waits_for_space_holds_nothing_back(cluster):
    """The proposal that raises the alarm must get through."""
    leader = cluster.elect()
    with stalled_flush(cluster, leader):
        results = put_slowly(cluster, leader)
        leader.member.state.backend.lack_of_room = VolumeFull("no space")
        assert_all_succeed(cluster, results)


def stall_for(cluster, process, seconds):
    """Let a flush hold back writes. Return whether it has counted as stalled."""
    with (
        stalled_flush(cluster, process),
        patch.object(process.member.state.backend, "open_operations", 1 << 30),
    ):
        cluster.propose(cluster.others(process)[0], "put", pb.PutRequest(key=b"key"))
        cluster.run_for(seconds)
        is_stalled = process.member.state.damage.is_stalled
    cluster.run_for(1)
    return is_stalled


@pytest.mark.parametrize("seconds", [30, pytest.param(300, marks=pytest.mark.release)])
def test_equally_slow_disks_cause_at_most_two_elections(cluster, seconds):
    """The worst case: the members stall in turn, so the others always look healthy."""
    term, end, turns = cluster.elect().node.term, cluster.clock.now + seconds, cycle(cluster.processes)
    while cluster.clock.now < end:
        assert stall_for(cluster, cluster.elect(), 5)
        assert stall_for(cluster, next(turns), 4)
    leader = cluster.elect()
    assert leader.node.term - term <= 2
    stall_for(cluster, leader, 20)
    assert cluster.elect() is not leader, "a disk that hangs is worse than a slow one"


def test_the_back_off_ends_hand_overs_to_peers_that_report_no_stalls(cluster, monkeypatch):
    parse = calls._parse_health
    monkeypatch.setattr(calls, "_parse_health", lambda status, body: parse(status, body.partition(b" ")[0]))
    term = cluster.elect().node.term
    for _ in range(5):
        stall_for(cluster, cluster.elect(), 5)
    assert 2 <= cluster.elect().node.term - term <= 3


def test_a_voter_that_has_stalled_lately_is_passed_over(cluster):
    leader = cluster.elect()
    slow, fast = sorted(cluster.others(leader), key=lambda one: one.member.member_id)
    stall_for(cluster, slow, 5)
    stall_for(cluster, leader, 5)
    assert cluster.elect() is fast


def test_a_large_flush_stalls_later(cluster):
    leader = cluster.elect()
    leader.member.state.backend.frozen_operations = 300_000
    assert [stall_for(cluster, leader, seconds) for seconds in (8, 10)] == [False, True]


def test_a_large_flush_does_not_raise_the_limit_on_forwarded_writes(cluster):
    leader = cluster.elect()
    leader.member.state.backend.frozen_operations = 1 << 30
    with stalled_flush(cluster, leader):
        assert len(put_slowly(cluster, cluster.others(leader)[0])) < PUTS
        assert leader.member.state.damage.is_healthy
