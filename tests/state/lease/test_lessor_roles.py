"""What a promotion, a demotion or a snapshot does to deadlines, checkpoints and waiting callbacks."""

from math import inf

import pytest

from etcdpy.state.lease import Lessor
from etcdpy.state.lease.metrics import LeaseMetrics
from etcdpy.state.lease.stalls import STALL_MIN_S, Stalls


@pytest.fixture
def primary(backend) -> Lessor:
    """A lessor that has inherited lease 1, which ends at 101 + 60."""
    lessor = Lessor(backend, 2, checkpoint_interval_s=10)
    assert (lessor.grant(1, 60).expires_at, lessor.unqueued) == (inf, 0)
    lessor.promote(100.0, 1.0)
    assert lessor.expired(100.0) == []
    return lessor


def test_a_checkpoint_changes_only_the_deadline_of_the_next_leader(primary: Lessor) -> None:
    lease = primary.lookup(1)
    primary.stalls.check(103.0, inf, blocked_s=3.0)
    assert lease.expires_at == 164
    primary.checkpoint(1, 20)
    assert (lease.expires_at, primary.has_checkpoint(lease)) == (164, True)
    primary.promote(200.0, 0.0)
    assert lease.expires_at == 220
    primary.renew(1, 210.0)
    primary.checkpoint(1, 0)
    assert lease.expires_at == 270


def test_a_former_leader_has_no_deadlines(primary: Lessor) -> None:
    assert [primary.may_have_expired(now) for now in (160, 161)] == [False, True]
    assert primary.checkpoints_due(110.0) == [(1, 51)]
    primary.grant(2, 5)
    primary.demote()
    lease = primary.lookup(1)
    assert (lease.expires_at, primary.has_checkpoint(lease), primary.unqueued) == (inf, False, 0)
    assert not primary.may_have_expired(999.0)
    assert primary.expired(inf) == []
    roles = []
    primary.when_role_changes(lambda: roles.append(primary.is_primary))
    primary.promote(200.0, 0.0)
    assert roles == [True]


def test_only_long_leases_that_have_used_some_time_get_checkpoints(primary: Lessor) -> None:
    for lease_id, ttl in [(2, 10), (3, 11), (4, 60)]:
        primary.grant(lease_id, ttl)
    primary.expired(100.0)
    primary.renew(2, 105.0)
    primary.renew(1, 110.0)
    primary.revoke(4)
    assert primary.checkpoints_due(110.0) == [(3, 1)]


def test_callbacks_wait_for_the_leases_of_a_snapshot(backend) -> None:
    metrics, calls = LeaseMetrics(), []
    old, new = Lessor(backend, 2, metrics=metrics), Lessor(backend, 2, metrics=metrics)
    old.grant(1, 60)
    old.load([])
    old.when_loaded(lambda: calls.append(len(new)))
    new.load([(1, b"a")], old)
    old.load_some()
    new.load_some()
    new.when_loaded(lambda: calls.append("at once"))
    assert (calls, new.metrics.granted, new.visited) == ([1, "at once"], 1, 2)


def test_each_visited_lease_and_key_is_counted(primary: Lessor) -> None:
    """The simulator relies on this number to find steps that are too long."""
    for _ in range(2):
        primary.move_key(b"a", 1)
    for visited, (method, argument) in enumerate(
        [(primary.keys, 1), (primary.checkpoints_due, 110.0), (primary.expired, 999.0), (primary.revoke, 1)],
        2,
    ):
        assert method(argument)
        assert primary.visited == visited


def test_a_lease_gets_its_longest_stall_also_after_very_many() -> None:
    stalls, marks = Stalls(), {}
    stalls.check(0.0, 0.0)
    assert stalls.mark(STALL_MIN_S) == 0
    for stall_s in range(40, 10, -1):
        marks[stall_s] = stalls.mark(0.0)
        stalls.check(0.0, inf, blocked_s=stall_s)
    # The stalls after the first 15 share one entry.
    assert [stalls.extension_s(marks[stall_s], 2) for stall_s in (40, 26, 25, 24, 11)] == [40, 26, 25, 25, 11]


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_renewal_in_an_earlier_term_hides_no_stall_of_this_one(primary: Lessor, has_checkpoint) -> None:
    primary.stalls.check(110.0, inf, blocked_s=10.0)
    primary.renew(1, 110.0)
    primary.promote(200.0, 0.0)
    primary.stalls.check(203.0, inf, blocked_s=3.0)
    if has_checkpoint:
        primary.checkpoint(1, 20)
    assert primary.lookup(1).expires_at == 263


@pytest.mark.parametrize(("continues", "expected"), [(False, [2, 8, 20]), (True, [20, 20, 20])])
def test_short_stalls_extend_by_less_than_the_ttl_unless_they_are_parts_of_one(continues, expected) -> None:
    stalls = Stalls()
    stalls.check(0.0, 0.0)
    for second in range(1, 21):
        stalls.check(second, second, blocked_s=1.0, continues=continues)  # both late and blocked
    assert [stalls.extension_s(0.0, ttl) for ttl in (4, 10, 60)] == expected


def test_a_restart_with_a_longer_election_timeout_raises_short_ttls(backend) -> None:
    Lessor(backend, 2).grant(1, 2)
    restarted = Lessor(backend, 8)
    restarted.load([])
    restarted.load_some()
    assert restarted.lookup(1).ttl == 8
