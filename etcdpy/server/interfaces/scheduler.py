"""The cooperative scheduler for a member's long-running work.

A member has one event loop, so a long step would stall heartbeats, renewals and health checks. Work that
grows with the data is therefore split into steps of about `rows_max` rows. In one event loop iteration, the
scheduler runs the steps of one kind of work for a time slice of `SLICE_S`. The kinds are served round-robin,
but an *urgent* job gets every second slice until it is done. Everything else, such as Raft messages and
renewals, runs in every iteration. Within a kind, users are served round-robin, as are each user's
connections, so a user who floods the member mostly delays their own work.

A request needs several iterations, for example to be read, forwarded and answered. A full slice is therefore
followed by a few *free iterations* without a slice, so that the request waits for only one slice instead of
one per iteration. On an otherwise idle loop, the free iterations take a few microseconds.

All long-running work in a member follows the same pattern:

- A task registers a `Job`, and calls `wake` when it has work. The job's step function does one step and
  returns whether more is ready. To wait for a flush, a timer or a proposal, it returns False, and the
  callback calls `wake`. Work for a single RPC queues its steps with `Scheduler.run` and `Scheduler.add`.
- Work with several phases is a generator (`server.apply.steps.Steps`) that the step function advances. It
  yields the number of rows that it has visited, or a named signal. It never yields a magic number.
- A received snapshot may replace the state between two steps, so each step must look up the state again.
"""

from collections import deque
from time import perf_counter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

SLICE_S: Final = 0.003
# Free iterations run no long work, so a flood of requests could starve it. They therefore end after this many
# iterations or this fraction of a slice, whichever comes first.
FREE_ITERATIONS_MAX: Final = 6
FREE_SHARE: Final = 1 / 3
# Database rows (including tombstones) or in-memory items per step. Writing this many keys takes 5 to 10 ms,
# and reading them takes 1 ms.
ROWS_MAX: Final = 1024

# The work kinds for client RPCs. The later steps of a large range have their own kind, so that a small range
# does not have to wait while every large range takes a step.
CALLS: Final = "calls"
LONG_CALLS: Final = "long_calls"
_ALL_KINDS: Final = 1 << 20


class Lane:
    """A connection's queue in the scheduler. Its steps of each kind run in arrival order.

    Attributes:
        user: lanes with the same user share one turn. Empty if the user is unknown.
    """

    def __init__(self) -> None:
        self.user = ""
        self.waiting_steps = 0


class Work:
    """One kind of work and its queued steps.

    Attributes:
        name: its label in metrics and log lines.
        size: the number of queued steps.
        backlog: returns the number of waiting items, such as RPCs, entries or watchers.
        busy_s: the total time spent in its steps.
        yields_to: the maximum number of other kinds that run before its next slice.
    """

    def __init__(self, name: str, backlog: Callable[[], int] | None = None) -> None:
        self.name = name
        self.size = 0
        self.backlog: Callable[[], int] = backlog or (lambda: self.size)
        self.busy_s = 0.0
        self.yields_to = _ALL_KINDS
        self._own_lane = Lane()
        # The lanes that have queued steps, keyed by user (or by the lane itself if it has no user), and the
        # round-robin order of those keys.
        self._lanes: dict[object, deque[Lane]] = {}
        self._turns: deque[object] = deque()
        self._steps: dict[Lane, deque[Callable[[], None]]] = {}

    def add(self, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Queue a step. Steps without a lane share a default lane."""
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
        """Remove and return the next step in round-robin order."""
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
    """Runs the kinds of long-running work round-robin, one time slice each.

    Args:
        call_soon: schedules a callback in the next iteration of the event loop.
        clock: monotonic time in seconds.

    Attributes:
        kinds: all kinds of work.
        guard: wraps each step of a job. The member sets it so that an exception in a job stops the member. An
            exception in an RPC's step goes to the event loop's handler.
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
        """The kinds that have queued steps, each once. The first one has the running or the next slice."""
        self._is_scheduled = False
        # The time spent in `run` since the last slice. Steps that run at once must not block the event loop
        # for longer than a slice either.
        self._spent_s = 0.0
        self._free_iterations = 0
        self._free_until = 0.0
        self._longest_name = ""
        self._longest_s = 0.0

    def job(
        self, name: str, step: Callable[[], bool], backlog: Callable[[], int], *, is_urgent: bool = False
    ) -> Job:
        """Register a job as a new kind of work. `step` returns whether it has more work ready.

        Only one job may be urgent, because two would take all slices between them.
        """
        work = Work(name, backlog)
        if is_urgent:
            work.yields_to = 1
        self.kinds.append(work)
        return Job(self, work, step)

    def add(self, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Run an RPC's step in a later iteration. If `lane` is given, the step is queued as a long call."""
        self.enqueue(self._calls if lane is None else self._long_calls, step, lane)

    def run(self, step: Callable[[], None], lane: Lane | None = None) -> None:
        """Run an RPC's step now, or queue it if other RPCs are waiting or the time slice is used up."""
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
        """Queue a step to run in a later iteration, during its kind's time slice."""
        if not work.size and work not in self._turns:
            self._turns.insert(work.yields_to, work)
        work.add(step, lane)
        self._schedule()

    def note(self, name: str, took_s: float) -> None:
        """Record a duration for `take_longest`. The work may also have run outside the scheduler."""
        if took_s > self._longest_s:
            self._longest_name = name
            self._longest_s = took_s

    def take_longest(self) -> tuple[str, float]:
        """Return and reset the name and duration of the longest piece of work since the last call."""
        longest = self._longest_name, self._longest_s
        self._longest_name = ""
        self._longest_s = 0.0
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
        work = self._turns[0]
        began = self._clock()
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
                self._turns.insert(work.yields_to, work)
            if self._turns:
                self._schedule()


class Job:
    """A long-running internal task. After `wake`, it runs step by step until a step returns False."""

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
