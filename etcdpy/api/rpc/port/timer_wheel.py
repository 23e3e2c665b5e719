"""A timer wheel that handles the deadlines of all RPCs with a single timer.

A separate timer would often cost more than the RPC itself. The wheel is a ring of time slots, each holding a
set of calls. A cursor advances with the clock and expires the calls in each slot that it passes. Nearly all
calls finish and are removed before their deadline. Deadlines more than one revolution ahead are kept in a
separate set, which is checked once per revolution. A call may expire up to one slot late, but never early.

The timer sleeps through empty slots, so a quiet member does not wake up for each slot.
"""

from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, TimerHandle


SLOT_S: Final = 0.01
SLOTS: Final = 1024
_MASK: Final = SLOTS - 1
# The timer is set this much after the end of a slot, because the event loop rounds to milliseconds.
_MARGIN_S: Final = 0.001


class Expiring(Protocol):
    """A call with a deadline."""

    deadline: float | None

    def expire(self) -> None:
        """End the call: its deadline has passed."""


class TimerWheel:
    """Calls grouped into time slots by deadline. The timer stops when the wheel is empty."""

    def __init__(self, clock: AbstractEventLoop) -> None:
        self._clock = clock
        self._slots: tuple[set[Expiring], ...] = tuple(set() for _ in range(SLOTS))
        self._later: set[Expiring] = set()
        """Calls whose deadline is more than one revolution of the wheel ahead."""
        self._position = 0
        """The earliest slot that has not expired yet. Only valid while the timer runs."""
        self._timer: TimerHandle | None = None
        self._timer_slot = 0
        """The slot at whose end the timer fires."""

    def __len__(self) -> int:
        return sum(map(len, self._slots)) + len(self._later)

    def add(self, call: Expiring) -> None:
        """Schedule a call to expire at its deadline."""
        if self._timer is None:
            # Start one slot back, because the clock may have moved on since the deadline was computed.
            self._position = int(self._clock.time() / SLOT_S) - 1
            self._set_timer(self._position | _MASK)
        slot = self._put(call)
        if slot < self._timer_slot:
            self._set_timer(slot)

    def _set_timer(self, slot: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_slot = slot
        delay_s = max((slot + 1) * SLOT_S - self._clock.time(), 0.0) + _MARGIN_S
        self._timer = self._clock.call_later(delay_s, self._advance)

    def _put(self, call: Expiring) -> int:
        """Store a call, and return the slot of its deadline."""
        deadline = call.deadline
        assert deadline is not None, "a call without a deadline"
        slot = int(deadline / SLOT_S)
        assert slot >= self._position, (slot, self._position)
        if slot - self._position < SLOTS:
            self._slots[slot & _MASK].add(call)
        else:
            self._later.add(call)
        return slot

    def discard(self, call: Expiring) -> None:
        """Remove a call that has ended before its deadline."""
        deadline = call.deadline
        assert deadline is not None, "a call without a deadline"
        self._slots[int(deadline / SLOT_S) & _MASK].discard(call)
        if self._later:
            self._later.discard(call)

    def _advance(self) -> None:
        """Advance the wheel to the current time and expire all calls that are due."""
        now = int(self._clock.time() / SLOT_S)
        if now - self._position > SLOTS:
            self._skip_to(now)
        try:
            while self._position < now:
                calls = self._slots[self._position & _MASK]
                while calls:
                    calls.pop().expire()
                self._position += 1
                if not self._position & _MASK:
                    self._start_round()
        finally:
            # An exception in one call must not stop the timer for the others.
            if self._timer is not None:
                self._set_timer(self._next_slot())

    def _next_slot(self) -> int:
        """Return the first slot of this revolution that has calls, or else its last slot."""
        slot = self._position
        last = self._position | _MASK
        while slot < last and not self._slots[slot & _MASK]:
            slot += 1
        return slot

    def _start_round(self) -> None:
        """Move calls due in the next revolution into the wheel. Stop the timer if no calls are left."""
        later, self._later = self._later, set()
        for call in later:
            self._put(call)
        if not len(self):
            self._timer = None

    def _skip_to(self, now: int) -> None:
        """Rebuild the wheel after the process was suspended for more than one revolution.

        Overdue calls go into the first slot, which expires next.
        """
        calls = self._later.union(*self._slots)
        self._later.clear()
        for slot in self._slots:
            slot.clear()
        self._position = now - 1
        for call in calls:
            assert call.deadline is not None, "a call without a deadline"
            if int(call.deadline / SLOT_S) < now:
                self._slots[self._position & _MASK].add(call)
            else:
                self._put(call)

    def close(self) -> None:
        """Remove all calls and stop the timer."""
        for calls in self._slots:
            calls.clear()
        self._later.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
