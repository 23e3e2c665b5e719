"""Checks whether the history of calls on a key is linearizable.

This is the Wing and Gong search, with Lowe's cache of visited states: order the calls in a way that is
consistent with real time, and check whether a register would have returned the same results. Keys are
independent, so each key is searched separately.

Every written value is unique, which keeps the search short. A call with an unknown outcome has no end time:
it can take effect at any time, or never. If no client saw its value, the call can be dropped, because any
read between it and the next write would have seen the value. If a client saw the value, the call took effect
before the first response that contains it.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

STEPS_MAX: Final = 1_000_000


class Kind(IntEnum):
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
    kind: Kind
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
            case Kind.READ:
                return self.seen == state, state
            case Kind.PUT:
                return fits, self.value
            case Kind.DELETE:
                return fits, None
            case Kind.SWAP:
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
    """Return whether the calls on one key are linearizable, or None if the search takes too many steps."""
    calls, ends = _bounded(calls)
    required = sum(end != inf for end in ends)
    # Deletes with an unknown result are interchangeable, so it is enough to try them in one order.
    optional = [number for number, end in enumerate(ends) if end == inf]
    order = _Order([call.start for call in calls], ends)
    state: bytes | None = None
    mask = options = 0
    taken: list[tuple[int, bytes | None]] = []
    tried: set[tuple[int, bytes | None]] = set()
    position = order.first
    for _ in range(steps_max):
        if len(taken) - options == required:
            return True
        number = order.call_at(position)
        if number >= 0:
            is_option = ends[number] == inf
            fits, after = calls[number].result(state)
            if is_option and (number != optional[options] or state is None):
                fits = False
            if fits and (mask | 1 << number, after) not in tried:
                mask |= 1 << number
                tried.add((mask, after))
                taken.append((number, state))
                options += is_option
                state = after
                order.remove(number)
                position = order.first
            else:
                position = order.next(position)
        elif taken:
            # Reached the end of a call that is not linearized yet, so backtrack and try another order.
            number, state = taken.pop()
            mask &= ~(1 << number)
            options -= ends[number] == inf
            order.restore(number)
            position = order.next(order.start_position(number))
        else:
            return False
    return None


def _bounded(calls: list[Call]) -> tuple[list[Call], list[float]]:
    """Return the relevant calls, and the time by which each must have taken effect."""
    first_seen: dict[bytes, float] = {}
    for call in calls:
        if call.is_known and call.seen is not None:
            first_seen[call.seen] = min(call.end, first_seen.get(call.seen, inf))
    kept, ends = [], []
    for call in sorted(calls, key=lambda one: one.start):
        end = call.end
        if not call.is_known:
            if call.kind is Kind.READ:
                continue
            if call.kind is not Kind.DELETE:
                if call.value not in first_seen:
                    continue
                end = first_seen[call.value]
        kept.append(call)
        ends.append(end)
    return kept, ends


class _Order:
    """The start and end events of calls, as a linked list in time order. Removals can be undone."""

    def __init__(self, starts: list[int], ends: list[float]) -> None:
        events = [(float(start), 1, call) for call, start in enumerate(starts)]
        events += [(end, 0, call) for call, end in enumerate(ends) if end != inf]
        # If a value was seen before its write began, the write's end sorts before its start, and the search
        # correctly finds no valid order.
        events.sort()
        count = len(events)
        self._calls: list[int] = [call if is_start else -1 for _, is_start, call in events] + [-1]
        self._start: list[int] = [0] * len(starts)
        self._end: list[int | None] = [None] * len(starts)
        for position, (_, is_start, call) in enumerate(events):
            if is_start:
                self._start[call] = position
            else:
                self._end[call] = position
        self._next: list[int] = [*range(1, count + 1), count]
        self._previous = list(range(-1, count))
        self.first = 0

    def call_at(self, position: int) -> int:
        """Return the call that starts at `position`, or -1 if the event there is the end of a call."""
        return self._calls[position]

    def next(self, position: int) -> int:
        return self._next[position]

    def start_position(self, call: int) -> int:
        return self._start[call]

    def remove(self, call: int) -> None:
        """Unlink the start and end events of a call."""
        self._unlink(self._start[call])
        end = self._end[call]
        if end is not None:
            self._unlink(end)

    def restore(self, call: int) -> None:
        """Undo the last `remove`."""
        end = self._end[call]
        if end is not None:
            self._link(end)
        self._link(self._start[call])

    def _unlink(self, position: int) -> None:
        before, after = self._previous[position], self._next[position]
        if before < 0:
            self.first = after
        else:
            self._next[before] = after
        self._previous[after] = before

    def _link(self, position: int) -> None:
        before, after = self._previous[position], self._next[position]
        if before < 0:
            self.first = position
        else:
            self._next[before] = position
        self._previous[after] = position
