"""Lists what is wrong in the parts that a client runs in the background, and logs each problem once.

A part calls `client._caller.problems.reporter(what)`, and then `report` after each failure, `resolve` after
each success, and `close` at its end. These never wait, and any thread can call them. A reporter has one
problem at a time. Its texts must contain no secrets.
"""

import logging
import time
from dataclasses import dataclass
from typing import Final
lazy from threading import RLock

# An election or a switch to another member is over by then.
BLIP_S: Final = 3.0

_log: Final = logging.getLogger("etcdpy.client")


@dataclass(frozen=True, slots=True)
class Problem:
    """A part that does not work, the latest cause, and the Unix time of its first failure."""

    what: str
    why: str
    since: float


class Problems:
    """The problems of one client and its copies."""

    def __init__(self, lock: RLock) -> None:
        self._lock = lock
        self._open: dict[Reporter, Problem] = {}
        self.is_closed = False

    def reporter(self, what: str, *, survives_fork: bool = False) -> Reporter:
        """Return a reporter for one part. Set `survives_fork` if the part goes on in a forked child."""
        return Reporter(self, what, survives_fork)

    def current(self) -> list[Problem]:
        """Return the problems that have outlasted their grace, oldest first."""
        return [problem for reporter, problem in self._open.copy().items() if reporter._announce()]

    def after_fork(self) -> None:
        """Drop the problems of the parts that stay in the parent."""
        self._open = {part: problem for part, problem in self._open.items() if part._survives_fork}


@dataclass(eq=False)
class Reporter:
    """Reports the problem of one part, and its end."""

    _problems: Problems
    _what: str
    _survives_fork: bool
    _is_closed: bool = False
    _is_logged: bool = False
    _due_at: float = 0.0

    def report(self, why: str, *, grace_s: float = 0.0, trace: BaseException | None = None) -> None:
        """Record a failure, and log the first one, with the traceback of `trace`.

        A problem stays silent for `grace_s`. No timer runs, so the next report or listing then logs it.
        """
        due_at = time.monotonic() + grace_s
        with self._problems._lock:
            if self._is_closed:
                return
            known = self._problems._open.get(self)
            since = known.since if known else time.time_ns() / 1e9
            self._problems._open[self] = Problem(self._what, why, since)
            self._due_at = min(self._due_at, due_at) if known else due_at
            self._is_logged &= known is not None  # a new problem is logged again
        self._announce(trace)

    def resolve(self) -> None:
        """Record that the part works. This is cheap if it had no problem."""
        if self in self._problems._open:
            self.drop("works again")

    def drop(self, outcome: str = "no longer in use") -> None:
        """End the problem. If it was logged, log the outcome, because an alert may wait for that line."""
        with self._problems._lock:
            was_logged = self._problems._open.pop(self, None) is not None and self._is_logged
        if was_logged and not self._problems.is_closed:
            _log.warning("%s: %s", self._what, outcome)

    def close(self) -> None:
        """Drop the problem, and ignore later reports."""
        self._is_closed = True
        self.drop()

    def _announce(self, trace: BaseException | None = None) -> bool:
        """Return whether there is a problem whose grace is over, and log it the first time."""
        with self._problems._lock:
            problem = self._problems._open.get(self)
            if problem is None or self._problems.is_closed or time.monotonic() < self._due_at:
                return False
            was_logged, self._is_logged = self._is_logged, True
        if not was_logged:
            _log.warning("%s: %s", problem.what, problem.why, exc_info=trace)
        return True
