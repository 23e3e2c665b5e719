"""Size classes of reads. Each has its own queues, so a read does not wait behind larger or smaller ones.

A class covers a factor of two. The classes take turns for admission (`rpc.grpc.backpressure`) and for CPU
time (`ReadSteps`). A turn alone is not enough on a slow link, where running reads free no capacity for many
seconds. So each class also has a few `SpareSlots` that other classes cannot use.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.server.interfaces.scheduler import LONG_CALLS, Lane, Work

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.server.interfaces.scheduler import Scheduler

# The first class has reads of up to 64 KiB, and the last one those above 64 MiB.
FIRST_CLASS_BITS: Final = 16
LAST_CLASS: Final = 11
SLOTS_MAX: Final = 8


def class_of(size: int) -> int:
    """Return the size class of a read of `size` bytes."""
    return min((max(size - 1, 0) >> FIRST_CLASS_BITS).bit_length(), LAST_CLASS)


class SpareSlots:
    """The reads that were admitted beyond a limit. Each keeps its slot until its response has been sent."""

    def __init__(self) -> None:
        self._calls: dict[int, list[Call]] = {}

    def has_free(self, size_class: int, class_bytes: int) -> bool:
        """Return whether a class has a free slot. It has as many as fit into `class_bytes`, or one."""
        calls = self._calls.get(size_class)
        if not calls:
            return True
        calls[:] = [call for call in calls if _is_unfinished(call)]
        return len(calls) < min(max(class_bytes >> (FIRST_CLASS_BITS + size_class), 1), SLOTS_MAX)

    def take(self, size_class: int, call: Call) -> None:
        """Give a slot to a call."""
        self._calls.setdefault(size_class, []).append(call)

    def release(self, call: Call) -> None:
        """Free the slot of a call that has not finished, if it has one."""
        for calls in self._calls.values():
            if call in calls:
                calls.remove(call)

    def drop_finished(self) -> None:
        """Free the slots of finished calls, which would otherwise keep their connections in memory."""
        for calls in self._calls.values():
            calls[:] = [call for call in calls if _is_unfinished(call)]


def _is_unfinished(call: Call) -> bool:
    return not call.closed or call.pending_bytes > 0


class ReadSteps:
    """Queues the steps of running reads in the scheduler, where each size class takes one turn.

    Within a class, users and their connections take turns, as in the scheduler itself.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._classes = [_ClassSteps() for _ in range(LAST_CLASS + 1)]

    def add(self, step: Callable[[], None], lane: Lane, size: int) -> None:
        """Run a step of a read of `size` bytes in a later iteration of the event loop."""
        steps = self._classes[class_of(size)]
        steps.work.add(step, lane)
        self._scheduler.add(steps.run_next, steps.lane)


class _ClassSteps:
    """The queued steps of one size class, and the lane that represents them in the scheduler."""

    def __init__(self) -> None:
        self.work = Work(LONG_CALLS)
        self.lane = Lane()

    def run_next(self) -> None:
        self.work.take()()
