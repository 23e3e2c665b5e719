"""Reads the whole database slowly, to find damage before a client needs the data."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.errors import FINDINGS_MAX, Finding
from etcdpy.state.mvcc.scrub import CrossCheck, check_small_buckets
from etcdpy.storage.backend import BackendCorrupt
from etcdpy.storage.backend.errors import READ_ERRORS
from etcdpy.storage.backend.fetching import Queue
from etcdpy.storage.backend.lookups import fetch_small_buckets

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.base.platform import Platform
    from etcdpy.server.core.member import Member
    from etcdpy.state.mvcc.scrub import Steps
    from etcdpy.storage.backend import Backend
    from etcdpy.storage.backend.fetching import Lookups

# The delay of a pass after a start, or after the database was replaced.
START_DELAY_S: Final = 1.0
# A step of this many rows takes less than a millisecond, so that it hardly delays requests.
STEP_ROWS: Final = 64
# The length of the pause after a step, as a multiple of the step. 49 would be 2 % of a core, but the wakeups
# take some time too.
PAUSE_FACTOR: Final = 64
# A step that takes longer has waited for the disk, or the process was suspended.
STEP_S_MAX: Final = 0.1
# While checksums are being added, the pass waits if this many changes are unflushed.
OPERATIONS_MAX: Final = 10_000
RETRY_S: Final = 0.1


class Scrubber:
    """Runs a pass after each start, and then one every `--scrub-period`.

    Attributes:
        ended_at: when the last pass ended, in Unix seconds, or 0 if none has.
        found: the number of findings of that pass.
    """

    def __init__(self, member: Member, platform: Platform) -> None:
        self._member = member
        self._platform = platform
        self.ended_at = 0
        self.found = 0
        self._steps: Steps | None = None
        self._findings: dict[Finding, None] = {}  # an ordered set
        self._began_at = 0.0
        self._owed_s = 0.0  # the time spent in steps and their fetches since the last pause
        self._unfetched: Lookups | None = None  # what the next step will read
        self._is_fetching = False
        self._has_view = False
        self._adds_sums = False
        self._urgent: Callable[[], None] | None = None
        self._generation = 0  # timers cannot be cancelled, so those of an earlier generation do nothing
        self._job = member.scheduler.job("scrub", self._step, lambda: int(self._steps is not None))
        self.restart()

    def hurry(self, done: Callable[[], None]) -> None:
        """Begin a pass without pauses, whatever the period. Call `done` unless it halts the member."""
        self._urgent = done
        self.restart()

    def state_replaced(self) -> None:
        self._urgent = None
        self.restart()

    def restart(self, delay_s: float = START_DELAY_S) -> None:
        """Abandon any pass and begin a new one after a delay."""
        self._abandon()
        if self._urgent is not None:
            self._platform.loop.call_later(0, partial(self._begin, self._generation))
        elif self._member.config.scrub_period_s > 0:
            self._platform.loop.call_later(delay_s, partial(self._begin, self._generation))

    def _abandon(self) -> None:
        if self._steps is not None:
            self._steps.close()
        self._steps = None
        self._has_view = False
        self._unfetched = None
        self._is_fetching = False
        self._findings = {}
        self._generation += 1

    def _begin(self, generation: int) -> None:
        if generation == self._generation:
            member = self._member
            backend = self._member.state.backend
            self._began_at = member.clock()
            self._adds_sums = not backend.has_all_sums and not member.is_short_of_disk
            self._steps = self._run(backend)
            self._job.wake()

    def _run(self, backend: Backend) -> Steps:
        rows_max = min(STEP_ROWS, self._member.scheduler.rows_max)
        try:
            self._has_view = True
            for lookups in backend.check_free_pages():
                self._unfetched = lookups
                yield []
            self._has_view = False
            for lookups in backend.check_table_pages():
                self._unfetched = lookups
                yield []
            self._unfetched = fetch_small_buckets
            yield []
            self._has_view = True
            with backend.view() as view:
                yield from check_small_buckets(view, backend.explain, rows_max)
        except READ_ERRORS as error:
            cause = backend.explain(error)
            if isinstance(cause, BackendCorrupt):  # otherwise too many views are open
                yield [Finding(str(cause))]
                return  # LMDB may abort if it scans a bad page
        self._has_view = False
        yield []  # so that `_step` checks whether the next step may write
        check = CrossCheck(backend, backend.explain, rows_max, adds_sums=self._adds_sums)
        for findings in check.steps():
            self._unfetched = check.unfetched
            yield findings

    def _step(self) -> bool:
        member = self._member
        state = self._member.state
        if self._steps is None or self._is_fetching:
            return False
        if state.damage.is_halted or state.backend.failure is not None:
            self._abandon()  # the next database gets a new pass
            return False
        may_write = self._adds_sums and not self._has_view
        if may_write and (state.applier.is_busy or state.backend.pending_operations > OPERATIONS_MAX):
            self._platform.loop.call_later(RETRY_S, self._job.wake)
            return False
        if self._start_fetch(state.backend):
            return False
        began = member.clock()
        findings = next(self._steps, None)
        self._owed_s += min(member.clock() - began, STEP_S_MAX)
        if findings is None:
            self._end()
            return False
        for finding in findings:
            if finding not in self._findings and len(self._findings) < FINDINGS_MAX:
                self._findings[finding] = None
                member.note_damage(finding)
        # The file grows while a view is open, so the pause comes afterwards.
        if self._has_view or self._urgent is not None:
            return True
        self._platform.loop.call_later(self._take_pause(), self._job.wake)
        return False

    def _start_fetch(self, backend: Backend) -> bool:
        """Fetch the pages of the next step if the backend is cold. Return whether the step must wait."""
        lookups, self._unfetched = self._unfetched, None
        if lookups is not None and backend.is_cold:
            fetched = partial(self._fetched, self._generation, self._member.clock())
            self._is_fetching = backend.fetch(Queue.SCANS, lookups, fetched)
        return self._is_fetching

    def _fetched(self, generation: int, began: float) -> None:
        if generation == self._generation:
            self._is_fetching = False
            self._owed_s += min(self._member.clock() - began, STEP_S_MAX)
            self._job.wake()

    def _take_pause(self) -> float:
        pause_s = PAUSE_FACTOR * self._owed_s
        self._owed_s = 0.0
        return pause_s

    def _end(self) -> None:
        member = self._member
        self.ended_at = self._platform.unix_ns() // 1_000_000_000
        self.found = len(self._findings)
        member.state.damage.end_pass(list(self._findings))
        done, self._urgent = self._urgent, None
        if done is not None:
            self._owed_s = 0.0
            done()
        self.restart(max(self._began_at + member.config.scrub_period_s - member.clock(), self._take_pause()))
