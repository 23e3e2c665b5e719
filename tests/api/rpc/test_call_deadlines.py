"""The timer wheel for deadlines, with a fake clock."""

from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.api.rpc.port.timer_wheel import SLOT_S, SLOTS, TimerWheel
from tests.api.rpc.clocks import FakeClock
from tests.support.tiers import examples

pytestmark = pytest.mark.land

ROUND_S = SLOT_S * SLOTS


class FakeCall:
    def __init__(self, clock: FakeClock, deadlines: TimerWheel, timeout_s: float) -> None:
        self.deadline: float | None = clock.time() + timeout_s
        self.expired_at: float | None = None
        self.clock = clock
        deadlines.add(self)

    def expire(self) -> None:
        assert self.expired_at is None, "expired twice"
        self.expired_at = self.clock.time()


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def deadlines(clock: FakeClock) -> TimerWheel:
    return TimerWheel(clock)


@pytest.mark.parametrize(
    "timeout_s", [1e-9, SLOT_S, 0.5, ROUND_S - SLOT_S, ROUND_S, ROUND_S + 3, 3 * ROUND_S, 200.0]
)
def test_call_expires_within_two_slots_after_its_deadline(
    clock: FakeClock, deadlines: TimerWheel, timeout_s: float
) -> None:
    call = FakeCall(clock, deadlines, timeout_s)
    clock.advance(max(0.0, timeout_s - SLOT_S / 2))
    assert call.expired_at is None
    clock.advance(3 * SLOT_S)
    assert call.expired_at is not None
    assert call.deadline is not None
    assert 0 <= call.expired_at - call.deadline <= 2 * SLOT_S
    assert len(deadlines) == 0


@pytest.mark.parametrize("timeout_s", [0.5, 10 * ROUND_S])
def test_ended_call_is_removed_at_once(clock: FakeClock, deadlines: TimerWheel, timeout_s: float) -> None:
    call = FakeCall(clock, deadlines, timeout_s)
    assert len(deadlines) == 1
    deadlines.discard(call)
    assert len(deadlines) == 0
    clock.advance(2 * timeout_s)
    assert call.expired_at is None


def test_ended_call_is_removed_after_it_moved_into_the_wheel(clock: FakeClock, deadlines: TimerWheel) -> None:
    call = FakeCall(clock, deadlines, 1.5 * ROUND_S)
    clock.advance(1.2 * ROUND_S)
    deadlines.discard(call)
    assert len(deadlines) == 0


def test_no_timer_runs_without_calls(clock: FakeClock, deadlines: TimerWheel) -> None:
    assert clock.pending_timers == 0
    deadlines.discard(FakeCall(clock, deadlines, 0.5))
    assert clock.pending_timers == 1
    clock.advance(ROUND_S)
    assert clock.pending_timers == 0
    call = FakeCall(clock, deadlines, 0.5)
    clock.advance(1.0)
    assert call.expired_at is not None


def test_timer_sleeps_through_empty_slots(
    clock: FakeClock, deadlines: TimerWheel, monkeypatch: pytest.MonkeyPatch
) -> None:
    call_later = Mock(wraps=clock.call_later)
    monkeypatch.setattr(clock, "call_later", call_later)
    for _ in range(200):
        deadlines.discard(FakeCall(clock, deadlines, 5.0))
        clock.advance(0.05)
    assert call_later.call_count < 10


@pytest.mark.parametrize("pause_s", [1.0, 2 * ROUND_S, 86_400.0])
def test_after_a_suspension_only_overdue_calls_expire(
    clock: FakeClock, deadlines: TimerWheel, pause_s: float
) -> None:
    overdue = FakeCall(clock, deadlines, pause_s / 2)
    later = FakeCall(clock, deadlines, pause_s + 5.0)
    far = FakeCall(clock, deadlines, pause_s + 5 * ROUND_S)
    clock.suspend(pause_s)
    clock.advance(2 * SLOT_S)
    assert overdue.expired_at is not None
    assert later.expired_at is None
    clock.advance(5.0)
    assert later.expired_at is not None
    assert far.expired_at is None
    clock.advance(5 * ROUND_S)
    assert far.expired_at is not None


def test_expiring_call_may_end_other_calls(clock: FakeClock, deadlines: TimerWheel) -> None:
    second = FakeCall(clock, deadlines, 0.1)

    class Ending(FakeCall):
        def expire(self) -> None:
            super().expire()
            deadlines.discard(second)

    first = Ending(clock, deadlines, 0.05)
    clock.advance(1.0)
    assert first.expired_at is not None
    assert second.expired_at is None


def test_close_removes_all_calls_and_timers(clock: FakeClock, deadlines: TimerWheel) -> None:
    calls = [FakeCall(clock, deadlines, timeout_s) for timeout_s in (0.1, 5.0, 500.0)]
    deadlines.close()
    assert (len(deadlines), clock.pending_timers) == (0, 0)
    clock.advance(1000.0)
    assert [call.expired_at for call in calls] == [None] * 3


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["add", "discard", "advance", "suspend"]),
            st.floats(0.0, 3 * ROUND_S, allow_nan=False),
        ),
        max_size=16,
    )
)
@settings(derandomize=True, max_examples=examples(100), deadline=None)
def test_no_call_is_early_late_or_lost(steps: list[tuple[str, float]]) -> None:
    clock = FakeClock()
    deadlines = TimerWheel(clock)
    open_calls: list[FakeCall] = []
    for step, seconds in steps:
        if step == "add":
            open_calls.append(FakeCall(clock, deadlines, seconds))
        elif step == "discard" and open_calls:
            deadlines.discard(open_calls.pop(int(seconds) % len(open_calls)))
        elif step == "advance":
            clock.advance(seconds)
        elif step == "suspend":
            clock.suspend(seconds)
            clock.advance(2 * SLOT_S)
        for call in [call for call in open_calls if call.expired_at is not None]:
            assert call.deadline is not None
            assert call.expired_at >= call.deadline
            open_calls.remove(call)
        for call in open_calls:
            assert call.deadline is not None
            assert call.deadline > clock.time() - 3 * SLOT_S, "should have expired"
        assert len(deadlines) == len(open_calls)


@pytest.mark.parametrize(("passes", "seconds"), [("advance", 1.0), ("suspend", 2 * ROUND_S)])
def test_exception_in_one_call_does_not_stop_the_timer(
    clock: FakeClock, deadlines: TimerWheel, passes: str, seconds: float
) -> None:
    calls = [FakeCall(clock, deadlines, timeout_s) for timeout_s in (0.5, 0.5, 0.5, 0.7)]
    calls[0].expired_at = 0.0  # makes `expire` raise
    with pytest.raises(AssertionError, match="expired twice"):
        getattr(clock, passes)(seconds)
    clock.advance(1.0)
    assert all(call.expired_at is not None for call in calls)
