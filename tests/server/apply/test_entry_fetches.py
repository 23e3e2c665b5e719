"""A member whose entries wait for a fetch, in a cluster on a simulated clock."""

from collections import deque
from types import SimpleNamespace

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply import entry_fetches
from etcdpy.server.apply.entry_fetches import BATCH_ENTRIES_MAX, BATCHES_MAX, EntryFetches
from etcdpy.server.apply.lookups import lookups_of
from etcdpy.server.apply.requests import encode_request
from etcdpy.storage.backend.fetching import Queue
from tests.api.rpc.txn_operations import delete, nested
from tests.api.rpc.txn_operations import put as put_key
from tests.server.apply.stepped_state import State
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


def test_each_row_of_large_entries_is_fetched_shortly_before_its_step(tmp_path, monkeypatch):
    def fetch(_queue, lookups, done):
        pending.append((lookups, done))
        return True

    part_rows, step_rows, rows_by_index = 8, 4, {1: 2, 2: 40, 3: 2, 4: 30, 5: 2}
    monkeypatch.setattr(entry_fetches, "ROWS_MAX", part_rows)
    monkeypatch.setattr(entry_fetches, "STAGED_ROWS_MAX", step_rows)
    monkeypatch.setattr(entry_fetches, "THREADS_MAX", 1)
    state, waiting, pending = State(tmp_path / "db", 100), deque(), []
    state.apply(pb.TxnRequest(success=[{"request_put": {"key": b"%02d" % key}} for key in range(40)]))
    for index, rows in rows_by_index.items():
        request = pb.DeleteRangeRequest(key=b"00", range_end=b"%02d" % rows)
        data = encode_request("delete_range", request.SerializeToString(), 1)
        waiting.append(Entry(index=index, term=1, type=EntryType.NORMAL, data=data))
    state.backend.flush_sync()
    fetches, view, rows_ahead = EntryFetches(waiting, list), state.backend.view(), 0
    while waiting:
        index = waiting[0].index
        if fetches.advance(SimpleNamespace(fetch=fetch), False, 0) < index:
            lookups, done = pending.pop()
            rows_ahead += len(list(lookups(view)))
            done()
        else:
            rows = min(step_rows, rows_by_index[index])
            rows_by_index[index] -= rows
            rows_ahead -= rows
            if rows_by_index[index]:
                fetches.count_step(rows)
            else:
                waiting.popleft()
        assert 0 <= rows_ahead <= 3 * part_rows
    view.close()
    state.backend.abandon()


@pytest.mark.parametrize("has_previous_watchers", [False, True])
def test_the_values_that_either_branch_of_a_txn_needs_are_fetched(has_previous_watchers):
    compares = [{"key": b"a"}, {"key": b"b", "range_end": b"z", "target": "VALUE"}]
    reading = [put_key(b"c", ignore_value=True), put_key(b"d", ignore_lease=True), delete(b"e", prev_kv=True)]
    txn = pb.TxnRequest(compare=compares, success=[put_key(b"f"), delete(b"g")], failure=[nested(*reading)])
    spans = lookups_of(MessageTxn(txn), has_previous_watchers)._spans
    fetched = b"".join(sorted(span.start for span in spans if span.values_left))
    assert fetched == (b"abcdefg" if has_previous_watchers else b"abcde")
