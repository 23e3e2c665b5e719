"""Random sequences of lease operations on a simulated clock, compared with a model."""

import random
from dataclasses import dataclass, field
from math import ceil, inf
from typing import TYPE_CHECKING, Any

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from etcdpy.state.lease import LeaseExists, LeaseNotFound, Lessor, NotPrimary
from etcdpy.state.lease.errors import LeaseExpired
from tests.support.tiers import examples, sized

if TYPE_CHECKING:
    from collections.abc import Callable

TTL_MIN_S = 2
RETRY_S = 5.0
CHECKPOINT_INTERVAL_S = 8
# All times are multiples of this step, so that sums are exact.
STEP_S = 0.5

ids = st.integers(1, 5)
keys = st.sampled_from([b"a", b"b", b"c"])
ttls = st.integers(0, 30)


@dataclass
class ModelLease:
    """A lease as the lessor should see it.

    Attributes:
        expires_at: infinite on a follower, and for a new lease until it is first checked, read or renewed.
        resumed_at: the end of the extension that the last promotion gave to the lease.
        not_before: the deadline at the first check. A renewal during the extension does not shorten that.
        checkpoint_at: None until the first expiry check after the grant or promotion.
    """

    ttl: int
    remaining: int = 0
    expires_at: float = inf
    resumed_at: float = -inf
    not_before: float = -inf
    retry_at: float = -inf
    checkpoint_at: float | None = None
    has_expired: bool = False
    keys: set[bytes] = field(default_factory=set)

    @property
    def due_at(self) -> float:
        return max(self.expires_at, self.not_before, self.retry_at)

    def start_if_new(self, now: float) -> None:
        if self.expires_at == inf:
            self.expires_at = now + self.ttl


class LessorMachine(RuleBasedStateMachine):
    """Grants, renewals, revocations, elections and restarts in random order."""

    make_backend: Callable[[], Any]

    def __init__(self) -> None:
        super().__init__()
        self.backend = self.make_backend()
        self.lessor = self.new_lessor()
        self.model: dict[int, ModelLease] = {}
        self.checkpointing: set[int] = set()
        self.primary = False
        self.now = 100.0

    def new_lessor(self) -> Lessor:
        return Lessor(self.backend, TTL_MIN_S, retry_s=RETRY_S, checkpoint_interval_s=CHECKPOINT_INTERVAL_S)

    @rule(lease_id=ids, ttl=ttls)
    def grant(self, lease_id: int, ttl: int) -> None:
        try:
            self.lessor.grant(lease_id, ttl)
        except LeaseExists:
            assert lease_id in self.model
            return
        assert lease_id not in self.model
        self.model[lease_id] = ModelLease(max(ttl, TTL_MIN_S))

    @rule(lease_id=ids, ttl=ttls)
    def grant_again(self, lease_id: int, ttl: int) -> None:
        self.revoke(lease_id)
        self.grant(lease_id, ttl)

    @rule(lease_id=ids)
    def read_ttl(self, lease_id: int) -> None:
        if self.primary and (lease := self.model.get(lease_id)) is not None:
            lease.start_if_new(self.now)
            assert self.lessor.time_to_live(lease_id, self.now) == int(lease.expires_at - self.now)

    @rule(lease_id=ids)
    def revoke(self, lease_id: int) -> None:
        try:
            found = self.lessor.revoke(lease_id)
        except LeaseNotFound:
            assert lease_id not in self.model
            return
        assert found == sorted(self.model.pop(lease_id).keys)

    @rule(lease_id=ids, key=keys)
    def attach(self, lease_id: int, key: bytes) -> None:
        try:
            self.lessor.attach(lease_id, key)
        except LeaseNotFound:
            assert lease_id not in self.model
            return
        for lease in self.model.values():
            lease.keys.discard(key)
        self.model[lease_id].keys.add(key)

    @rule(lease_id=ids, key=keys)
    def detach(self, lease_id: int, key: bytes) -> None:
        self.lessor.detach(lease_id, key)
        if lease_id in self.model:
            self.model[lease_id].keys.discard(key)

    @rule(lease_id=ids)
    def renew(self, lease_id: int) -> None:
        lease = self.model.get(lease_id)
        try:
            ttl = self.lessor.renew(lease_id, self.now)
        except NotPrimary:
            assert not self.primary
        except LeaseNotFound:
            assert lease is None
        except LeaseExpired:
            assert lease is not None
            assert lease.has_expired
        else:
            assert lease is not None
            assert not lease.has_expired
            assert ttl == lease.ttl
            lease.expires_at = self.now + ttl

    @rule(lease_id=ids, remaining=st.integers(0, 30))
    def checkpoint(self, lease_id: int, remaining: int) -> None:
        self.lessor.checkpoint(lease_id, remaining)
        if lease_id in self.model:
            self.model[lease_id].remaining = remaining

    @rule(seconds=st.sampled_from([0.5, 1.0, 4.5, 5.0, 20.0]))
    def wait(self, seconds: float) -> None:
        self.now += seconds

    @rule(limit=st.integers(1, 5), grace=st.sampled_from([0.0, 1.0]))
    def expire(self, limit: int, grace: float = 0.0) -> None:
        for lease in self.model.values():
            if self.primary and lease.checkpoint_at is None:
                lease.start_if_new(self.now)
                lease.not_before = max(lease.expires_at, lease.resumed_at + (lease.remaining or lease.ttl))
                is_long = lease.ttl > CHECKPOINT_INTERVAL_S
                lease.checkpoint_at = self.now + CHECKPOINT_INTERVAL_S if is_long else inf
        due = [(lease.due_at, id_) for id_, lease in self.model.items() if lease.due_at <= self.now - grace]
        found = self.lessor.expired(self.now, limit, grace_s=grace)
        assert len(found) == min(limit, len(due))
        assert set(found) <= {lease_id for _, lease_id in due}
        # Earliest deadlines come first, so the remaining ones are not earlier.
        when = {lease_id: at for at, lease_id in due}
        assert all(when[lease_id] <= at for lease_id in found for at, other in due if other not in found)
        for lease_id in found:
            self.model[lease_id].retry_at = self.now + RETRY_S
            self.model[lease_id].has_expired = True

    @rule()
    def start_checkpoints(self) -> None:
        expected = {}
        for lease_id, lease in self.model.items():
            if lease.checkpoint_at is not None and lease.checkpoint_at <= self.now:
                lease.checkpoint_at = self.now + CHECKPOINT_INTERVAL_S
                if 0 < (remaining := ceil(lease.expires_at - self.now)) < lease.ttl:
                    expected[lease_id] = remaining
        assert sorted(self.lessor.checkpoints_due(self.now)) == sorted(expected.items())
        self.checkpointing |= expected.keys()

    @rule()
    def end_checkpoints(self) -> None:
        self.lessor.checkpoints_applied()
        self.checkpointing.clear()

    @rule(extend=st.sampled_from([0.0, 1.5]))
    def promote(self, extend: float) -> None:
        self.primary = True
        self.lessor.promote(self.now, extend)
        for lease in self.model.values():
            lease.expires_at = self.now + (lease.remaining or lease.ttl) + extend
            lease.resumed_at = self.now + extend
            lease.retry_at = -inf
            lease.checkpoint_at = None
            lease.has_expired = False

    @precondition(lambda self: self.primary)
    @rule()
    def demote(self) -> None:
        self.lessor.demote()
        self.stop_time()

    @rule()
    def restart(self) -> None:
        self.lessor = self.new_lessor()
        self.stop_time()
        self.lessor.load((lease_id, key) for lease_id, lease in self.model.items() for key in lease.keys)
        assert not self.lessor.load_some()

    def stop_time(self) -> None:
        self.primary = False
        self.checkpointing.clear()
        for lease in self.model.values():
            lease.expires_at = inf
            lease.retry_at = -inf
            lease.checkpoint_at = None

    def expire_all(self) -> None:
        """Check for expiry after each step of time, so that each lease must expire exactly when it is due."""
        if not self.primary:
            self.promote(0.0)
        while self.model:
            self.expire(len(self.model))
            self.start_checkpoints()
            for lease_id in [id_ for id_, lease in self.model.items() if lease.has_expired]:
                self.revoke(lease_id)
            self.wait(STEP_S)
        assert self.lessor.expired(inf) == []

    @invariant()
    def same_leases(self) -> None:
        listed = self.lessor.leases()
        assert {lease.id for lease in listed} == self.model.keys()
        assert len(listed) == len(self.lessor) == len(self.model)
        for lease in listed:
            model = self.model[lease.id]
            assert (lease.ttl, lease.remaining_ttl) == (model.ttl, model.remaining)
            assert lease.keys.keys() == model.keys
            assert lease.expires_at == model.expires_at
            assert self.lessor.has_checkpoint(lease) == (
                model.remaining > 0 or lease.id in self.checkpointing
            )
        for key in (b"a", b"b", b"c"):
            owners = [lease_id for lease_id, lease in self.model.items() if key in lease.keys]
            assert [self.lessor.lease_by_key.get(key, 0)] == (owners or [0])


def machine_type(backend_type: Any) -> type[LessorMachine]:
    return type("Machine", (LessorMachine,), {"make_backend": staticmethod(backend_type)})


def random_operation(machine: LessorMachine, rng: random.Random) -> None:
    """Make one call other than an expiry check. There are few ids, so they are often used again."""
    lease_id = rng.randint(1, 3)
    seconds = rng.randint(0, 30)
    weights: dict[Callable[[], None], int] = {
        lambda: machine.grant(lease_id, seconds): 4,
        lambda: machine.grant_again(lease_id, seconds): 4,
        lambda: machine.revoke(lease_id): 2,
        lambda: machine.renew(lease_id): 4,
        lambda: machine.read_ttl(lease_id): 2,
        lambda: machine.attach(lease_id, rng.choice((b"a", b"b"))): 2,
        lambda: machine.checkpoint(lease_id, seconds): 2,
        lambda: machine.wait(seconds * STEP_S): 4,
        lambda: machine.promote(rng.choice((0.0, 1.5))): 2,
        machine.start_checkpoints: 2,
        machine.end_checkpoints: 1,
        rng.choice((machine.demote, machine.restart)): 1,
    }
    rng.choices(list(weights), list(weights.values()))[0]()


def test_leases_expire_on_time_after_any_operations_between_two_checks(backend_type: Any) -> None:
    """Hypothesis rarely stays primary for long, or waits until a deadline."""
    make_machine = machine_type(backend_type)
    for seed in range(sized(200, 5000)):
        rng = random.Random(seed)
        machine = make_machine()
        machine.promote(0.0)
        try:
            for _ in range(rng.randint(1, 6)):
                machine.expire(3, rng.choice((0.0, 1.0)))
                for _ in range(rng.choice((1, 3, 8, 20))):
                    random_operation(machine, rng)
                    machine.same_leases()
            machine.expire_all()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


def test_leases_against_the_model(backend_type: Any) -> None:
    run_state_machine_as_test(  # type: ignore[no-untyped-call]  # hypothesis leaves it untyped
        machine_type(backend_type),
        settings=settings(
            derandomize=True,
            deadline=None,
            max_examples=examples(150),
            stateful_step_count=60,
            suppress_health_check=list(HealthCheck),
        ),
    )
