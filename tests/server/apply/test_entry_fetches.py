"""A member whose entries wait for a fetch, in a cluster on a simulated clock."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.entry_fetches import BATCH_ENTRIES_MAX, BATCHES_MAX
from etcdpy.storage.backend.fetching import Queue
from tests.server.three_members import LEASE, ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


def hold_fetches(process):
    """Make a member cold. Return the list that receives the callbacks of the fetches for its entries."""
    callbacks = []
    process.backend.is_cold = True
    process.backend.fetch = lambda queue, _, done: queue is Queue.ENTRIES and not callbacks.append(done)
    return callbacks


def end_fetches(cluster, process, callbacks):
    """End the fetches, the newest first, and also those that begin meanwhile."""
    while callbacks:
        process.run_pending(callbacks.pop())
        cluster.run_for(0.1)


def put(cluster, process, count):
    for number in range(count):
        process.member.propose_internal(
            "put", pb.PutRequest(key=b"key", value=b"%d" % number), lambda _: None
        )
    cluster.run_for(0.3)


def test_a_leader_renews_leases_and_keeps_its_role():
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=60))
    callbacks, answers = hold_fetches(leader), []
    put(cluster, leader, 1)
    leader.api.renew_lease_here(LEASE, answers.append, pytest.fail)
    cluster.run_for(3.0)
    assert (answers[0].response.TTL, cluster.leader()) == (60, leader)
    assert leader.member.state.store.get(b"key") is None
    end_fetches(cluster, leader, callbacks)
    assert leader.member.state.store.get(b"key") is not None


def test_a_backlog_is_fetched_only_a_little_ahead_and_applied_in_order():
    cluster = ThreeMembers()
    leader = cluster.elect()
    member, callbacks = leader.member, hold_fetches(leader)
    first, count = member.applied_index, (BATCHES_MAX + 2) * BATCH_ENTRIES_MAX
    put(cluster, leader, count)
    assert len(callbacks) == BATCHES_MAX
    while len(callbacks) > 1:
        leader.run_pending(callbacks.pop())
    cluster.run_for(0.1)
    assert (member.applied_index, len(callbacks)) == (first, 1)
    end_fetches(cluster, leader, callbacks)
    assert member.state.store.current(b"key").version == count


def test_a_snapshot_replaces_the_entries_that_wait():
    cluster = ThreeMembers()
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    callbacks, replaced = hold_fetches(follower), follower.backend
    put(cluster, leader, 1)
    assert callbacks
    cluster.disconnect(follower, *cluster.others(follower))
    for _ in range(10):
        put(cluster, leader, 50)
    cluster.reconnect()
    cluster.run_until(lambda: follower.backend is not replaced)
    later = hold_fetches(follower)
    cluster.run_until(lambda: cluster.leader() is not None)
    put(cluster, cluster.leader(), 1)
    index = follower.member.applied_index
    follower.run_pending(callbacks.pop())
    cluster.run_for(0.1)
    assert later
    assert follower.member.applied_index == index, "the fetch of the old file counts for nothing"
    end_fetches(cluster, follower, later)
    assert follower.member.state.store.current(b"key").version == 502
