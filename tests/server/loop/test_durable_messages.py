"""No vote or acknowledgement leaves a member before its save has succeeded.

The simulator checks each message (`RaftChecker.sent`). These tests bring about the cases that few seeds have.
"""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Entry, HardState, Message, MessageType
from tests.server.three_members import ThreeMembers, disk
from tests.simulation.checkers import RaftChecker, Violation

pytestmark = [pytest.mark.land, pytest.mark.patches]


def fill(files):
    files.allow(0)


def fail_syncs(files):
    files.syncs_left = 0
    files.fails_syncs = True


@pytest.fixture(params=[0.0, 0.03], ids=["instant", "slow"])
def cluster(request):
    cluster = ThreeMembers(snapshot_count=100_000, auto_compaction_retention="0")
    for process in cluster.processes:
        process.machine.speed = disk(request.param)
        process.machine.give_up = lambda: None
    cluster.elect()
    cluster.run_for(3)
    return cluster


@pytest.mark.parametrize("fault", [fill, fail_syncs])
def test_a_follower_does_not_acknowledge_a_failed_write(cluster, fault):
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    saved_index = follower.node.saved_index
    fault(follower.machine.disk)
    cluster.propose(leader, "put", pb.PutRequest(key=b"key"))
    assert follower.member.is_stopped
    assert leader.node.status().progress_by_id[follower.node.id].match == saved_index


@pytest.mark.parametrize("fault", [fill, fail_syncs])
def test_a_leader_does_not_count_its_own_failed_write(cluster, fault):
    leader = cluster.leader()
    saved_index = leader.node.saved_index
    fault(leader.machine.disk)
    leader.propose("put", pb.PutRequest(key=b"key"))
    cluster.run_until(lambda: leader.member.is_stopped)
    assert leader.node.saved_index == saved_index


@pytest.mark.parametrize("fault", [fill, fail_syncs])
@pytest.mark.parametrize("is_candidate", [False, True])
def test_a_vote_that_cannot_be_saved_is_not_sent(cluster, fault, is_candidate):
    leader = cluster.leader()
    candidate, voter = cluster.others(leader)
    victim = candidate if is_candidate else voter
    term = leader.node.term
    arrived = []
    cluster.is_held = arrived.append
    fault(victim.machine.disk)
    leader.member.transfer_leadership(candidate.node.id, lambda error: None)
    cluster.run_until(lambda: victim.member.is_stopped)
    assert victim.node.vote == candidate.node.id
    assert [message for message in arrived if message.from_ == victim.node.id and message.term > term] == []


@pytest.mark.parametrize(
    "message",
    [
        Message(MessageType.HEARTBEAT_RESP, to=2, term=4),
        Message(MessageType.VOTE, to=2, term=3),
        Message(MessageType.VOTE_RESP, to=2, term=3),
        Message(MessageType.APP_RESP, to=2, term=3, index=3),
        Message(MessageType.APP_RESP, to=2, term=3, index=2),
    ],
    ids=["term", "own vote", "vote", "missing entry", "entry of another term"],
)
def test_the_checker_refuses_what_is_not_on_disk(message):
    checker = RaftChecker([1, 2], [Entry(1, 1)])
    checker.durable[1].save([Entry(2, 2)], HardState(3, 0, 1))
    checker.durable[2].save([], HardState(3, 2, 1))
    checker.sent(2, Message(MessageType.APP, to=1, term=3, entries=[Entry(3, 2)]))
    with pytest.raises(Violation, match="on disk"):
        checker.sent(1, message)
