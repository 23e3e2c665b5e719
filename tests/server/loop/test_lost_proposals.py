"""A write that was lost with its leader fails early. All other writes succeed across a change of leader."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import MessageType
from etcdpy.server.interfaces.errors import TimeoutDueToLeaderFail
from etcdpy.server.member import linearizable_reads
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

ROWS_MAX = 6


def start():
    cluster = ThreeMembers(rows_max=ROWS_MAX, election_timeout_ms=1000)
    leader = cluster.elect()
    cluster.run_for(3)
    return cluster, leader, *cluster.others(leader)


def put(process, results):
    process.member.propose("put", pb.PutRequest(key=b"k").SerializeToString(), results.append)
    process.run_pending()


def errors(results):
    return [result.error and type(result.error) for result in results]


def intercept_proposals(cluster):
    """Hold forwarded proposals back until the returned function is called."""
    held = []
    cluster.is_held = lambda message: message.type is MessageType.PROP and not held.append(message)

    def release():
        cluster.is_held = lambda message: False
        for message in held:
            cluster.deliver(message)

    return release


@pytest.mark.parametrize(("kind", "count"), [("put", 5 * ROWS_MAX), ("member update", 1)])
def test_a_lost_write_fails_after_the_first_entry_of_the_next_leader(kind, count):
    cluster, leader, follower, other = start()
    revision, term = follower.member.state.store.revision, leader.node.term
    cluster.frozen = leader
    lost, waiting = [], []
    if kind == "put":
        for _ in range(count):
            put(follower, lost)
    else:
        update = pb.MemberUpdateRequest(ID=other.member.member_id, peerURLs=["http://10.0.9.1:2380"])
        follower.api.change_members(update, lost.append)
    cluster.run_for(0.1)
    cluster.disconnect(leader, follower, other)
    cluster.pass_time(0.01)  # the follower notices that its connections are closed
    put(follower, waiting)
    moved = pb.MemberUpdateRequest(ID=leader.member.member_id, peerURLs=["http://10.0.9.2:2380"])
    follower.api.change_members(moved, waiting.append)
    cluster.run_until(lambda: bool(lost) or follower.member.applied_term > term)
    assert follower.member.applied_term > term
    cluster.run_for(0.1)
    assert errors(lost) == [TimeoutDueToLeaderFail] * count
    assert errors(waiting) == [None, None]
    assert follower.member.state.store.revision == revision + 1


def test_a_write_in_the_log_of_the_next_leader_succeeds():
    cluster, leader, follower, other = start()
    results, last_index = [], follower.node.last_index
    put(follower, results)
    while follower.node.last_index == last_index:
        cluster.pass_time(0.0002)
    cluster.frozen = leader
    cluster.disconnect(leader, follower, other)
    assert not results
    cluster.run_until(lambda: bool(results))
    assert errors(results) == [None]


@pytest.mark.parametrize("unapplied_s", [0, 2])
def test_a_write_that_the_former_leader_forwards_late_succeeds(monkeypatch, unapplied_s):
    cluster, leader, follower, other = start()
    release, results = intercept_proposals(cluster), []
    put(follower, results)
    leader.member.transfer_leadership(other.member.member_id, lambda error: None)
    cluster.run_for(0.4)
    assert follower.member.applied_term == other.node.term
    assert other.member.is_leader
    committed = follower.raft_loop.committed
    with monkeypatch.context() as patched:
        patched.setattr(committed, "_apply_some", lambda: False)
        release()
        cluster.run_for(unapplied_s)
    committed.resume()
    cluster.run_until(lambda: bool(results))
    assert errors(results) == [None]


def test_a_write_that_the_former_leader_drops_fails_after_an_election_timeout():
    cluster, leader, follower, other = start()
    intercept_proposals(cluster)
    results = []
    put(follower, results)
    leader.member.transfer_leadership(other.member.member_id, lambda error: None)
    cluster.run_for(leader.member.config.election_timeout_ms / 1000 + 0.3)
    assert errors(results) == [TimeoutDueToLeaderFail]


def test_each_write_during_a_transfer_is_applied_once():
    cluster, leader, _, other = start()
    revision, results = leader.member.state.store.revision, []
    for number in range(20):
        if number == 3:
            leader.member.transfer_leadership(other.member.member_id, lambda error: None)
        for process in cluster.processes:
            put(process, results)
        cluster.pass_time(0.0005)
    cluster.run_until(lambda: len(results) == 60)
    assert other.member.is_leader
    assert errors(results) == [None] * 60
    cluster.run_for(1)
    assert leader.member.state.store.revision == revision + 60


@pytest.mark.parametrize("is_leader_replaced", [False, True])
def test_a_lost_read_is_repeated_soon_and_at_once_with_a_new_leader(monkeypatch, is_leader_replaced):
    cluster, leader, follower, _ = start()
    if is_leader_replaced:
        monkeypatch.setattr(linearizable_reads, "RETRY_S", 60)
        cluster.frozen = leader
    cluster.is_held, results = lambda message: message.type is MessageType.READ_INDEX, []
    follower.run_pending(follower.member.confirm_read, results.append)
    cluster.run_for(0.2)
    cluster.is_held = lambda message: False
    cluster.run_until(lambda: bool(results))
    assert results == [None]
