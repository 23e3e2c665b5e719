"""The log lines and metrics of the archiver."""

import math
from collections.abc import Iterator

from etcdpy.foundation.advice import RESTORE_BACKUP, SEE_RECOVERY, fit_to_place
from etcdpy.foundation.durations import duration_text
from etcdpy.operations.backup.archiver.plain_text import PAUSED
from etcdpy.operations.backup.archiver.timelines import LOST
from etcdpy.operations.backup.errors import BackupError
from etcdpy.server.report.metric_names import single
from etcdpy.server.runtime import NS_PER_S
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.operations.backup.archiver.survey import Survey
lazy from etcdpy.operations.backup.format import BaseManifest, Damage, Gap, SegmentHeader, Timeline

# Interval between repeated warnings. Also the age of an unarchived change that triggers `backup is behind`.
WARNING_S = 60.0
# Maximum time by which the archive's timestamps may be ahead of this member's clock.
CLOCK_ERROR_S_MAX = 300
UPLOAD = "upload changes"


class Reporter:
    """Logs what the archiver does, and counts its failures and gaps."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._log = environment.member.log
        self._clock = environment.member.clock
        self.failures = 0
        self.gaps = 0
        self._gap_ns = 0
        self.damage_ns = 0
        self._checked_ns = 0
        self._read_ns = 0
        self._pruning_failures = 0  # since the last success
        self._failing: dict[str, float] = {}  # when each task was last reported
        self._lacked_recipient = False
        self._empty_bootstrap_ns = 0
        self._other_recipients: set[tuple[str, ...]] = set()  # those of the last comparison
        self._behind_at = -math.inf
        self._gave_up_at = -math.inf

    def tick(self, age_s: float, *, lacks_recipient: bool) -> None:
        if lacks_recipient and not self._lacked_recipient:
            self._log.error(PAUSED)
        self._lacked_recipient = lacks_recipient
        limit_s = max(WARNING_S, 3 * self._environment.interval_s)
        if age_s > limit_s and self._clock() - self._behind_at >= WARNING_S:
            self._behind_at = self._clock()
            self._log.warn("backup is behind", age=duration_text(round(age_s)))

    def failed(self, task: str, error: BackupError) -> None:
        self.failures += 1
        if self._clock() - self._failing.get(task, -math.inf) >= WARNING_S:
            self._failing[task] = self._clock()
            self._log.warn("backup failed", task=task, error=str(error))

    def gave_up(self, error: Exception) -> None:
        if self._clock() - self._gave_up_at >= WARNING_S:
            self._gave_up_at = self._clock()
            self.failures += 1
            self._log.error("backup failed; restart this member to continue it", error=error)

    def compare_clocks(self, header: SegmentHeader) -> None:
        """Report a segment with future timestamps, which later changes would inherit."""
        ahead_s = (header.marks[-1].time_ns - self._environment.platform.unix_ns()) // NS_PER_S
        if ahead_s <= CLOCK_ERROR_S_MAX:
            self.succeeded("record times")
            return
        problem = (
            f"the times in the archive are {duration_text(ahead_s)} ahead of this member's clock; "
            "correct the clocks of the members, and if the archive is wrong, change --backup-url"
        )
        self.failed("record times", BackupError(problem))

    def compare_recipients(self, survey: Survey) -> None:
        """Warn once if the newest files of a timeline were written for other recipients than this member's.

        The member still uploads: it cannot know which side is outdated, and a key rotation has to proceed.
        """
        own = self._environment.archive.recipients.names
        if not own:  # `tick` reports a member without recipients
            return
        others = {file.recipients for file in (survey.end.header, survey.base) if file is not None} - {own}
        for recipients in sorted(others - self._other_recipients):
            self._log.warn(
                "the archive was written for other recipients than this member's; give all members the same "
                "--backup-recipient, and keep the private keys of both",
                timeline=survey.timeline.id,
                archive_recipients=list(recipients),
                recipients=list(own),
            )
        self._other_recipients = others

    def succeeded(self, task: str) -> None:
        if self._failing.pop(task, None) is not None:
            self._log.info("backup works again", task=task)

    def pruning_failed(self, error: BackupError) -> None:
        self._pruning_failures += 1
        self.failed("remove old files", error)

    def pruned(self, timeline_id: str, files: int) -> None:
        self._pruning_failures = 0
        self.succeeded("remove old files")
        if files:
            self._log.info("pruned old backup files", timeline=timeline_id, files=files)

    def found_timeline(self, survey: Survey, *, is_new: bool) -> None:
        timeline = survey.timeline
        if timeline.reason == LOST:  # so that the alert survives a restart
            self.damage_ns = max(self.damage_ns, timeline.created_ns)
        if is_new:
            self._log.info("started a new backup timeline", timeline=timeline.id, reason=timeline.reason)
        else:
            self._log.info("continuing a backup timeline", timeline=timeline.id, index=survey.end.index)

    def missed_data(self, own: Timeline, earlier_id: str) -> None:
        """Warn once if `own` began without the writes of an earlier timeline. An empty id means none."""
        if earlier_id and not self._empty_bootstrap_ns:
            self._log.warn(
                "this cluster began without the data of its backup",
                earlier_timeline=earlier_id,
                remedy=fit_to_place(f"if the volumes were lost, {RESTORE_BACKUP}. {SEE_RECOVERY}"),
            )
        self._empty_bootstrap_ns = own.created_ns if earlier_id else 0

    def checked(self, *, has_read_all: bool) -> None:
        self.succeeded("check the archive")
        self._checked_ns = self._environment.platform.unix_ns()
        if has_read_all:
            self._read_ns = self._checked_ns

    def damage_found(self, damage: Damage) -> None:
        self._count_damage()
        self._log.error("the backup is damaged; a new base follows", file=damage.name, problem=damage.problem)

    def damage_replaced(self, damage: Damage, base: BaseManifest) -> None:
        self._log.info(
            "a new base replaces the damaged backup file", file=damage.name, revision=base.revision
        )

    def damage_lasts(self, damage: Damage) -> None:
        self._log.error(
            "the backup is damaged by a file that no base can replace; move it out of the archive",
            file=damage.name,
            problem=damage.problem,
        )

    def base_seen(self, base: BaseManifest) -> None:
        """Record the time of a base that was made to repair damage, even if another member made it."""
        if base.damage is not None:
            self.damage_ns = max(self.damage_ns, base.time_ns)

    def timeline_missing(self, timeline_id: str) -> None:
        self._count_damage()
        self._log.error(
            "the backup that this member has written is missing or unreadable, so its moments cannot be "
            "restored from this URL; check that the volume is mounted and the URL is right",
            timeline=timeline_id,
            url=self._environment.archive.store.url,
        )

    def _count_damage(self) -> None:
        self.failures += 1
        self.damage_ns = self._environment.platform.unix_ns()

    def lost_timeline(self, timeline: Timeline) -> None:
        self._count_damage()
        self._log.warn(
            "the backup timeline was removed or damaged, or another cluster has continued it",
            timeline=timeline.id,
        )

    def base_made(self, base: BaseManifest, gap: Gap | None, reason: str, took_s: float) -> None:
        self._log.info(
            "uploaded a base snapshot",
            reason=reason,
            index=base.index,
            revision=base.revision,
            size_bytes=base.snapshot.size,
            took=duration_text(took_s),
        )
        if gap is not None:
            self.gaps += 1
            self._gap_ns = self._environment.platform.unix_ns()
            self._log.warn("closed a gap in the backup", after_index=gap.after_index, reason=gap.reason)

    def families(
        self, age_s: float, index: int, revision: int, base_ns: int, *, is_uploader: bool, is_damaged: bool
    ) -> Iterator[Family]:
        yield single("etcdpy_backup_archived_index", index)
        yield single("etcdpy_backup_archived_revision", revision)
        yield single("etcdpy_backup_damaged", int(is_damaged))
        yield single("etcdpy_backup_empty_bootstrap_timestamp_seconds", self._empty_bootstrap_ns / NS_PER_S)
        yield single("etcdpy_backup_failures_total", self.failures)
        yield single("etcdpy_backup_gaps_total", self.gaps)
        yield single("etcdpy_backup_last_base_timestamp_seconds", base_ns / NS_PER_S)
        yield single("etcdpy_backup_last_check_timestamp_seconds", self._checked_ns / NS_PER_S)
        yield single("etcdpy_backup_last_damage_timestamp_seconds", self.damage_ns / NS_PER_S)
        yield single("etcdpy_backup_last_full_read_timestamp_seconds", self._read_ns / NS_PER_S)
        yield single("etcdpy_backup_last_gap_timestamp_seconds", self._gap_ns / NS_PER_S)
        # Only the uploader prunes, so a former uploader would never reset its failure count.
        yield single("etcdpy_backup_pruning_failures", self._pruning_failures if is_uploader else 0)
        yield single("etcdpy_backup_unarchived_age_seconds", age_s)
        yield single("etcdpy_backup_upload_failing", int(UPLOAD in self._failing))
        yield single("etcdpy_backup_uploader", int(is_uploader))
