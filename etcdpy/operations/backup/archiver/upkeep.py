"""Decides when the uploader makes a base and when it prunes. Both run concurrently with segment uploads."""

import math
from collections.abc import Callable, Sequence

from etcdpy.operations.backup.errors import BackupError, DamagedError
from etcdpy.operations.backup.retention import KnownEnds, Retention, prune
from etcdpy.server.apply.alarms import CORRUPT
from etcdpy.server.runtime import NS_PER_S
lazy from etcdpy.operations.backup.archiver.bases import Bases
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.operations.backup.archiver.lifecycle import Lifecycle
lazy from etcdpy.operations.backup.archiver.notes import Notes
lazy from etcdpy.operations.backup.archiver.plain_text import PlainTextGuard
lazy from etcdpy.operations.backup.archiver.report import Reporter
lazy from etcdpy.operations.backup.archiver.survey import Survey
lazy from etcdpy.operations.backup.format import BaseManifest, Damage, Gap, SegmentHeader, Timeline

type BaseCallback = Callable[[BaseManifest | BackupError], None]

BASE_S = 24 * 3600.0
PRUNE_S = 3600.0
# A base is due when the log since the last base is this many times as large as that base.
LOG_FACTOR = 2
# Minimum number of upload intervals between two routine bases of one member.
BASE_PAUSE = 12
# Maximum backoff after a failed base. The backoff starts at one upload interval and doubles.
RETRY_S_MAX = 300.0
# Maximum number of requests that wait for the next base. Their callers may have disconnected.
REQUESTS_MAX = 64
# If the wall clock jumps ahead by more than `JUMP_S_MAX`, pruning ignores the jump for `JUMP_IGNORED_S`.
JUMP_S_MAX = 60
JUMP_IGNORED_S = 24 * 3600.0


class Upkeep:
    """Schedules one member's base snapshots and pruning.

    Args:
        on_base: called after a base was made, with the gap that it closes.
    """

    def __init__(
        self,
        environment: Environment,
        bases: Bases,
        notes: Notes,
        plain_text: PlainTextGuard,
        report: Reporter,
        lifecycle: Lifecycle,
        on_base: Callable[[Timeline, BaseManifest, Gap | None], None],
    ) -> None:
        self._environment = environment
        member = environment.member
        self._member = member
        self._bases = bases
        self._notes = notes
        self._plain_text = plain_text
        self._requests: list[BaseCallback] = []
        self._report = report
        self._on_base = on_base
        self._lifecycle = lifecycle
        self.is_closing_gap = False
        self._retry_at = -math.inf
        self._next_base_at = -math.inf
        self._prune_at = -math.inf
        self._retry_s = 0.0
        self._needs_new_index = False  # a damaged manifest may occupy the name of the last attempt
        self._pruned_base = ""  # name of the newest base, if nothing can be pruned until the next base
        self._known_ends: KnownEnds = {}
        # Totals over the segments that this member has seen, for the average size of an entry.
        self._entries = 0
        self._entry_bytes = 0
        self._other_settings_index = 0
        # The last readings of the wall clock and the member's clock that agreed, and when the wall clock
        # jumped ahead.
        self._agreed = environment.platform.unix_ns(), member.clock()
        self._jumped_at = math.inf

    @property
    def is_making_base(self) -> bool:
        return self._lifecycle.is_running("base")

    @property
    def _may_start_base(self) -> bool:
        return not self.is_making_base and self._member.clock() >= self._retry_at

    @property
    def has_requests(self) -> bool:
        return bool(self._requests)

    def tick(self, survey: Survey, last_index: int, damage: Damage | None) -> None:
        """Start a base snapshot or a pruning run if one is due. Only the uploader calls this."""
        now = self._member.clock()
        if damage is not None:
            self.repair(survey, damage)
        elif self._may_start_base and (reason := self._reason_for_base(survey, last_index)):
            self._lifecycle.start("base", self._make_base(survey, reason))
        base = survey.base
        is_due = now >= self._prune_at
        if is_due and base and base.name != self._pruned_base and not self._lifecycle.is_running("prune"):
            self._prune_at = now + min(PRUNE_S, self._base_s / 4)
            self._lifecycle.start("prune", self._prune(base))

    def close_gap(self, survey: Survey, gap: Gap) -> bool:
        """Start a base that closes a gap. Return False if no base can be started yet."""
        if not self._may_start_base:
            return False
        self.is_closing_gap = True
        self._lifecycle.start("base", self._make_base(survey, "a gap", gap=gap))
        return True

    def repair(self, survey: Survey, damage: Damage) -> None:
        """Start a base that replaces a damaged file. Do nothing if no base can be started yet."""
        if self._may_start_base:
            self._lifecycle.start("base", self._make_base(survey, "a damaged file", damage=damage))

    def request(self, done: BaseCallback) -> None:
        """Queue a request for a new base, on any member. `done` receives the manifest or the error."""
        if len(self._requests) >= REQUESTS_MAX:
            done(BackupError("too many requests are waiting for a base; the store may be hung"))
        else:
            self._requests.append(done)

    def serve_requests(self, survey: Survey, damage: Damage | None) -> None:
        if self._requests and not self.is_making_base:
            requests, self._requests = self._requests, []
            self._lifecycle.start(
                "base", self._make_base(survey, "a request", damage=damage, requests=requests)
            )

    def refuse_requests(self, error: BackupError) -> None:
        requests, self._requests = self._requests, []
        for done in requests:
            done(error)

    def segment_added(self, header: SegmentHeader) -> None:
        self._entries += header.last_index + 1 - header.first_index
        self._entry_bytes += header.entries_bytes
        if not self._environment.has_settings_of(header):
            self._other_settings_index = header.last_index

    @property
    def _base_s(self) -> float:
        """The interval between bases. A short retention shortens it, because pruning needs a newer base."""
        return min(BASE_S, max(self._notes.settings.retention_s, BASE_PAUSE * self._environment.interval_s))

    def _reason_for_base(self, survey: Survey, last_index: int) -> str:
        environment = self._environment
        base = survey.base
        if base is None:
            return "the timeline has no base"
        if last_index <= base.index or self._member.clock() < self._next_base_at:
            return ""
        if self._member.state.alarms.is_active(CORRUPT):
            return ""  # this member's data may be the corrupt copy
        if not environment.has_settings_of(base) or self._other_settings_index > base.index:
            return "another release, minimum lease TTL or recipient"
        entries = survey.end.index - base.index
        if entries <= 0:
            return ""
        if environment.platform.unix_ns() - base.time_ns >= self._base_s * NS_PER_S:
            return "the age of the last base"
        log_bytes = entries * self._entry_bytes // max(self._entries, 1)
        is_large = log_bytes > max(LOG_FACTOR * base.snapshot.content_bytes, environment.limits.log_bytes_min)
        return "the size of the log" if is_large else ""

    async def _make_base(
        self,
        survey: Survey,
        reason: str,
        *,
        gap: Gap | None = None,
        damage: Damage | None = None,
        requests: Sequence[BaseCallback] = (),
    ) -> None:
        clock = self._member.clock
        interval_s = self._environment.interval_s
        started_at = clock()
        is_fresh = damage is not None or bool(requests) or self._needs_new_index
        try:
            self._plain_text.check()
            if is_fresh and self._member.state.alarms.is_active(CORRUPT):
                raise BackupError("no base is made during the alarm CORRUPT: this member's data may be wrong")
            base = await self._bases.make(survey, gap, damage, is_fresh=is_fresh)
        except BackupError as error:
            self._retry_s = min(max(2 * self._retry_s, interval_s), RETRY_S_MAX)
            self._retry_at = clock() + self._retry_s
            self.is_closing_gap = False
            self._needs_new_index |= isinstance(error, DamagedError)
            self._report.failed("make a base", error)
            for done in requests:
                done(error)
            return
        self._retry_s = 0.0
        self._next_base_at = clock() + BASE_PAUSE * interval_s
        self.is_closing_gap = False
        self._needs_new_index = False
        self._report.succeeded("make a base")
        self._report.base_made(base, gap, reason, clock() - started_at)
        self._on_base(survey.timeline, base, gap)
        for done in requests:
            done(base)

    def _trusted_ns(self) -> int:
        """Return the time for pruning. Forward clock jumps make files look old, so ignore them for a day."""
        now_ns = self._environment.platform.unix_ns()
        now = self._member.clock()
        expected_ns = self._agreed[0] + int((now - self._agreed[1]) * NS_PER_S)
        if now_ns - expected_ns > JUMP_S_MAX * NS_PER_S and now - self._jumped_at < JUMP_IGNORED_S:
            self._jumped_at = min(self._jumped_at, now)
            self._member.log.warn("the clock has jumped ahead; pruning of the backup ignores that for a day")
            return expected_ns
        self._agreed = (now_ns, now)
        self._jumped_at = math.inf
        return now_ns

    async def _prune(self, newest: BaseManifest) -> None:
        environment = self._environment
        member = self._member
        length_ns = int(self._notes.settings.retention_s * NS_PER_S)
        pause_ns_max = int(BASE_S * NS_PER_S)
        retention = Retention(self._trusted_ns(), length_ns, pause_ns_max)
        try:
            files = await environment.in_thread(
                prune,
                environment.archive,
                newest.timeline,
                retention,
                lambda: member.is_stopped,
                self._known_ends,
            )
        except BackupError as error:
            self._report.pruning_failed(error)
            return
        self._report.pruned(newest.timeline, files)
        if retention.is_final(newest):
            self._pruned_base = newest.name
