"""A follower catches up with entries that the leader's caller still has, instead of a snapshot."""

import pytest

from etcdpy.raft.leader import COMPACTED_INFLIGHT_MAX
from etcdpy.raft.messages import MessageType
from tests.raft.network import Network

DATAS = [b"%d" % number for number in range(3 * COMPACTED_INFLIGHT_MAX)]


def send_compacted(network, log):
    """Send member 3 one entry per message until the leader pauses. Return the number of messages."""
    count = 0
    while lagging := network[1].next_lagging_follower():
        id_, previous = lagging
        network[1].send_compacted_entries(id_, log[previous].term, [log[previous + 1]])
        count += 1
        assert count <= len(DATAS), "the leader does not pause"
    return count


@pytest.mark.parametrize("window", [2, 512])
def test_compacted_entries_are_sent_in_limited_batches(window):
    network = Network((1, 2, 3), has_compacted_entries=True, inflight_messages_max=window)
    network.elect(1)
    network.isolate(3)
    network.propose(1, *DATAS)
    log = {entry.index: entry for entry in network.members[1].applied}
    network.members[1].make_snapshot()
    network[1].compact(network[1].applied)
    network.heal()
    network.tick(1)
    network.settle()
    assert network[1].lagging_followers == [3]
    batches = []
    while count := send_compacted(network, log):
        batches.append(count)
        network.settle()
    assert (batches[0], max(batches)) == (1, min(window, COMPACTED_INFLIGHT_MAX))  # the first is a probe
    assert network.members[3].applied_data == DATAS


def test_full_window_gets_one_empty_append_for_each_heartbeat():
    network = Network((1, 2, 3), has_compacted_entries=True, inflight_messages_max=2)
    network.elect(1)
    network.lose = lambda message: message.to == 3 and message.type is MessageType.APP
    for data in DATAS:
        network.propose(1, data)
    log = {entry.index: entry for entry in network.members[1].applied}
    network.members[1].make_snapshot()
    network[1].compact(network[1].applied)
    network.tick(1)
    network.settle()
    assert send_compacted(network, log) == 1
    assert [message.entries for message in network.turn(1).messages] == [[]]


def test_the_uncommitted_entries_of_a_former_leader_are_skipped_in_one_round_trip():
    network = Network((1, 2, 3), has_compacted_entries=True, check_quorum=False)
    network.elect(3)
    network.isolate(3)
    network.propose(3, *DATAS)
    for leader in (2, 1):  # the second leader starts to probe at the end of its log
        network.elect(leader)
        network.propose(leader, *DATAS)
    log = {entry.index: entry for entry in network.members[1].applied}
    network.members[1].make_snapshot()
    network[1].compact(network[1].applied)
    network.heal()
    network.tick(1)
    network.settle()
    rounds = 0
    while network[3].commit < 2:
        assert send_compacted(network, log)
        network.settle()
        rounds += 1
    assert rounds <= 2
