"""The scheduler of all long work of a member.

A member has one event loop, so a long step would stop heartbeats, renewals and health checks. Work that grows
with the data is therefore done in steps, each of which visits about `rows_max` rows. In one iteration of the
event loop, the scheduler runs the steps of one kind of work for `SLICE_S`. The kinds take turns. Everything
else, such as raft messages and renewals, runs in each iteration. Within a kind, users take turns, and so do
the connections of each user: a flood delays mostly its sender.

A request takes several iterations, for example to be read, forwarded and answered. So a full slice is
followed by some *free iterations*, in which the scheduler runs no slice. The request then waits for one slice
instead of one in each iteration. If nothing else is to be done, they take some microseconds.
"""

from __future__ import annotations

from collections import deque
from time import perf_counter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

SLICE_S: Final = 0.003
# The free iterations end after this number, or after this share of a slice's time, so that many requests
# cannot take the time of the long work.
FREE_ITERATIONS_MAX: Final = 6
FREE_SHARE: Final = 1 / 3
# Rows of the database, or items in memory, that one step visits. Tombstones count too. Writing so many keys
# takes five to ten milliseconds, reading them one.
ROWS_MAX: Final = 1024

# The kinds of the steps that belong to one call of a client. The later steps of a large range are a kind of
# their own, so that a small range does not wait for one step of each large one.
CALLS: Final = "calls"
LONG_CALLS: Final = "long_calls"


class Lane:
    """One connection in the scheduler. Its steps of one kind run in the order of their arrival.

    Attributes:
        user: lanes with the same user share one turn. Empty if unknown.
    """

    def __init__(self) -> None:
        self.user = ""
        self.waiting_steps = 0


class Work:
    """One kind of work, with its waiting steps.

    Attributes:
        name: its label in metrics and log lines.
        size: the number of waiting steps.
        backlog: returns how many items wait, such as calls, entries or watchers.
        busy_s: the time that its steps have taken so far.
    """

    def __init__(self, name: str, backlog: Callable[[], int] | None = None) -> None:
        self.name = name
        self.size = 0
        self.backlog: Callable[[], int] = backlog or (lambda: self.size)
        self.busy_s = 0.0
        self._own_lane = Lane()
        # The lanes with steps, by their user or else by themselves, and the order of these keys' turns.
        self._lanes: dict[object, deque[Lane]] = {}
        self._turns: deque[object] = deque()
        self._steps: dict[Lane, deque[Callable[[], None]]] = {}

    def add(self, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Queue a step. Those without a lane share one."""
        lane = self._own_lane if lane is None else lane
        if lane not in self._steps:
            self._steps[lane] = deque()
            key: object = lane.user or lane
            if key not in self._lanes:
                self._lanes[key] = deque()
                self._turns.append(key)
            self._lanes[key].append(lane)
        self._steps[lane].append(step)
        lane.waiting_steps += 1
        self.size += 1

    def take(self) -> Callable[[], None]:
        """Remove and return the step whose turn it is."""
        key = self._turns.popleft()
        lanes = self._lanes[key]
        lane = lanes.popleft()
        steps = self._steps[lane]
        step = steps.popleft()
        lane.waiting_steps -= 1
        self.size -= 1
        if steps:
            lanes.append(lane)
        else:
            del self._steps[lane]
        if lanes:
            self._turns.append(key)
        else:
            del self._lanes[key]
        return step


class Scheduler:
    """Gives the kinds of long work their turns.

    Args:
        call_soon: schedules a callback in the next iteration of the event loop.
        clock: monotonic time in seconds.

    Attributes:
        kinds: all kinds of work.
        guard: runs the step of a job. A member sets it, so that an exception in a job ends the member. An
            exception in the step of a call ends only that call.
    """

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], object],
        clock: Callable[[], float] = perf_counter,
        *,
        rows_max: int = ROWS_MAX,
        slice_s: float = SLICE_S,
    ) -> None:
        self._call_soon = call_soon
        self._clock = clock
        self._slice_s = slice_s
        self.rows_max = rows_max
        self.guard: Callable[[Callable[[], None]], None] = _call
        self._calls = Work(CALLS)
        self._long_calls = Work(LONG_CALLS)
        self.kinds = [self._calls, self._long_calls]
        self._turns: deque[Work] = deque()
        self._is_scheduled = False
        self._spent_s = 0.0  # by `run` since the last slice
        self._free_iterations = 0
        self._free_until = 0.0
        self._longest_name = ""
        self._longest_s = 0.0

    def job(self, name: str, step: Callable[[], bool], backlog: Callable[[], int]) -> Job:
        """Add a kind of work that one job does. `step` returns whether it could continue at once."""
        work = Work(name, backlog)
        self.kinds.append(work)
        return Job(self, work, step)

    def add(self, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Run the step of a call in a later iteration. With a lane, it counts as a step of a long call."""
        self.enqueue(self._calls if lane is None else self._long_calls, step, lane)

    def run(self, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Run the step of a call now, or later if other calls are waiting or have used up their time."""
        calls = self._calls
        if calls.size or self._spent_s > self._slice_s:
            self.enqueue(calls, step, lane)
            return
        began = self._clock()
        try:
            step()
        finally:
            took_s = self._clock() - began
            calls.busy_s += took_s
            self._spent_s += took_s
            if self._spent_s > self._slice_s:
                self.note(CALLS, took_s)
                self._schedule()

    def enqueue(self, work: Work, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Run a step in a later iteration, when its kind has its turn."""
        if not work.size and work not in self._turns:
            self._turns.append(work)
        work.add(step, lane)
        self._schedule()

    def note(self, name: str, took_s: float) -> None:
        """Record a piece of work for `take_longest`. Also for work that runs outside of the scheduler."""
        if took_s > self._longest_s:
            self._longest_name, self._longest_s = name, took_s

    def take_longest(self) -> tuple[str, float]:
        """Return name and duration of the longest piece of work since the last call."""
        longest = self._longest_name, self._longest_s
        self._longest_name, self._longest_s = "", 0.0
        return longest

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._call_soon(self._run_slice)

    def _run_slice(self) -> None:
        self._is_scheduled = False
        self._spent_s = 0.0
        if not self._turns:
            return
        work, began = self._turns[0], self._clock()
        if self._free_iterations and began < self._free_until:
            self._free_iterations -= 1
            self._schedule()
            return
        try:
            while work.size:
                work.take()()
                if self._clock() - began >= self._slice_s:
                    break
        finally:
            took_s = self._clock() - began
            work.busy_s += took_s
            self.note(work.name, took_s)
            self._free_iterations = FREE_ITERATIONS_MAX if took_s >= self._slice_s else 0
            self._free_until = began + took_s + FREE_SHARE * self._slice_s
            self._turns.popleft()
            if work.size:
                self._turns.append(work)
            if self._turns:
                self._schedule()


class Job:
    """Long work of the member itself. After `wake` its steps run until one returns False."""

    def __init__(self, scheduler: Scheduler, work: Work, step: Callable[[], bool]) -> None:
        self._scheduler = scheduler
        self._work = work
        self._step = step

    def wake(self) -> None:
        """Schedule the next step, unless it is scheduled already."""
        if not self._work.size:
            self._scheduler.enqueue(self._work, self._run_guarded)

    def _run_guarded(self) -> None:
        self._scheduler.guard(self._run)

    def _run(self) -> None:
        if self._step():
            self.wake()


def _call(step: Callable[[], None]) -> None:
    step()
