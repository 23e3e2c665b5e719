"""Periodic actions that share one timer, and that can run early when the process is awake anyway."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final, Protocol

# An action may run early by this fraction of its interval, and at most by `EARLY_S_MAX`. For an action of
# once a second, that is more than the default heartbeat interval, so a tick always falls into this time.
EARLY_SHARE: Final = 1 / 6
EARLY_S_MAX: Final = 0.125


class Cancellable(Protocol):
    """A callback that an event loop has scheduled."""

    def cancel(self) -> None: ...


class Loop(Protocol):
    """The part of an event loop that periodic actions need."""

    def time(self) -> float: ...

    def call_soon(self, callback: Callable[[], object], /) -> Cancellable: ...

    def call_later(self, delay_s: float, callback: Callable[[], object], /) -> Cancellable: ...


@dataclass(slots=True)
class Periodic:
    """One action.

    Attributes:
        due_at: the latest time for its next run. During a run, this is already the time of the following one.
    """

    action: Callable[[], None]
    interval_s: float
    early_s: float
    due_at: float


class PeriodicActions:
    """Runs actions at fixed intervals. An early run does not shift the later ones.

    Attributes:
        ready_at: the time from which `run_early` has an action to run.
    """

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._actions: list[Periodic] = []
        self._timer: Cancellable | None = None
        self.ready_at = inf

    def every(self, interval_s: float, action: Callable[[], None]) -> Periodic:
        """Call `action` every `interval_s` seconds, until `stop`."""
        early_s = min(EARLY_SHARE * interval_s, EARLY_S_MAX)
        periodic = Periodic(action, interval_s, early_s, self._loop.time() + interval_s)
        self._actions.append(periodic)
        self._set_timer()
        return periodic

    def run_early(self) -> None:
        """Run the actions that are nearly due in the event loop's next iteration, instead of by the timer."""
        self._cancel_timer()
        self._timer = self._loop.call_soon(self._run)

    def stop(self) -> None:
        """Remove all actions."""
        self._actions = []
        self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self.ready_at = inf

    def _set_timer(self) -> None:
        self._cancel_timer()
        if self._actions:
            self.ready_at = min([action.due_at - action.early_s for action in self._actions])
            due_at = min([action.due_at for action in self._actions])
            self._timer = self._loop.call_later(due_at - self._loop.time(), self._run)

    def _run(self) -> None:
        self._timer = None
        now = self._loop.time()
        try:
            for action in self._actions:
                if now >= action.due_at - action.early_s:
                    # Runs that were missed during a pause are not made up for.
                    is_late = now > action.due_at + action.early_s
                    action.due_at = (now if is_late else action.due_at) + action.interval_s
                    action.action()
        finally:  # an exception in one action must not stop the timer
            self._set_timer()
