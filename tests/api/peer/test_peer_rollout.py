"""When a rolling restart may go on, with whole members on a simulated clock.

A stale DNS record is a cut in one direction: its owner can dial its peers, but they cannot dial it.
"""

import pytest

from etcdpy.api.peer.rollout import WAIT_S_MAX
from etcdpy.proto import rpc_pb2 as pb
from tests.server.three_members import ThreeMembers
from tests.simulation.network import Cut

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


def awaited(process):
    return process.peers.rollout.awaited_voters()


def ids(*processes):
    return sorted(process.machine.id for process in processes)


def cut(cluster, *pairs):
    """Let the first member of each pair fail to dial the second. This replaces earlier cuts."""
    network = cluster.processes[0].world.network
    network.cut([(dialler.machine.id, target.machine.id) for dialler, target in pairs], Cut.NO_ROUTE)


def stop(cluster, process):
    cluster.processes.remove(process)
    process.machine.crash()


def restart(cluster, process):
    if process in cluster.processes:
        stop(cluster, process)
    cluster.processes.append(process.machine.start())
    return cluster.processes[-1]


def write(cluster, process):
    cluster.elect()
    cluster.propose(process, "put", pb.PutRequest(key=b"k"))


@pytest.fixture
def cluster():
    cluster = ThreeMembers()
    write(cluster, cluster.elect())
    return cluster


@pytest.mark.release
def test_member_that_serves_waits_until_each_voter_has_dialled_it(cluster):
    leader = cluster.leader()
    follower, other = cluster.others(leader)
    cut(cluster, (leader, follower), (other, follower))
    follower = restart(cluster, follower)
    write(cluster, follower)
    assert follower.node.vote == leader.machine.id  # the stored vote of its first process
    cluster.run_for(40)
    assert awaited(follower) == ids(leader, other)

    cut(cluster, (other, follower))
    cluster.run_until(lambda: awaited(follower) == ids(other))
    cluster.reconnect()
    cluster.run_for(1)
    assert not awaited(follower)


def test_member_waits_for_a_voter_that_it_cannot_dial(cluster):
    follower, other = cluster.others(cluster.leader())
    cut(cluster, (follower, other))
    follower = restart(cluster, follower)
    write(cluster, follower)
    cluster.run_for(1)
    assert awaited(follower) == ids(other)


def test_election_while_it_was_down_does_not_end_the_wait(cluster):
    old = cluster.leader()
    stop(cluster, old)
    leader = cluster.elect()
    cut(cluster, (leader, old))
    old = restart(cluster, old)
    write(cluster, old)
    assert awaited(old) == ids(leader)


def test_wait_is_over_for_good_but_begins_again_with_the_next_start(cluster):
    leader = cluster.leader()
    follower, other = cluster.others(leader)
    follower = restart(cluster, follower)
    cluster.run_until(lambda: not awaited(follower))
    cluster.disconnect(follower, other)
    write(cluster, follower)
    assert not awaited(follower)

    follower = restart(cluster, follower)
    write(cluster, follower)
    assert awaited(follower) == ids(other)


@pytest.mark.release
def test_voter_that_never_connects_ends_the_wait_at_its_limit(cluster):
    follower, other = cluster.others(cluster.leader())
    cluster.disconnect(follower, other)
    follower = restart(cluster, follower)
    for _ in range(2):
        cluster.run_for(WAIT_S_MAX / 2 - 1)
    assert awaited(follower) == ids(other)
    cluster.run_for(2)
    assert not awaited(follower)


def test_members_that_form_the_quorum_do_not_wait_for_the_third(cluster):
    first, second, third = cluster.processes
    for process in (first, second, third):
        stop(cluster, process)
    first = restart(cluster, first)
    second = restart(cluster, second)
    write(cluster, first)
    assert not awaited(first)
    assert not awaited(second)

    cut(cluster, (first, third))
    third = restart(cluster, third)
    write(cluster, third)
    assert awaited(third) == ids(first)


def test_wait_ends_when_the_quorum_needs_the_member_for_a_new_leader(cluster):
    leader = cluster.leader()
    follower, _ = cluster.others(leader)
    cut(cluster, (leader, follower))
    follower = restart(cluster, follower)
    write(cluster, follower)
    assert awaited(follower) == ids(leader)
    stop(cluster, leader)
    write(cluster, follower)
    assert not awaited(follower)
