"""Reads the whole database slowly, to find damage before a client needs the data."""

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final

from etcdpy.state.mvcc.errors import FINDINGS_MAX, Finding
from etcdpy.state.mvcc.scrub import CrossCheck, Steps, check_small_buckets
from etcdpy.storage.backend import Backend, BackendCorrupt
from etcdpy.storage.backend.errors import READ_ERRORS
from etcdpy.storage.backend.fetching import Lookups, Queue
from etcdpy.storage.backend.lookups import fetch_small_buckets
lazy from etcdpy.server.interfaces.platform import Platform
lazy from etcdpy.server.member.member import Member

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
        self.created_at = platform.unix_ns() / 1e9
        self.ended_at = 0
        self.found = 0
        self._pass: _Pass | None = None
        self._owed_s = 0.0  # the time spent in steps and their fetches since the last pause
        self._urgent: Callable[[], None] | None = None
        self._generation = 0  # timers cannot be cancelled, so those of an earlier generation do nothing
        self._job = member.scheduler.job("scrub", self._step, lambda: int(self._pass is not None))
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
        if self._pass is not None:
            self._pass.steps.close()
        self._pass = None
        self._generation += 1

    def _begin(self, generation: int) -> None:
        if generation == self._generation:
            self._pass = _Pass(self._member)
            self._job.wake()

    def _step(self) -> bool:
        member = self._member
        state = self._member.state
        current = self._pass
        if current is None or current.is_fetching:
            return False
        if state.damage.is_halted or state.backend.failure is not None:
            self._abandon()  # the next database gets a new pass
            return False
        if current.may_write and (state.applier.is_busy or state.backend.pending_operations > OPERATIONS_MAX):
            self._platform.loop.call_later(RETRY_S, self._job.wake)
            return False
        if self._start_fetch(current, state.backend):
            return False
        began = member.clock()
        findings = next(current.steps, None)
        self._owed_s += min(member.clock() - began, STEP_S_MAX)
        if findings is None:
            self._end(current)
            return False
        current.report(findings)
        # The file grows while a view is open, so the pause comes afterwards.
        if current.has_view or self._urgent is not None:
            return True
        self._platform.loop.call_later(self._take_pause(), self._job.wake)
        return False

    def _start_fetch(self, current: _Pass, backend: Backend) -> bool:
        """Fetch the pages of the next step if the backend is cold. Return whether the step must wait."""
        lookups, current.unfetched = current.unfetched, None
        if lookups is not None and backend.is_cold:
            fetched = partial(self._fetched, self._generation, self._member.clock())
            current.is_fetching = backend.fetch(Queue.SCANS, lookups, fetched)
        return current.is_fetching

    def _fetched(self, generation: int, began: float) -> None:
        if generation == self._generation and self._pass is not None:
            self._pass.is_fetching = False
            self._owed_s += min(self._member.clock() - began, STEP_S_MAX)
            self._job.wake()

    def _take_pause(self) -> float:
        pause_s = PAUSE_FACTOR * self._owed_s
        self._owed_s = 0.0
        return pause_s

    def _end(self, ended: _Pass) -> None:
        member = self._member
        self.ended_at = self._platform.unix_ns() // 1_000_000_000
        self.found = len(ended.findings)
        member.state.damage.end_pass(list(ended.findings))
        done, self._urgent = self._urgent, None
        if done is not None:
            self._owed_s = 0.0
            done()
        self.restart(max(ended.began_at + member.config.scrub_period_s - member.clock(), self._take_pause()))


class _Stage(Enum):
    """What a pass is checking, in the order of the checks."""

    NOT_BEGUN = auto()
    FREE_PAGES = auto()
    TABLE_PAGES = auto()
    SMALL_BUCKETS = auto()
    RECORDS = auto()


class _Pass:
    """One reading of the whole database. The scrubber decides when each of its steps runs.

    Attributes:
        findings: the damage that this pass has found, as an ordered set.
        unfetched: what the next step will read.
        is_fetching: whether the next step waits for its pages.
    """

    def __init__(self, member: Member) -> None:
        backend = member.state.backend
        self._member = member
        self._stage = _Stage.NOT_BEGUN
        self._adds_sums = not backend.has_all_sums and not member.is_short_of_disk
        self.began_at = member.clock()
        self.findings: dict[Finding, None] = {}
        self.unfetched: Lookups | None = None
        self.is_fetching = False
        self.steps = self._run(backend)

    @property
    def has_view(self) -> bool:
        """Whether a view of the database stays open until the next step."""
        return self._stage in (_Stage.FREE_PAGES, _Stage.SMALL_BUCKETS)

    @property
    def may_write(self) -> bool:
        """Whether the next step may add checksums."""
        return self._adds_sums and not self.has_view

    def report(self, findings: list[Finding]) -> None:
        """Keep the new findings of a step, and report them to the member."""
        for finding in findings:
            if finding not in self.findings and len(self.findings) < FINDINGS_MAX:
                self.findings[finding] = None
                self._member.note_damage(finding)

    def _has_room(self) -> bool:
        """Return whether this step may rewrite index entries. Otherwise they wait for the next pass."""
        state = self._member.state
        is_busy = state.applier.is_busy or state.backend.pending_operations > OPERATIONS_MAX
        return state.damage.is_healthy and not is_busy and not self._member.is_short_of_disk

    def _run(self, backend: Backend) -> Steps:
        rows_max = min(STEP_ROWS, self._member.scheduler.rows_max)
        try:
            self._stage = _Stage.FREE_PAGES
            for lookups in backend.check_free_pages():
                self.unfetched = lookups
                yield []
            self._stage = _Stage.TABLE_PAGES
            for lookups in backend.check_table_pages():
                self.unfetched = lookups
                yield []
            self.unfetched = fetch_small_buckets
            yield []
            self._stage = _Stage.SMALL_BUCKETS
            with backend.view() as view:
                yield from check_small_buckets(view, backend.explain, rows_max)
        except READ_ERRORS as error:
            cause = backend.explain(error)
            if isinstance(cause, BackendCorrupt):  # otherwise too many views are open
                yield [Finding(str(cause))]
                return  # LMDB may abort if it scans a bad page
        self._stage = _Stage.RECORDS
        yield []  # so that the scrubber checks whether the next step may write
        check = CrossCheck(
            backend,
            backend.explain,
            rows_max,
            adds_sums=self._adds_sums,
            known_keys=self._member.state.store.known_keys,
            may_write=self._has_room,
        )
        for findings in check.steps(begins_with_index=True):
            self.unfetched = check.unfetched
            yield findings
