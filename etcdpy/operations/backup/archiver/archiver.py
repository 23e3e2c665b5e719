"""Decides when a member uploads segments and base snapshots, and when it prunes.

If only the leader uploaded, the backup would stop whenever the leader alone cannot reach the store. So any
member can upload. The one that does so at present is the *uploader*. A *round* reads the end of the archive,
and then uploads what is due.

Members do not coordinate. When a member's oldest change is due, it reads the end of the archive and uploads
what is still missing. A change is due after one interval on the member that wrote the last segment, and
slightly later on the other members, starting with the leader. Another member therefore takes over if the
uploader crashes, lags or cannot reach the store. Segments are created conditionally: if two members upload at
once, the loser continues after the winner's segment. `lifecycle` has the table of the archiver's states.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial

from etcdpy.operations.backup import names
from etcdpy.operations.backup.archiver.audit import Audit
from etcdpy.operations.backup.archiver.backlog import Backlog, NotReady
from etcdpy.operations.backup.archiver.bases import Bases
from etcdpy.operations.backup.archiver.entries import last_account_change, without_logins
from etcdpy.operations.backup.archiver.freshness import UNCONFIRMED_S_MAX, Freshness
from etcdpy.operations.backup.archiver.lifecycle import Lifecycle, Phase
from etcdpy.operations.backup.archiver.notes import Place
from etcdpy.operations.backup.archiver.plain_text import PlainTextGuard
from etcdpy.operations.backup.archiver.report import UPLOAD, Reporter
from etcdpy.operations.backup.archiver.survey import End, Survey, look
from etcdpy.operations.backup.archiver.timelines import ClaimPending, Timelines
from etcdpy.operations.backup.archiver.upkeep import BaseCallback, Upkeep
from etcdpy.operations.backup.archiver.wall_clock import WallClock
from etcdpy.operations.backup.errors import BackupError, DamagedError
from etcdpy.operations.backup.format import BaseManifest, Damage, Gap, Mark, Period, SegmentHeader, Timeline
from etcdpy.storage.wal import EntryUnavailable
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.raft.messages import Entry

# If the uploader fails, another member must take over, but not all of them at once. These are the ages of an
# unarchived change, in upload intervals, at which a member takes over. The three constants apply to a new
# leader (whose predecessor may have been the uploader), to any other leader, and to the followers in id
# order.
NEW_LEADER_AGE = 0.2
LEADER_AGE = 1.25
MEMBER_AGES = (1.35, 1.45, 1.5, 1.55)
# Upload intervals until a failed round is repeated, or a timeline without a base is listed again.
RETRY = 0.4
# Upload intervals between two listings of a timeline that has a base.
LIST_EVERY = 12
CLAIM_RETRY_S = 1.0
# A peer may have the entries that this member lacks, or may be making the first base. So a member waits this
# many upload intervals before it closes a gap or makes that base itself.
PATIENCE = 2
# Each member keeps its unarchived entries in memory up to a limit, and reading them back from disk is slower.
# So a member also takes over when its backlog fills this fraction of that limit.
TAKEOVER_SHARE = 0.75


class Archiver:
    """The archiver of one member. Set it as `observer` of the background tasks before the member starts.

    Attributes:
        survey: the last known state of this member's timeline; None until the timeline is found.
    """

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        member = environment.member
        self._member = member
        self.backlog = Backlog(environment)
        self.report = Reporter(environment)
        notes = self.backlog.notes
        self._plain_text = PlainTextGuard(environment, was_encrypted=notes.settings.is_encrypted)
        self._timelines = Timelines(environment, self.backlog, self.report, self._plain_text)
        self._bases = Bases(environment, self.backlog)
        lifecycle = Lifecycle(self._give_up)
        self._lifecycle = lifecycle
        self._upkeep = Upkeep(
            environment, self._bases, notes, self._plain_text, self.report, lifecycle, self._base_made
        )
        self._audit = Audit(environment, self.report, lifecycle)
        self._wall_clock = WallClock(environment.platform)
        self._freshness = Freshness(member, self.backlog, lifecycle)
        self.survey: Survey | None = None
        now = member.clock()
        self._started_at = now
        self._advanced_at = now
        """When this member found its timeline, or last saw that a peer had extended it."""
        self._retry_at = -math.inf
        """No round is due before this time. It is infinite once `finish` has completed."""
        self._search_at = -math.inf
        self._list_at = -math.inf
        self._listed_at = -math.inf
        self._uploaded_at = -math.inf
        self._looked_bytes = 0
        """The backlog's `added_bytes` at the start of the last round."""
        self._lacking: tuple[int, float] | None = None
        """The last index before entries that this member cannot upload, and when it first noticed that."""
        self._finishing: tuple[int, Callable[[], None]] | None = None
        """During `finish`: the index that has to be archived, and the callback."""

    @property
    def is_uploader(self) -> bool:
        """Whether no other member has written a segment since this member's last upload attempt."""
        return self._lifecycle.phase is Phase.UPLOADING

    def entries_applied(self) -> None:
        self._lifecycle.guard(self.backlog.note_applied)
        if self._lifecycle.phase is Phase.WAITING:
            self._lifecycle.guard(self._maybe_begin)

    def log_compacting(self) -> None:
        self._lifecycle.guard(self.backlog.add_applied)

    def tick(self, now: float) -> None:
        self._lifecycle.guard(partial(self._tick, now))
        if self._lifecycle.error is not None:
            self.report.gave_up(self._lifecycle.error)
            self._upkeep.refuse_requests(
                BackupError("the backup has failed; restart this member to continue it")
            )

    def _tick(self, now: float) -> None:
        self._freshness.tick(now)
        if self._wall_clock.tick():
            # The wall clock was set back, so a restore by time must not trust some timestamps. Only a segment
            # can record that, and an idle cluster writes none. So propose an entry.
            self._environment.publishing.propose(lambda _: None)
        self.backlog.tick()
        self._maybe_begin()
        self.report.tick(self.unarchived_age_s, lacks_recipient=self.lacks_recipient)
        if self._lifecycle.is_active:
            self._start_due_tasks(now)
        self._maybe_end_finishing()

    def _start_due_tasks(self, now: float) -> None:
        lifecycle = self._lifecycle
        if not lifecycle.is_running("round") and now >= max(self._retry_at, self._due_at()):
            lifecycle.start("round", self._run_round())
        if self._timelines.has_obsolete_claims and not lifecycle.is_running("claims"):
            lifecycle.start("claims", self._timelines.release_claims())
        if self.survey is not None and self._finishing is None:
            self._audit.tick(self.survey)
            if self.is_uploader:
                self._upkeep.tick(self.survey, self.backlog.last_index, self._audit.replaceable)

    def make_base(self, done: BaseCallback) -> None:
        """Store a base that includes all acknowledged writes. Call `done` with the manifest or an error."""
        self._timelines.copies.is_overruled = True
        self._upkeep.request(done)
        self._retry_at = -math.inf
        self._list_at = -math.inf

    @property
    def lacks_recipient(self) -> bool:
        """Whether the backup is paused, because this member has no `--backup-recipient` to encrypt for."""
        return self._plain_text.is_paused

    @property
    def lacks_retention(self) -> bool:
        """Whether this member keeps an earlier, longer retention because `--backup-retention` is not set.

        Otherwise a forgotten flag would prune files that the operator wants to keep.
        """
        return self.backlog.notes.settings.retention_s > self._member.config.backup_retention_s

    def finish(self, done: Callable[[], None]) -> None:
        """Upload all pending changes, then call `done`, even on failure. A hung upload never calls it."""
        self._lifecycle.guard(partial(self._finish, done))
        if self._lifecycle.error is not None:
            done()

    def _finish(self, done: Callable[[], None]) -> None:
        self.backlog.add_applied()
        self._finishing = (self.backlog.last_index, done)
        self._retry_at = -math.inf
        is_idle = self._lifecycle.is_active and not self._lifecycle.is_running("round")
        if is_idle and self.backlog.oldest_change() is not None:
            self._lifecycle.start("round", self._run_round())
        self._maybe_end_finishing()

    def close(self, done: Callable[[], None] = lambda: None) -> None:
        """Cancel all tasks. Call `done` once the parts of an unfinished base are removed."""
        self._lifecycle.advance("closed or failed")
        self._bases.close(done)

    def _give_up(self, error: Exception) -> None:
        """Stop archiving on this member after an unexpected exception. The other members continue."""
        if self._environment.raises_bugs:
            raise error
        self._member.report_damage(error)
        self._environment.storage.hold_entries(0)
        self.close()

    @property
    def unarchived_age_s(self) -> float:
        """The age of the oldest change that cannot be restored. Without a base, no change can be restored."""
        now = self._member.clock()
        since = self.backlog.oldest_change()
        since = min(now if since is None else since, self._audit.damaged_at)
        if self.survey is None or self.survey.base is None:
            since = min(since, self._started_at)
        if now - self._freshness.confirmed_at > UNCONFIRMED_S_MAX or self._lifecycle.error is not None:
            since = min(since, self._freshness.confirmed_at)
        return now - since

    def families(self) -> Iterator[Family]:
        """Yield the metrics."""
        self._lifecycle.guard(self.backlog.add_applied)
        survey = self.survey
        index = 0
        revision = 0
        base_ns = 0
        is_damaged = self._audit.damage is not None
        if survey is not None and survey.base is not None and not is_damaged:
            index = survey.end.index
            revision = survey.end.revision
            base_ns = survey.base.time_ns
            if self.backlog.oldest_change() is None:
                index = self.backlog.last_index
        return self.report.families(
            self.unarchived_age_s,
            index,
            revision,
            base_ns,
            is_uploader=self.is_uploader,
            is_damaged=is_damaged,
        )

    # ---- scheduling

    def _due_at(self) -> float:
        """Return the time at which this member next reads the end of the archive."""
        backlog = self.backlog
        limits = self._environment.limits
        survey = self.survey
        if survey is None or backlog.added_bytes - self._looked_bytes >= limits.segment_bytes:
            return -math.inf
        due_at = min(self._upload_at(), self._search_at, self._base_at())
        return due_at if survey.base is not None else min(due_at, self._list_at)

    def _base_at(self) -> float:
        """Return when this member next lists the archive in order to make a requested base or repair damage.

        All members may detect a damaged file at the same time, and one new base is enough to replace it. The
        uploader makes it immediately in `tick`, and each of the other members waits for a different delay.
        """
        if self._upkeep.is_making_base:
            return math.inf
        if self._upkeep.has_requests:
            return -math.inf
        member = self._member
        rank = sum(record.id < member.member_id for record in member.state.membership.members)
        patience_s = PATIENCE * self._environment.interval_s
        return max(self._audit.damaged_at + (rank + 1) * patience_s, self._listed_at + patience_s)

    def _upload_at(self) -> float:
        """Return when this member uploads the changes that are not known to be archived."""
        member = self._member
        since = self.backlog.oldest_change()
        interval_s = self._environment.interval_s
        limits = self._environment.limits
        bytes_max = limits.segment_bytes if self.is_uploader else TAKEOVER_SHARE * limits.memory_bytes_max
        if self.backlog.size_bytes >= bytes_max:
            return -math.inf
        if since is None:
            return math.inf
        if self._finishing is not None:
            return -math.inf
        if self.is_uploader:
            return self._uploaded_at + interval_s
        if member.is_leader:
            return since + interval_s * (NEW_LEADER_AGE if self._freshness.is_new_leader else LEADER_AGE)
        ids = [record.id for record in member.state.membership.members if record.id != member.leader_id]
        rank = sum(other_id < member.member_id for other_id in ids)
        return since + interval_s * MEMBER_AGES[min(rank, len(MEMBER_AGES) - 1)]

    def _maybe_end_finishing(self, *, has_failed: bool = False) -> None:
        if self._finishing is None:
            return
        index, done = self._finishing
        is_archived = self.backlog.archived_index >= index or self.backlog.oldest_change() is None
        has_base = self.survey is not None and (
            self.survey.base is not None or not self._upkeep.is_making_base
        )
        if has_failed or not self._lifecycle.is_active or (is_archived and has_base):
            self._finishing = None
            self._retry_at = math.inf
            done()

    # ---- one round

    def _maybe_begin(self) -> None:
        """Start archiving once the entry that publishes this member's URLs is applied.

        Clusters with the same flags have the same ids and first entries, so those cannot identify a timeline.
        No other history contains this entry, so it can.
        """
        if self._lifecycle.phase is Phase.WAITING and self._environment.publishing.is_published:
            self._lifecycle.advance("published")
            self.backlog.add_applied()
            self._lifecycle.start("round", self._begin())
            self._freshness.tick(self._member.clock())

    async def _begin(self) -> None:
        if self.backlog.notes.place is None:
            await self._bases.copy_if_small()
        await self._run_round()

    async def _run_round(self) -> None:
        clock = self._member.clock
        has_failed = False
        try:
            await self._round()
        except (BackupError, NotReady) as error:
            pause_s = RETRY * self._environment.interval_s
            if isinstance(error, ClaimPending):
                pause_s = min(pause_s, CLAIM_RETRY_S)
            self._retry_at = max(self._retry_at, clock() + pause_s)
            self._list_at = -math.inf
            has_failed = not self._upkeep.is_making_base
            if isinstance(error, BackupError):
                self.report.failed(UPLOAD, error)
                self._upkeep.refuse_requests(error)
        else:
            self.report.succeeded(UPLOAD)
        self._maybe_end_finishing(has_failed=has_failed)

    async def _round(self) -> None:
        clock = self._member.clock
        backlog = self.backlog
        self._looked_bytes = backlog.added_bytes
        takes_over = not self.is_uploader and clock() >= self._upload_at()
        needs_base = clock() >= self._base_at()
        lists = needs_base or clock() >= self._list_at
        survey = await self._look(lists=lists)
        if takes_over and not lists and clock() >= self._upload_at():
            # The archive seems to lag. But the uploader may have continued after a gap, and only a listing
            # shows such segments. Check that before taking over.
            survey = await self._look(lists=True)
        is_late = clock() - self._advanced_at > PATIENCE * self._environment.interval_s
        is_due = clock() >= self._upload_at()
        self._freshness.is_new_leader &= not is_due
        if is_due or (survey.base is None and is_late):
            self._lifecycle.advance("upload is due")
        if self.is_uploader and self._plain_text.is_paused:
            self._lifecycle.advance("cannot encrypt")
            self._plain_text.check()
        await self._timelines.probe()
        damage = self._audit.replaceable
        if self.is_uploader and survey.base is None:
            self._upkeep.tick(survey, backlog.last_index, damage)
        if needs_base:
            self._upkeep.serve_requests(survey, damage)
            if damage is not None:
                self._upkeep.repair(survey, damage)
        if is_due:
            last_index = backlog.last_index
            self._uploaded_at = clock()
            try:
                while self.is_uploader and backlog.archived_index < last_index:
                    await self._upload()
            except BackupError, NotReady:
                self._uploaded_at = -math.inf
                raise

    async def _look(self, *, lists: bool) -> Survey:
        """Read what the other members have written, and check that the timeline still matches our history."""
        environment = self._environment
        now = self._member.clock()
        before = self.survey
        found = None
        if before is not None:
            found = await environment.in_thread(look, environment.archive, before, lists=lists)
            if found is not None and not await self._timelines.is_own(found, before):
                found = None
            if found is None:
                self._leave_timeline(before.timeline)
        if found is None or now >= self._search_at:
            found = await self._timelines.find(self.survey, self._bases.copied_end)
            lists = True
            self._search_at = now + environment.limits.check_s
        elif lists:
            await self._plain_text.read_mark()
        if self.survey is not None and self.survey is not before and self.survey.timeline == found.timeline:
            # This member has made a base while the thread was reading, and `found` may predate it.
            found = replace(found, base=self.survey.base)
        self._accept(found)
        assert self.survey is not None, "a timeline was accepted"
        if lists:
            self._listed_at = now
            self._list_at = now + environment.interval_s * (LIST_EVERY if self.survey.base else RETRY)
        return self.survey

    def _leave_timeline(self, timeline: Timeline) -> None:
        self.report.lost_timeline(timeline)
        self._lifecycle.advance("lost the timeline")
        self.survey = None
        self._started_at = self._member.clock()
        self._bases.drop_copy()
        self._audit.reset()

    def _accept(self, found: Survey, *, is_own_work: bool = False) -> None:
        """Record the new state of the timeline. A member that has extended it becomes the uploader."""
        before = self.survey
        timeline = found.timeline
        now = self._member.clock()
        if before is None or before.timeline != timeline:
            is_new = timeline == self._timelines.created
            self._lifecycle.advance("created a timeline" if is_new else "found a timeline")
            self._advanced_at = now
            self._audit.reset()
            self.report.found_timeline(found, is_new=is_new)
        else:
            end = max(before.end, found.end, key=lambda position: position.index)
            if found.end.index == end.index and found.end.header is not None:
                # Two segments can end at one index, and pruning may have deleted the one that we knew.
                end = found.end
            found = replace(found, end=end)
            if end.index > before.end.index and not is_own_work:
                self._lifecycle.advance("a peer has uploaded")
                self._freshness.is_new_leader = False
                self._advanced_at = now
        notes = self.backlog.notes
        base_index = 0 if found.base is None else found.base.index
        notes.inherit_retention(found.retention_s)
        if notes.place and notes.place.is_in(timeline) and base_index < notes.base_index and not is_own_work:
            # This member has seen a newer base in this timeline before, so that base is gone.
            name = names.manifest_name(timeline.id, notes.base_index)
            self._audit.add(Damage(name, "is missing or damaged", max(found.end.index, notes.base_index)))
        if found.base is not None or not self.is_uploader:
            self._bases.drop_copy()
        if found.end.header is not None and (before is None or before.end != found.end):
            self._upkeep.segment_added(found.end.header)
            self.report.compare_clocks(found.end.header)
        self.report.compare_recipients(found)
        self._plain_text.inspect_timeline(found)
        self.survey = found
        self._audit.base_found(found)
        if found.base is not None:
            self.report.base_seen(found.base)
        if found.end.index != self.backlog.archived_index:
            self.backlog.archived_to(found.end.index)
        notes.place = Place(timeline.id, timeline.created_ns, found.end.index)
        notes.base_index = base_index
        notes.save()

    async def _upload(self) -> None:
        """Upload the next segment."""
        environment = self._environment
        before = self.survey
        assert before is not None, "the timeline is known"
        if self._upkeep.is_closing_gap:
            raise NotReady
        try:
            entries, marks = await self.backlog.next_segment()
        except EntryUnavailable as error:
            self._close_gap(before, str(error))
            raise NotReady from error

        periods = self._wall_clock.uncertain_times
        retention_s = self.backlog.notes.retention_s
        header, damage = await environment.in_thread(
            _write_segment,
            environment,
            before,
            entries,
            marks,
            periods,
            retention_s,
            has_data=environment.has_data,
        )
        end = End.of_segment(header)
        if not await self._timelines.is_own(Survey(before.timeline, end), before):
            self._leave_timeline(before.timeline)
            return
        # If another member has created this segment first, `header` is that of its file, and it is now the
        # uploader. Its entries may be the same as ours, but its timestamps differ, so compare those.
        is_own_work = header.last_index == marks[-1].index and header.marks[-1].time_ns == max(
            mark.time_ns for mark in (*marks, *(before.end.header.marks if before.end.header else ()))
        )
        self._accept(replace(self.survey or before, end=end), is_own_work=is_own_work)
        if damage is not None:
            self._audit.add(damage)

    def _close_gap(self, survey: Survey, reason: str) -> None:
        """Start a base to skip over entries that this member lacks, unless a peer uploads them first.

        The archive's next entries may be gone from this member's log, for example after it has received a
        snapshot. No segment can then continue the archive, but a new base can.
        """
        member = self._member
        index = survey.end.index
        if self._lacking is None or self._lacking[0] != index:
            self._lacking = index, member.clock()
        is_alone = len(member.state.membership.members) == 1
        if is_alone or member.clock() - self._lacking[1] >= PATIENCE * self._environment.interval_s:
            gap = Gap(index, f"member {member.member_id:x} could not upload the entries: {reason}")
            if self._upkeep.close_gap(survey, gap):
                self.backlog.needed_from = self.backlog.last_index

    def _base_made(self, timeline: Timeline, base: BaseManifest, gap: Gap | None) -> None:
        survey = self.survey
        self.backlog.needed_from = 0
        if survey is not None and survey.timeline == timeline:
            end = survey.end if gap is None else End.of_base(base)
            self._accept(Survey(timeline, end, base), is_own_work=True)
        self._maybe_end_finishing()


def _write_segment(
    environment: Environment,
    survey: Survey,
    entries: list[Entry],
    marks: list[Mark],
    periods: Iterable[Period],
    retention_s: int,
    *,
    has_data: bool,
) -> tuple[SegmentHeader, Damage | None]:
    """Append entries to a timeline as one segment, and read the file back. Blocks."""
    archive = environment.archive
    previous = survey.end.header
    environment.check_room(environment.limits.segment_bytes)
    accounts_index = None if previous is None else previous.accounts_index
    # Logins are left out of the archive, and the header names the last change of accounts. Searching for both
    # takes time. An entry raises the revision by at most one, and these two kinds do not raise it. So if
    # every entry raised the revision, there is nothing to search for.
    if marks[-1].revision - survey.end.revision != len(entries):
        accounts_index = last_account_change(entries) or accounts_index
        entries = without_logins(entries)
    header = archive.write_segment(
        survey.timeline.id,
        entries,
        revision_before=survey.end.revision,
        marks=marks,
        previous=previous,
        release=environment.release,
        lease_ttl_min_s=environment.member.config.lease_ttl_min_s,
        anchor=survey.end.anchor,
        uncertain_times=periods,
        accounts_index=survey.end.index if accounts_index is None else accounts_index,
        retention_s=retention_s,
        has_data=has_data,
    )
    try:
        archive.check_segment(header.timeline, header.first_index)
    except DamagedError as error:
        return header, Damage(error.name, error.problem, header.last_index)
    return header, None
