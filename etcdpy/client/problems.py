"""Lists what is wrong in the parts that a client runs in the background, and logs each problem once.

A part gets a `Reporter` from its caller, which all copies of a client share:

    reporter = client._caller.problems.reporter(f"the registration of {key!r}")
    reporter.report(f"it is lost: {error}")   # after each failed attempt; only the first one is logged
    reporter.resolve()                        # after each success; logged only if the problem was
    reporter.close()                          # the part is closed; later reports are ignored

A reporter has one problem at a time, so a part that can fail in two independent ways has two reporters.
The methods never wait, and can be called from any thread. Their texts must contain no secrets.
"""

import logging
import time
from dataclasses import dataclass
from typing import Final

from etcdpy.client.transport import forks

# An election or a switch to another member is over by then.
BLIP_S: Final = 3.0

_log: Final = logging.getLogger("etcdpy.client")


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that does not work now. `dataclasses.asdict` turns it into data for JSON.

    Attributes:
        what: the part of the client, such as a view.
        why: the latest cause.
        since: when it stopped working, as `time.time()`.
    """

    what: str
    why: str
    since: float


class Problems:
    """The problems of one client and its copies."""

    def __init__(self) -> None:
        self._lock = forks.new_lock()
        self._open: dict[Reporter, Problem] = {}
        self._is_closed = False
        forks.register(self)

    def reporter(self, what: str, *, survives_fork: bool = False) -> Reporter:
        """Return a reporter for one part. Set `survives_fork` if the part goes on in a forked child."""
        return Reporter(self, what, survives_fork)

    def current(self) -> list[Problem]:
        """Return the problems that have outlasted their grace, oldest first."""
        forks.reset_if_forked()
        with self._lock:
            found = list(self._open.items())
        return [problem for reporter, problem in found if reporter._announce()]

    def close(self) -> None:
        """Drop all problems, and ignore later reports."""
        with self._lock:
            self._is_closed = True
            self._open.clear()

    def after_fork(self) -> None:
        """Drop the problems of the parts that stay in the parent."""
        self._open = {part: problem for part, problem in self._open.items() if part._survives_fork}


class Reporter:
    """Reports the problem of one part, and its end."""

    def __init__(self, problems: Problems, what: str, survives_fork: bool) -> None:
        self._problems = problems
        self._what = what
        self._survives_fork = survives_fork
        self._is_closed = False
        self._is_logged = False
        self._due_at = 0.0

    def report(self, why: str, *, grace_s: float = 0.0, trace: BaseException | None = None) -> None:
        """Record that the part does not work. A repeated report only updates the cause.

        Args:
            grace_s: stay silent if the problem is resolved within this time, usually `BLIP_S`. No timer runs:
                the first report or listing after that time logs the problem.
            trace: an exception whose traceback goes into the log.
        """
        problems = self._problems
        due_at = time.monotonic() + grace_s
        with problems._lock:
            if self._is_closed or problems._is_closed:
                return
            known = problems._open.get(self)
            problems._open[self] = Problem(self._what, why, known.since if known else time.time())
            self._due_at = min(self._due_at, due_at) if known else due_at
            self._is_logged &= known is not None
        self._announce(trace)

    def resolve(self) -> None:
        """Record that the part works. This is cheap if it had no problem."""
        if self not in self._problems._open:
            return
        with self._problems._lock:
            problem = self._problems._open.pop(self, None)
            is_logged = self._is_logged
        if problem is not None and is_logged:
            _log.warning("%s: works again after %.0f s", self._what, time.time() - problem.since)

    def close(self) -> None:
        """Drop the problem without a log line, and ignore later reports."""
        with self._problems._lock:
            self._is_closed = True
            self._problems._open.pop(self, None)

    def _announce(self, trace: BaseException | None = None) -> bool:
        """Return whether there is a problem whose grace is over, and log it the first time."""
        with self._problems._lock:
            problem = self._problems._open.get(self)
            if problem is None or time.monotonic() < self._due_at:
                return False
            is_new, self._is_logged = not self._is_logged, True
        if is_new:
            _log.warning("%s: %s", problem.what, problem.why, exc_info=trace)
        return True
