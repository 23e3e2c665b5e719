"""Checks whether the history of calls on a key is linearizable.

This is the Wing and Gong search, with Lowe's cache of visited states: order the calls in a way that is
consistent with real time, and check whether a register would have returned the same results. Keys are
independent, so each key is searched separately.

The history must have two properties: every written value is unique, and a swap expects only a value that some
response contains. The search relies on them to skip orders without changing its verdict.

A call with an unknown outcome has no end time: it can take effect at any time, or never. If no client saw its
value, the call can be dropped, because any read between it and the next write would have seen the value. If a
client saw the value, the call took effect immediately before one of the calls that saw it.
"""

from dataclasses import dataclass
from enum import IntEnum
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

STEPS_MAX: Final = 1_000_000


class Effect(IntEnum):
    """The effect of a call on its key."""

    READ = 0
    PUT = 1
    DELETE = 2
    SWAP = 3
    """Write `value` if the key holds `expected`; return the old value in any case."""


@dataclass(slots=True)
class Call:
    """One client request. `seen` is the previous value of the key, according to the response."""

    client: int
    key: bytes
    kind: Effect
    value: bytes | None = None
    expected: bytes | None = None
    start: int = 0
    end: float = inf
    seen: bytes | None = None

    @property
    def is_known(self) -> bool:
        """Whether the response arrived."""
        return self.end != inf

    def result(self, state: bytes | None) -> tuple[bool, bytes | None]:
        """Apply the call to the value `state`. Return whether the response matches, and the new value."""
        fits = not self.is_known or self.seen == state
        match self.kind:
            case Effect.READ:
                return self.seen == state, state
            case Effect.PUT:
                return fits, self.value
            case Effect.DELETE:
                return fits, None
            case Effect.SWAP:
                return fits, self.value if state == self.expected else state


def check_history(calls: Iterable[Call]) -> tuple[bytes | None, int]:
    """Return the first non-linearizable key (or None) and the number of keys that remain undecided."""
    by_key: dict[bytes, list[Call]] = {}
    for call in calls:
        by_key.setdefault(call.key, []).append(call)
    undecided = 0
    for key in sorted(by_key):
        verdict = is_linearizable(by_key[key])
        if verdict is None:
            undecided += 1
        elif not verdict:
            return key, undecided
    return None, undecided


def is_linearizable(calls: list[Call], steps_max: int = STEPS_MAX) -> bool | None:
    """Return whether the calls on one key are linearizable, or None if the search takes too many steps.

    A step examines one call as the next in the order.
    """
    return _Search(calls).run(steps_max)


class _Window(NamedTuple):
    """A call that must take effect, and the times between which it does."""

    start: float
    end: float
    call: Call


class _State(NamedTuple):
    """The result of a partial order.

    Attributes:
        pending: a bit for each window whose call is not in the order yet.
        value: the value of the key.
        deletes: the number of deletes with an unknown outcome in the order.
    """

    pending: int
    value: bytes | None
    deletes: int


def _windows(calls: list[Call]) -> list[_Window]:
    """Return the windows of the calls that must take effect, sorted by their start."""
    known = [call for call in calls if call.is_known]
    observers: dict[bytes | None, list[Call]] = {}
    for call in known:
        observers.setdefault(call.seen, []).append(call)
    windows = [_Window(call.start, call.end, call) for call in known]
    for call in calls:
        if not call.is_known and call.kind in (Effect.PUT, Effect.SWAP) and call.value in observers:
            # With their own start times, all writes in a long backlog would be concurrent.
            start = max(call.start, min(observer.start for observer in observers[call.value]))
            windows.append(_Window(start, min(observer.end for observer in observers[call.value]), call))
    return sorted(windows, key=lambda window: window.start)


class _Search:
    """A depth-first search for a valid order of the calls on one key."""

    def __init__(self, calls: list[Call]) -> None:
        self.steps = 0
        self._windows = _windows(calls)
        # Deletes with an unknown outcome are interchangeable, so it is enough to use the earliest first.
        self._delete_starts = sorted(
            call.start for call in calls if call.kind is Effect.DELETE and not call.is_known
        )
        self._observer_bits: dict[bytes, int] = {}
        for number, (_, _, call) in enumerate(self._windows):
            if call.is_known and call.seen is not None:
                self._observer_bits[call.seen] = self._observer_bits.get(call.seen, 0) | 1 << number

    def run(self, steps_max: int) -> bool | None:
        """Return whether a valid order exists, or None after more than `steps_max` steps."""
        if any(window.end <= window.start for window in self._windows):
            return False  # a value was seen before its write began
        stack = [_State((1 << len(self._windows)) - 1, None, 0)]
        # A state that has failed also fails with fewer deletes left.
        fewest_deletes: dict[tuple[int, bytes | None], int] = {}
        while stack:
            state = stack.pop()
            pending, value, deletes = state
            if not pending:
                return True
            if deletes < fewest_deletes.get((pending, value), inf):
                fewest_deletes[pending, value] = deletes
                stack += reversed(self._successors(state))
                if self.steps > steps_max:
                    return None
        return False

    def _successors(self, state: _State) -> list[_State]:
        """Return the states that one more call can lead to, in the order in which to try them."""
        pending, value, deletes = state
        # An overwritten value never returns, so all calls that saw it must come first.
        observers = 0 if value is None else pending & self._observer_bits.get(value, 0)
        successors = []
        ready, deadline = self._ready(pending)
        self.steps += len(ready) + 1
        for bit, call in ready:
            fits, after = call.result(value)
            if not fits:
                continue
            if call.is_known and after == value:
                # The call changes nothing, so any valid order stays valid if the call is moved here.
                return [_State(pending ^ bit, value, deletes)]
            # An unknown swap has a window because its value was seen, so it cannot have failed.
            if after != value and not observers & ~bit:
                successors.append(_State(pending ^ bit, after, deletes))
        has_delete = deletes < len(self._delete_starts) and self._delete_starts[deletes] < deadline
        if has_delete and value is not None and not observers:
            successors.append(_State(pending, None, deletes + 1))  # last, because a later call may need it
        return successors

    def _ready(self, pending: int) -> tuple[list[tuple[int, Call]], float]:
        """Return the bit and call of each pending window that starts before the first end, and that end."""
        ready = []
        deadline = inf
        while pending:
            bit = pending & -pending
            start, end, call = self._windows[bit.bit_length() - 1]
            if start >= deadline:
                break
            ready.append((bit, call))
            deadline = min(deadline, end)
            pending ^= bit
        return ready, deadline
