"""What a member does while it applies a large entry, or a backlog of entries."""

import math

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply import txn as txn_module
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.interfaces.errors import CallerDeadline, Stopped, Timeout, TooManyRequests
from etcdpy.server.loop import raft_loop
from etcdpy.server.member import inbox
from etcdpy.server.member import member as member_module
from etcdpy.server.member.inbox import PROPOSAL_OVERHEAD_BYTES
from tests.server.three_members import LEASE, ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

ROWS_MAX = 6
KEYS = 600
DELETE_ALL = pb.DeleteRangeRequest(key=b"big/", range_end=b"big0")


def filled(keys=KEYS, **settings):
    """Return a cluster with so many keys that deleting them takes about half a second, and its leader."""
    cluster = ThreeMembers(rows_max=ROWS_MAX, **settings)
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=600))
    operations = [{"request_put": {"key": b"big/%d" % number, "lease": LEASE}} for number in range(keys)]
    cluster.propose(leader, "txn", pb.TxnRequest(success=operations))
    revision = leader.member.state.store.revision
    cluster.run_until(lambda: all(one.member.state.store.revision == revision for one in cluster.processes))
    return cluster, leader


def start(process, kind, request):
    results = []
    process.member.propose(kind, request.SerializeToString(), results.append)
    process.run_pending()
    return results


def start_delete(cluster, leader):
    results = start(leader, "delete_range", DELETE_ALL)
    cluster.run_until(lambda: leader.member.state.applier.is_busy)
    return results


SMALL_WRITES = {
    "put": pb.PutRequest(key=b"small"),
    "delete_range": pb.DeleteRangeRequest(key=b"big/0"),
    "lease_grant": pb.LeaseGrantRequest(ID=8, TTL=600),  # changes no revision
}
# A revocation knows its size at once, so its flush begins in the step that has applied the small write. A
# delete first counts its keys for several steps.
LARGE_WRITES = {"lease_revoke": pb.LeaseRevokeRequest(ID=LEASE), "delete_range": DELETE_ALL}


@pytest.mark.parametrize(
    ("small", "large"), [*((small, "lease_revoke") for small in SMALL_WRITES), ("put", "delete_range")]
)
def test_a_crash_after_each_flush_around_a_large_entry_applies_every_entry_once(small, large):
    """The simulated members also fail if a flush stores other writes than those up to its index."""
    cluster, leader = filled(30)
    follower = cluster.others(leader)[0]
    cluster.run_until(lambda: follower.machine.database.index == leader.member.applied_index)
    writes = [(small, SMALL_WRITES[small]), (large, LARGE_WRITES[large]), ("put", SMALL_WRITES["put"])]
    last_index = leader.member.applied_index + len(writes)
    for kind, request in writes:  # in one turn, so that they are committed together
        leader.member.propose(kind, request.SerializeToString(), lambda result: None)
    leader.run_pending()

    crashed_at = [follower.machine.database.index]
    while crashed_at[-1] < last_index:
        database = follower.machine.database
        cluster.run_until(lambda database=database: database.index > crashed_at[-1], checks_each_event=True)
        crashed_at.append(database.index)
        follower = cluster.restart(follower)
    assert crashed_at[1] == last_index - 2, "the flush before the large entry has the small one"
    cluster.run_until(lambda: follower.member.applied_index == leader.member.applied_index >= last_index)
    assert follower.backend.digest == leader.backend.digest


def test_renewals_and_stale_reads_go_on_while_later_entries_and_linearizable_reads_wait():
    cluster, leader = filled()
    member, store = leader.member, leader.member.state.store
    applied = member.node.applied
    deleted = start_delete(cluster, leader)
    put = start(leader, "put", pb.PutRequest(key=b"big/new"))
    counts = []
    member.confirm_read(lambda error: counts.append(store.counts.total))
    cluster.run_until(lambda: member.node.commit == applied + 2)

    assert (deleted, put, counts, member.node.applied) == ([], [], [], applied)
    assert store.counts.total == KEYS
    assert leader.api.maybe_renew_lease(LEASE) == 600

    cluster.run_until(lambda: deleted and put and counts)
    assert (deleted[0].response.deleted, put[0].revision) == (KEYS, deleted[0].revision + 1)
    assert counts[0] <= 1


def test_lease_requests_wait_for_a_grant_and_for_the_keys_behind_a_large_entry():
    cluster, leader = filled()
    committed = leader.member.node.commit
    start_delete(cluster, leader)
    start(leader, "lease_grant", pb.LeaseGrantRequest(ID=8, TTL=60))
    cluster.run_until(lambda: leader.member.node.commit == committed + 2)
    assert leader.member.state.lessor.lookup(8) is None
    results = []
    leader.api.renew_lease(8, results.append)
    leader.api.lease_time_to_live(pb.LeaseTimeToLiveRequest(ID=8), results.append)
    leader.api.lease_time_to_live(pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True), results.append)
    cluster.run_until(lambda: len(results) == 3)
    assert (results[0].response.TTL, results[1].response.grantedTTL) == (60, 60)
    assert not results[2].response.keys


def test_a_list_of_keys_that_was_confirmed_before_a_large_entry_shows_no_part_of_it(monkeypatch):
    cluster, leader = filled(100)
    lease, reads, results = leader.member.state.lessor.lookup(LEASE), [], []
    monkeypatch.setattr(leader.member, "confirm_read", reads.append)
    leader.api.lease_time_to_live(pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True), results.append)
    start(leader, "delete_range", DELETE_ALL)
    cluster.run_until(lambda: len(lease.keys) < 100, checks_each_event=True)
    assert lease.keys
    reads[0](None)
    cluster.run_until(lambda: results)
    assert not results[0].response.keys


def test_a_new_leader_measures_leases_only_after_the_entries_before_its_term():
    cluster, old = filled(3 * KEYS)
    new = next(one for one in cluster.processes if one is not old)
    start_delete(cluster, old)
    old.member.propose_empty()
    old.member.transfer_leadership(new.member.member_id, lambda error: None)
    cluster.run_until(lambda: new.member.is_leader)
    assert new.member.state.applier.is_busy
    assert not new.member.state.lessor.is_primary
    cluster.run_until(lambda: new.member.state.lessor.is_primary)
    assert new.member.applied_term == new.member.raft_term


def test_writes_wait_while_the_member_is_behind(monkeypatch):
    cluster, leader = filled()
    monkeypatch.setattr(raft_loop, "UNAPPLIED_ENTRIES_MAX", 0)
    monkeypatch.setattr(member_module, "WAITING_BYTES_MAX", 20 * PROPOSAL_OVERHEAD_BYTES)
    start_delete(cluster, leader)
    last_index = leader.member.node.last_index
    puts = [start(leader, "put", pb.PutRequest(key=b"%d" % number)) for number in range(25)]
    assert leader.member.node.last_index == last_index
    cluster.run_until(lambda: all(puts))
    assert [type(results[0].error) for results in puts] == [type(None)] * 20 + [TooManyRequests] * 5


@pytest.mark.parametrize("has_priority", [False, True])
def test_a_full_queue_does_not_keep_the_leader_from_ending_leases_and_keys(monkeypatch, has_priority):
    member = ThreeMembers(feature_gates=f"PriorityRequest={str(has_priority).lower()}").elect().member
    monkeypatch.setattr(member_module, "WAITING_BYTES_MAX", -1)
    refused = []
    member.propose_as_leader("lease_revoke", pb.LeaseRevokeRequest(ID=LEASE), refused.append)
    member.propose_entry(lambda _: b"expiry", refused.append, as_leader=True)
    assert not refused
    member.propose("lease_revoke", b"", refused.append)
    assert bool(refused) != has_priority


def test_a_sole_voter_answers_a_read_only_after_its_committed_entries():
    cluster, leader = filled(100, strict_reconfig_check=False)
    others, cluster.processes = cluster.others(leader), [leader]
    for other in others:
        leader.api.change_members(pb.MemberRemoveRequest(ID=other.member.member_id), lambda _: None)
        cluster.run_for(0.2)
    assert leader.node.is_alone
    leader.run_pending(leader.propose, "delete_range", DELETE_ALL)
    counts = []
    leader.member.confirm_read(lambda error: counts.append(leader.member.state.store.counts.total))
    cluster.run_until(lambda: counts)
    assert counts == [0]


@pytest.mark.parametrize(
    ("count", "value_bytes"), [(80, 1_500_000), pytest.param(50_000, 1024, marks=pytest.mark.release)]
)
def test_the_largest_honest_load_of_writes_may_wait(monkeypatch, count, value_bytes):
    cluster, leader = filled()
    monkeypatch.setattr(raft_loop, "UNAPPLIED_ENTRIES_MAX", 0)
    start_delete(cluster, leader)
    request, results = pb.PutRequest(key=b"key", value=bytes(value_bytes)).SerializeToString(), []
    for _ in range(count):
        leader.member.propose("put", request, results.append)
    assert results == []


def test_many_waiting_writes_are_forwarded_in_parts(monkeypatch):
    cluster = ThreeMembers()
    leader = cluster.elect()
    follower = next(one for one in cluster.processes if one is not leader)
    monkeypatch.setattr(inbox, "PART_BYTES", 10 * PROPOSAL_OVERHEAD_BYTES)
    parts, results = [], []
    propose = follower.node.propose
    monkeypatch.setattr(follower.node, "propose", lambda datas: (parts.append(len(datas)), propose(datas)))
    cluster.propose(follower, "put", pb.PutRequest(key=b"first"))
    parts.clear()
    for number in range(25):
        follower.member.propose("put", pb.PutRequest(key=b"%d" % number).SerializeToString(), results.append)
    follower.run_pending()
    assert parts == [10]
    cluster.run_until(lambda: len(results) == 25)
    assert (parts, [result.revision for result in results]) == ([10, 10, 5], list(range(3, 28)))


def test_a_write_that_has_waited_for_its_whole_timeout_is_never_applied(monkeypatch):
    cluster = ThreeMembers()
    leader = cluster.elect()
    with monkeypatch.context() as patched:
        patched.setattr(raft_loop, "UNAPPLIED_ENTRIES_MAX", -1)
        results = start(leader, "put", pb.PutRequest(key=b"late"))
        cluster.run_until(lambda: bool(results))
    assert leader.member.inbox.request_bytes == 0
    cluster.propose(leader, "put", pb.PutRequest(key=b"next"))
    assert isinstance(results[0].error, CallerDeadline)
    assert leader.member.state.store.get(b"late") is None


def test_a_follower_that_is_far_behind_takes_no_entries_until_it_has_caught_up(monkeypatch):
    cluster, leader = filled()
    follower = next(one for one in cluster.processes if one is not leader).member
    monkeypatch.setattr(raft_loop, "UNAPPLIED_ENTRIES_OF_FOLLOWER_MAX", 0)
    start_delete(cluster, leader)
    cluster.run_until(lambda: follower.state.applier.is_busy)
    last_index = follower.node.last_index
    put = start(leader, "put", pb.PutRequest(key=b"k"))
    cluster.pass_time(0.05)
    assert follower.node.last_index == last_index
    cluster.run_until(lambda: put and follower.state.store.get(b"k"))


def test_a_backlog_of_small_entries_is_applied_in_steps():
    """The simulated members fail if one turn touches too many rows."""
    cluster = ThreeMembers(rows_max=ROWS_MAX)
    leader, results = cluster.elect(), []
    for number in range(KEYS):
        leader.member.propose("put", pb.PutRequest(key=b"%d" % number).SerializeToString(), results.append)
    cluster.run_until(lambda: len(results) == KEYS)
    assert [result.revision for result in results] == list(range(2, KEYS + 2))


def test_a_txn_that_ends_after_its_timeout_does_not_hold_up_compactions(monkeypatch):
    monkeypatch.setattr(txn_module, "RESPONSE_BYTES_MAX", 0)
    cluster, leader = filled()
    member, store = leader.member, leader.member.state.store
    read = pb.RangeRequest(key=b"big/0", range_end=b"big/100")
    request = pb.TxnRequest(success=[{"request_range": read}, {"request_delete_range": DELETE_ALL}])
    results = start(leader, "txn", request)
    cluster.run_until(lambda: member.state.applier.is_busy)
    member.inbox.pending.expire(math.inf, lambda proposal: Timeout())
    cluster.run_until(lambda: not member.state.applier.is_busy)
    assert isinstance(results[0].error, Timeout)

    cluster.propose(leader, "compaction", pb.CompactionRequest(revision=store.revision))
    assert store.compactor.is_pending
    assert not store.compactor.is_held


@pytest.mark.release
def test_a_lease_outlasts_a_large_entry_for_which_its_forwarded_renewal_waits():
    cluster, leader = filled(3 * KEYS, feature_gates="FastLeaseKeepAlive=false")
    lessor, clock = leader.member.state.lessor, cluster.clock
    for lease_id in (8, 9):
        cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=lease_id, TTL=2))
    ends_at = clock.now + 2
    cluster.run_until(lambda: clock.now >= ends_at - 0.7)
    start_delete(cluster, leader)
    ttls = []
    leader.peer_api.renew_leases(renewal_batches.encode([8]), lambda _, body: ttls.append(body))
    cluster.run_until(lambda: bool(ttls))
    assert clock.now > ends_at + 0.3
    assert ttls == [renewal_batches.encode([2])]
    cluster.run_until(lambda: lessor.lookup(9) is None)
    assert lessor.lookup(8) is not None


def test_a_physical_compaction_that_fails_is_not_reported_as_done(monkeypatch):
    cluster, leader = filled(1)
    monkeypatch.setattr(leader.runtime.background.compactions, "when_finished", lambda done: done(Stopped()))
    results = start(leader, "compaction", pb.CompactionRequest(revision=2, physical=True))
    cluster.run_until(lambda: results)
    assert isinstance(results[0].error, Stopped)
