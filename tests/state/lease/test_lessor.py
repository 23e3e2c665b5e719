"""The lessor, one rule in each test."""

import gc
import weakref
from math import inf
from typing import Any

import pytest

from etcdpy.proto.lease_pb2 import Lease as StoredLease
from etcdpy.state.lease import LeaseError, LeaseExists, LeaseNotFound, LeaseTTLTooLarge, Lessor, NotPrimary
from etcdpy.state.lease.deadlines import Deadlines
from etcdpy.state.lease.errors import LeaseExpired
from etcdpy.state.lease.lessor import TTL_MAX_S, Lease
from tests.support.live_objects import collector_visits

TTL_MIN_S = 2
RETRY_S = 7.0


@pytest.fixture
def lessor(backend: Any) -> Lessor:
    return Lessor(backend, TTL_MIN_S, retry_s=RETRY_S)


@pytest.fixture
def primary(lessor: Lessor) -> Lessor:
    lessor.promote(0.0, 0.0)
    return lessor


def grant(lessor: Lessor, lease_id: int, ttl: int, now: float) -> None:
    lessor.grant(lease_id, ttl)
    assert lessor.expired(now) == []


@pytest.mark.parametrize(
    ("asked", "given"), [(-5, 2), (0, 2), (1, 2), (2, 2), (60, 60), (TTL_MAX_S, TTL_MAX_S)]
)
def test_the_granted_ttl_is_at_least_the_minimum(lessor: Lessor, asked: int, given: int) -> None:
    assert lessor.grant(7, asked).ttl == given


def test_invalid_grant_is_refused(lessor: Lessor) -> None:
    lessor.grant(7, 10)
    with pytest.raises(LeaseExists):
        lessor.grant(7, 10)
    with pytest.raises(LeaseTTLTooLarge):
        lessor.grant(8, TTL_MAX_S + 1)
    with pytest.raises(LeaseNotFound):
        lessor.grant(0, 10)
    assert [lease.id for lease in lessor.leases()] == [7]


def test_missing_lease_is_refused(primary: Lessor) -> None:
    for call in (
        lambda: primary.revoke(1),
        lambda: primary.renew(1, 0.0),
        lambda: primary.attach(1, b"k"),
        lambda: primary.keys(1),
        lambda: primary.time_to_live(1, 0.0),
    ):
        with pytest.raises(LeaseNotFound):
            call()
    assert primary.lookup(1) is None
    primary.detach(1, b"k")
    primary.checkpoint(1, 10)


def test_a_key_has_at_most_one_lease(lessor: Lessor) -> None:
    lessor.grant(1, 10)
    lessor.grant(2, 10)
    lessor.attach(1, b"k")
    lessor.attach(1, b"k")
    lessor.attach(2, b"k")
    assert (lessor.lease_by_key.get(b"k", 0), lessor.keys(1), lessor.keys(2)) == (2, [], [b"k"])
    lessor.detach(1, b"k")
    assert lessor.lease_by_key.get(b"k", 0) == 2
    lessor.detach(2, b"k")
    assert (lessor.lease_by_key.get(b"k", 0), lessor.keys(2)) == (0, [])


def test_revoke_returns_the_keys_in_order(lessor: Lessor, backend: Any) -> None:
    lessor.grant(1, 10)
    for key in (b"b", b"\xff", b"a", b"aa", b"\0"):
        lessor.attach(1, key)
    assert lessor.revoke(1) == [b"\0", b"a", b"aa", b"b", b"\xff"]
    assert lessor.lease_by_key.get(b"a", 0) == 0
    assert lessor.lookup(1) is None
    assert backend.stored == {}


def test_followers_have_no_deadlines(lessor: Lessor) -> None:
    lessor.grant(1, 10)
    assert lessor.expired(1e9) == []
    assert lessor.checkpoints_due(1e9) == []
    with pytest.raises(NotPrimary):
        lessor.renew(1, 0.0)
    with pytest.raises(NotPrimary):
        lessor.time_to_live(1, 0.0)


def test_new_lease_gets_its_deadline_at_the_next_scan(primary: Lessor) -> None:
    primary.grant(1, 10)
    assert primary.time_to_live(1, 100.0) == 10
    assert primary.expired(109.9) == []
    assert primary.expired(110.0) == [1]


def test_time_to_live_counts_whole_seconds(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    assert [primary.time_to_live(1, now) for now in (0.0, 0.1, 9.5, 10.0, 10.5, 12.0)] == [10, 9, 0, 0, 0, -2]


def test_renew_starts_the_full_ttl_again(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    assert primary.renew(1, 9.0) == 10
    assert primary.expired(18.9) == []
    assert primary.expired(19.0) == [1]


def test_renewal_is_refused_once_the_lease_is_due_for_revocation(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    assert primary.renew(1, 10.1) == 10
    assert primary.expired(21.0) == [1]
    with pytest.raises(LeaseExpired):
        primary.renew(1, 21.0)


def test_lease_that_expired_within_the_grace_time_is_not_revoked(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    assert primary.expired(16.0, grace_s=6.1) == []
    assert primary.renew(1, 16.0) == 10
    assert primary.expired(26.1, grace_s=0.1) == [1]


def test_expired_lease_is_returned_again_until_it_is_revoked(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    assert primary.expired(10.0) == [1]
    assert primary.expired(10.0 + RETRY_S - 0.1) == []
    assert primary.expired(10.0 + RETRY_S) == [1]
    primary.revoke(1)
    assert primary.expired(1e6) == []


def test_scan_is_limited_and_starts_with_the_earliest_deadline(primary: Lessor) -> None:
    for lease_id in range(1, 601):
        grant(primary, lease_id, 10, now=lease_id / 1000)
    assert primary.expired(11.0, 500) == list(range(1, 501))
    assert primary.expired(11.0) == list(range(501, 601))
    assert primary.expired(20.0, limit=3) == [1, 2, 3]


def test_lease_granted_again_has_a_new_deadline(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    primary.revoke(1)
    grant(primary, 1, 50, now=1.0)
    assert primary.expired(10.0) == []
    assert primary.expired(51.0) == [1]


def test_promotion_restarts_all_ttls(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    grant(primary, 2, 600, now=0.0)
    primary.checkpoint(2, 30)
    primary.demote()
    assert primary.expired(1e6) == []
    primary.promote(1000.0, 1.5)
    assert [primary.time_to_live(lease_id, 1000.0) for lease_id in (1, 2)] == [11, 31]
    assert primary.expired(1011.4) == []
    assert primary.expired(1011.5) == [1]
    assert primary.expired(1031.5) == [1, 2]


def test_after_a_promotion_many_leases_expire_on_time_in_short_steps(backend: Any) -> None:
    lessor = Lessor(backend, TTL_MIN_S, rows_max=100)
    for lease_id in range(1, 4001):
        lessor.grant(lease_id, 10)
    lessor.promote(0.0, 1.0)
    assert {lease.expires_at for lease in lessor.leases()} == {11.0}
    lessor.renew(1, 5.0)
    found = []
    while lessor.unqueued or lessor.may_have_expired(11.0):
        lessor.visited = 0
        found += lessor.expired(11.0)
        assert lessor.visited <= 200
    assert sorted(found) == list(range(2, 4001))


def promoted_again(backend: Any, ttl: int) -> Lessor:
    """Return a lessor that has queued 100 leases at time 0, and is promoted again at 1000 with 5 s extra."""
    lessor = Lessor(backend, TTL_MIN_S, rows_max=10)
    lessor.promote(0.0, 5.0)
    for lease_id in range(1, 101):
        grant(lessor, lease_id, ttl, now=0.0)
    lessor.demote()
    lessor.promote(1000.0, 5.0)
    return lessor


def test_deadlines_of_an_earlier_promotion_take_no_steps(backend: Any) -> None:
    lessor = promoted_again(backend, ttl=10)
    while lessor.unqueued:
        assert lessor.expired(1000.0) == []
    assert [len(lessor.expired(1015.0)) for _ in range(11)] == [10] * 10 + [0]


def test_deadline_of_an_earlier_promotion_does_not_shorten_the_extension(backend: Any) -> None:
    lessor = promoted_again(backend, ttl=10)
    lessor.renew(1, 1000.0)
    assert lessor.expired(1014.0) == []


def test_checkpoints_of_an_earlier_promotion_are_not_due(backend: Any) -> None:
    assert not promoted_again(backend, ttl=600).has_checkpoints_due(1000.0)


def stall(lessor: Lessor, start: float, seconds: float) -> None:
    lessor.stalls.check(start - 0.1, start)
    lessor.stalls.check(start + seconds, inf)


def test_stall_extends_the_leases_from_before_its_end(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    grant(primary, 2, 10, now=0.0)
    primary.stalls.check(0.9, 1.0)
    primary.renew(2, 31.0)  # read before the check that measures the stall
    primary.stalls.check(31.0, inf)
    assert [primary.lookup(lease_id).expires_at for lease_id in (1, 2)] == [40.0, 41.0]
    assert primary.expired(39.9) == []
    assert primary.expired(40.0) == [1]
    stall(primary, 40.0, 60.0)
    assert primary.expired(100.0) == [1]


@pytest.mark.parametrize("ttl", [2, 5, 60])
def test_under_constant_overload_a_lease_ends_within_twice_its_ttl(primary: Lessor, ttl: int) -> None:
    grant(primary, 1, ttl, now=0.0)
    for number in range(400):
        stall(primary, number * 0.5, 0.49)
    assert 1.5 * ttl <= primary.lookup(1).expires_at <= 2 * ttl - 1


def test_checkpoints_of_long_leases(primary: Lessor) -> None:
    grant(primary, 1, 1000, now=0.0)
    grant(primary, 2, 300, now=0.0)
    assert primary.checkpoints_due(299.9) == []
    assert primary.checkpoints_due(300.5) == [(1, 700)]
    assert primary.checkpoints_due(400.0) == []
    primary.checkpoint(1, 700)
    assert primary.checkpoints_due(600.5) == [(1, 400)]
    primary.renew(1, 700.0)
    lease = primary.lookup(1)
    assert lease is not None
    assert primary.has_checkpoint(lease)  # until an entry clears it
    assert primary.checkpoints_due(900.5) == [(1, 800)]


def test_checkpoints_continue_while_the_lease_is_renewed(primary: Lessor) -> None:
    """The checkpoint at 900 s leaves less than the interval, but the lease is renewed after it."""
    grant(primary, 1, 400, now=0.0)
    found = []
    for now in range(1, 1801):
        if now % 133 == 0:
            primary.renew(1, now)
        found += [(now, remaining) for _, remaining in primary.checkpoints_due(now)]
    assert found == [(300, 366), (600, 332), (900, 298), (1200, 397), (1500, 363), (1800, 329)]


def test_checkpoint_batches_are_limited(primary: Lessor) -> None:
    for lease_id in range(1, 1502):
        grant(primary, lease_id, 1000, now=0.0)
    assert [len(primary.checkpoints_due(301.0)) for _ in range(3)] == [1024, 477, 0]


@pytest.mark.parametrize("checkpoints", [(20,), (20, 0), (0, 20), (300, 20), (20, 0, 300)])
def test_a_restart_finds_the_last_checkpoint(lessor: Lessor, backend: Any, checkpoints) -> None:
    lessor.grant(1, 320)
    for remaining in checkpoints:
        lessor.checkpoint(1, remaining)
    again = Lessor(backend, TTL_MIN_S)
    again.load([])
    while again.load_some():
        pass
    assert [lease.remaining_ttl for lease in again.leases()] == [checkpoints[-1]]


def test_leases_survive_a_restart(lessor: Lessor, backend: Any) -> None:
    lessor.grant(1, 10)
    lessor.grant(2**62, 600)
    lessor.grant(-5, 70)
    lessor.attach(1, b"k")
    lessor.checkpoint(2**62, 400)
    lessor.checkpoint(1, 5, persist=False)
    again = Lessor(backend, TTL_MIN_S, rows_max=2)
    again.load([(-5, b"a"), (-5, b"b")])
    assert [again.load_some() for _ in range(3)] == [True, True, False]
    kept = sorted((lease.id, lease.ttl, lease.remaining_ttl, len(lease.keys)) for lease in again.leases())
    assert kept == [(-5, 70, 0, 2), (1, 10, 0, 0), (2**62, 600, 400, 0)]
    key = (1).to_bytes(8, "big")
    assert StoredLease.FromString(backend.stored[key]) == StoredLease(ID=1, TTL=10)


@pytest.mark.parametrize(
    ("key", "value"),
    [(bytes(8), b""), (b"short", StoredLease(ID=1).SerializeToString()), (b"\0" * 7 + b"\1", b"\xff\xff")],
)
def test_malformed_stored_lease_is_refused(backend: Any, key: bytes, value: bytes) -> None:
    backend.stored[key] = value
    lessor = Lessor(backend, TTL_MIN_S)
    lessor.load([])
    with pytest.raises(LeaseError, match=key.hex()):
        lessor.load_some()


def test_revocation_callback_is_called_once(primary: Lessor) -> None:
    calls: list[str] = []
    primary.when_revoked(1, lambda: calls.append("unknown"))
    grant(primary, 1, 10, now=0.0)
    grant(primary, 2, 10, now=0.0)
    primary.when_revoked(1, lambda: calls.append("first"))
    primary.when_revoked(1, lambda: calls.append("second"))
    primary.when_revoked(2, lambda: calls.append("demoted"))
    assert calls == ["unknown"]
    primary.revoke(1)
    assert calls == ["unknown", "first", "second"]
    primary.demote()
    assert calls == ["unknown", "first", "second", "demoted"]
    primary.when_revoked(2, lambda: calls.append("follower"))
    assert calls[-1] == "follower"


def test_lease_may_be_revoked_before_the_first_scan(primary: Lessor) -> None:
    primary.grant(1, 10)
    primary.revoke(1)
    assert primary.expired(0.0) == []
    assert primary.expired(1e6) == []
    primary.grant(1, 10)
    primary.demote()
    assert primary.expired(1e6) == []


def test_demotion_removes_all_deadlines(primary: Lessor) -> None:
    grant(primary, 1, 1000, now=0.0)
    primary.demote()
    assert primary.checkpoints_due(1e6) == []
    assert primary.expired(1e6) == []


def test_key_moves_between_leases_and_to_none(lessor: Lessor) -> None:
    lessor.grant(1, 10)
    lessor.grant(2, 10)
    lessor.move_key(b"moved", 1)
    lessor.move_key(b"moved", 2)
    lessor.move_key(b"detached", 1)
    lessor.move_key(b"detached", 0)
    assert (lessor.revoke(1), lessor.revoke(2)) == ([], [b"moved"])


def test_renewal_does_not_shorten_the_extension_of_a_promotion(lessor: Lessor) -> None:
    """The former leader may confirm a later renewal. It does not know the leases granted since."""
    inherited = [1, 2, 3]
    for lease_id in inherited:
        lessor.grant(lease_id, 10)
    lessor.promote(0.0, 5.0)
    for lease_id in inherited:
        lessor.renew(lease_id, 0.0)
    grant(lessor, 4, 10, now=0.0)
    grant(lessor, 5, 10, now=0.0)
    assert lessor.expired(14.9) == [4, 5]
    assert sorted(lessor.expired(15.0)) == inherited


def test_longest_stall_since_the_renewal_counts_in_full(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    stall(primary, 1.0, 20.0)
    stall(primary, 22.0, 60.0)
    assert primary.lookup(1).expires_at == 70.0
    primary.renew(1, 83.0)
    stall(primary, 84.0, 30.0)
    stall(primary, 115.0, 20.0)
    assert primary.lookup(1).expires_at == 123.0


def test_metrics_count_grants_renewals_and_revocations(primary: Lessor) -> None:
    for lease_id in (1, 2, 3):
        primary.grant(lease_id, 10)
    primary.renew(1, 0.0)
    primary.renew(2, 0.0)
    primary.revoke(1)
    metrics = primary.metrics
    assert (metrics.granted, metrics.renewed, metrics.revoked) == (3, 2, 1)
    assert metrics.ttls_s.sum == 30


def test_stalls_before_a_renewal_or_a_promotion_do_not_extend_a_lease(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    stall(primary, 1.0, 2.0)
    primary.renew(1, 4.0)
    stall(primary, 5.0, 1.0)
    assert primary.lookup(1).expires_at == 15.0
    primary.demote()
    primary.promote(100.0, 0.0)
    assert primary.lookup(1).expires_at == 110.0


def test_stall_does_not_postpone_a_revocation_that_was_decided(primary: Lessor) -> None:
    grant(primary, 1, 10, now=0.0)
    assert primary.expired(10.0) == [1]
    stall(primary, 10.0, 60.0)
    assert primary.expired(70.0, grace_s=1.0) == [1]


def test_last_second_of_a_lease_survives_a_change_of_leader(primary: Lessor) -> None:
    grant(primary, 1, 600, now=0.0)
    primary.checkpoint(1, 1)
    assert primary.checkpoints_due(600.0) == [], "a checkpoint of 0 would restore the full TTL"
    primary.demote()
    primary.promote(1000.0, 0.0)
    assert primary.expired(1001.0) == [1]


def test_proposed_checkpoint_counts_until_its_outcome_is_known(primary: Lessor) -> None:
    grant(primary, 1, 1000, now=0.0)
    assert primary.checkpoints_due(300.0) == [(1, 700)]
    assert primary.has_checkpoint(primary.lookup(1))
    primary.checkpoints_applied()
    assert not primary.has_checkpoint(primary.lookup(1))


def test_callbacks_for_loading_and_for_a_new_role_are_called_once(lessor: Lessor) -> None:
    calls: list[str] = []
    lessor.load([])
    lessor.when_loaded(lambda: calls.append("loaded"))
    lessor.when_role_changes(lambda: calls.append("promoted"))
    assert calls == []
    lessor.load_some()
    lessor.promote(0.0, 0.0)
    lessor.when_role_changes(lambda: calls.append("demoted"))
    lessor.demote()
    assert calls == ["loaded", "promoted", "demoted"]


def test_a_garbage_collection_does_not_visit_the_parts_of_each_lease(lessor: Lessor) -> None:
    count = 1000
    for lease_id in range(1, count + 1):
        lessor.grant(lease_id, 3600)
        lessor.attach(lease_id, b"%d" % lease_id)
    for step in (lambda: lessor.promote(0, 0), lambda: lessor.expired(0)):
        step()
        assert collector_visits(lessor, (Deadlines, Lease)) <= 200


def test_a_dropped_lessor_is_freed_although_the_collector_does_not_see_its_leases(backend_type) -> None:
    backend = backend_type()
    lessor = Lessor(backend, TTL_MIN_S)
    backend.owner = lessor  # only a collection can free them now
    lessor.promote(0, 0)
    grant(lessor, 7, 3600, now=0)
    lessor.attach(7, b"key")
    remains = weakref.ref(backend)
    del backend, lessor
    gc.collect()
    assert remains() is None
