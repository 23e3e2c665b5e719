"""Finds the timeline of this member's history in the archive, or creates one.

The cluster id does not identify a history: a cluster restored with the same flags has the same id, and so
does a copy of a data directory. The end of each timeline is therefore compared with the member's log.

A new timeline has a random id. To ensure that a cluster creates only one timeline, a member first creates a
*claim*: an empty timeline under an id that all members derive from the listing.
"""

from collections.abc import Callable
from contextlib import suppress

from etcdpy.operations.backup import names
from etcdpy.operations.backup.archiver.backlog import Backlog, NotReady
from etcdpy.operations.backup.archiver.copies import CopyGuard
from etcdpy.operations.backup.archiver.survey import (
    End,
    Survey,
    TimelineListing,
    find_data_after,
    find_timelines,
    look,
)
from etcdpy.operations.backup.errors import BackupError
from etcdpy.operations.backup.format import CLAIM, IN_PLACE, Anchor, Timeline
from etcdpy.operations.backup.store import check_conditional_creation
lazy from etcdpy.operations.backup.archive import Archive
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.operations.backup.archiver.plain_text import PlainTextGuard
lazy from etcdpy.operations.backup.archiver.report import Reporter

FIRST = "the first backup of this cluster"
FORCED = "--force-new-cluster"
DIFFERENT = "the cluster's log does not continue an earlier timeline"
ELSEWHERE = "a restore that was not in place"
LOST = "the earlier timeline was missing or damaged"
# How long a member waits for the timeline that another member has claimed. That member may have crashed.
CLAIM_WAIT_S = 30.0
# If a member cannot compare a timeline with its own log, it waits this many upload intervals for a peer to
# extend the timeline.
UNCERTAIN_INTERVALS = 4
# While the timeline is growing, wait up to this many times longer: the peer may be uploading a backlog.
MOVING_FACTOR = 10


class ClaimPending(NotReady):
    """Another member is creating the timeline. Retry soon, regardless of the upload interval."""


class Timelines:
    """Chooses the timeline of one member. Its coroutines raise BackupError and NotReady.

    Attributes:
        created: the last timeline that this member has tried to create.
        has_obsolete_claims: `release_claims` is due.
    """

    def __init__(
        self, environment: Environment, backlog: Backlog, report: Reporter, plain_text: PlainTextGuard
    ) -> None:
        self._environment = environment
        member = environment.member
        self._member = member
        self._backlog = backlog
        self._report = report
        self._plain_text = plain_text
        self.copies = CopyGuard(environment, backlog.notes)
        self.created: Timeline | None = None
        self.has_obsolete_claims = False
        self._claim: Timeline | None = None  # the claim that this member has tried to create
        self._claims: list[Timeline] = []  # the claims in the last listing
        self._claims_seen_at: dict[Timeline, float] = {}
        self._lost_id = ""  # the timeline that was reported as missing
        self._was_alone = len(member.state.membership.members) == 1
        self._is_forced = member.config.force_new_cluster
        self._is_probed = False
        self._is_creating = False
        # For timelines that cannot be compared: (end indexes, time they last changed, start of the wait).
        self._uncertain: tuple[list[int], float, float] | None = None

    async def find(self, known: Survey | None, start: End | None) -> Survey:
        """Return the latest timeline of this history.

        Args:
            known: the timeline that the member has used so far.
            start: where a new timeline would begin; by default after the last applied entry.
        """
        for _ in range(3):  # list before the claim, after the claim, and after the timeline
            listing = await self._list()
            found, uncertain = await self._compare(listing.own, known)
            if found is not None:
                self._uncertain = None
                self._is_forced = False
                self._is_creating = False
                self._claim = None
                self._lost_id = ""
                self.has_obsolete_claims = bool(self._claims)
                self.copies.show_activity(found, listing)
                await self._look_for_missed_data(found.timeline, listing)
                return found
            self._wait_for_claims()
            self._wait_for_others(uncertain)
            await self._create(listing, start)
        raise NotReady

    async def release_claims(self) -> None:
        """Delete obsolete claims. Errors are ignored: a leftover claim only delays the next timeline."""
        claims, self._claims = self._claims, []
        self.has_obsolete_claims = False
        await self._environment.in_thread(_delete, self._environment.archive, claims)

    async def is_own(self, found: Survey, before: Survey | None) -> bool | None:
        """Return whether a timeline has this member's history; None if the logs overlap too little to tell.

        Args:
            before: an earlier state of the timeline that is known to have this history.
        """
        ends = [found.end]
        if found.base is not None and found.base.index > found.end.index:
            ends.append(End.of_base(found.base))
        compared = 0 if before is None else before.end.index
        verdicts = [await self._has(end, compared) for end in ends if end.index > compared]
        if False in verdicts:
            return False
        place = self._backlog.notes.place
        was_own = found.timeline == self.created
        if place is not None and place.is_in(found.timeline):
            # A copied data directory has the same notes, so they prove nothing about later entries.
            was_own |= before is not None or ends[-1].index <= place.archived_index
        return True if True in verdicts or was_own else None

    async def probe(self) -> None:
        """Check once that the store is writable, and that two members cannot overwrite each other's files."""
        if not self._is_probed:
            await self._environment.in_thread(check_conditional_creation, self._environment.archive.store)
            self._is_probed = True

    async def _list(self) -> TimelineListing:
        environment = self._environment
        place = self._backlog.notes.place
        archive = environment.archive
        expected = [timeline.id for timeline in (self.created, self._claim) if timeline is not None]
        expected += [claim.parent for claim in self._claims] + ([place.timeline_id] if place else [])
        ids = list(filter(names.TIMELINE_ID.fullmatch, expected))
        listing = await environment.in_thread(find_timelines, archive, self._member.cluster_id, ids)
        self._claims = listing.claims
        if place is not None and not any(map(place.is_in, listing.own)):
            self._report_lost(place.timeline_id)
        await self._plain_text.inspect_archive(listing)
        return listing

    async def _look_for_missed_data(self, own: Timeline, listing: TimelineListing) -> None:
        """Report an earlier timeline with writes that this cluster lacks, unless a restore left them out."""
        environment = self._environment
        if own.parent or own.reason == FORCED or self._member.history_id.lineage.origin:
            return
        earlier = [timeline.id for timeline in listing.all if timeline.created_ns < own.created_ns]
        missed_id = ""
        if earlier:
            try:
                missed_id = await environment.in_thread(
                    find_data_after, environment.archive, own.start_revision, earlier
                )
            except BackupError:  # old files must not stop new uploads; the next search tries again
                return
        self._report.missed_data(own, missed_id)

    async def _look(self, known: Survey) -> Survey | None:
        return await self._environment.in_thread(look, self._environment.archive, known, lists=True)

    async def _compare(
        self, timelines: list[Timeline], known: Survey | None
    ) -> tuple[Survey | None, list[int]]:
        """Return the first timeline with this history, and the end indexes of any we cannot compare."""
        place = self._backlog.notes.place
        uncertain: list[int] = []
        for timeline in timelines:
            if self._is_left_by_force(timeline):
                continue
            before = known if known is not None and known.timeline == timeline else None
            found = await self._look(before or Survey.of_new(timeline))
            if found is None:
                if place is not None and place.is_in(timeline):
                    self._report_lost(timeline.id)
                continue
            is_own = await self.is_own(found, before)
            if is_own:
                return found, uncertain
            if is_own is None and not self._is_before_own(timeline):
                uncertain.append(found.end.index)
        return None, uncertain

    async def _has(self, end: End, compared: int) -> bool | None:
        """Return whether the member's log has the last entry of a file; None if that cannot be decided.

        Args:
            compared: the timeline is known to match up to this index, so an earlier anchor proves nothing.
        """
        backlog = self._backlog
        if end.index > backlog.last_index:
            # Archived entries are committed, so a linearizable read brings in all that this cluster archived.
            await self._environment.wait(self._catch_up)
            backlog.add_applied()
            if self._member.applied_index > backlog.last_index:
                raise NotReady
            if end.index > backlog.last_index:
                return False
        last = await backlog.entry(end.index) if end.index else None
        if last is not None and last.term != end.term:
            return False
        if end.anchor is None or end.anchor.index <= compared:
            return None
        entry = await backlog.entry(end.anchor.index)
        return None if entry is None else Anchor.of(entry) == end.anchor

    def _catch_up(self, done: Callable[[None, Exception | None], None]) -> None:
        self._member.confirm_read(lambda error: done(None, None if error is None else NotReady()))

    def _is_left_by_force(self, timeline: Timeline) -> bool:
        """Return whether `--force-new-cluster` prevents this member from continuing a timeline.

        The members that the flag removed may still write to the timeline. A timeline that was created because
        of the flag is allowed, since the flag is often left set on later restarts.
        """
        is_new = timeline == self.created or (self._was_alone and timeline.reason == FORCED)
        return self._is_forced and not is_new

    def _is_before_own(self, timeline: Timeline) -> bool:
        """Return whether a timeline is older than the timeline that this member last used.

        The cluster has abandoned such a timeline, so there is no need to wait for another member to extend
        it.
        """
        place = self._backlog.notes.place
        return place is not None and timeline.created_ns < place.created_ns

    def _wait_for_claims(self) -> None:
        """Raise ClaimPending for a while if another member is about to create the timeline."""
        now = self._member.clock()
        before = self._claims_seen_at
        self._claims_seen_at = {
            claim: before.get(claim, now) for claim in self._claims if claim != self._claim
        }
        is_alone = len(self._member.state.membership.members) == 1
        if not is_alone and any(now - since < CLAIM_WAIT_S for since in self._claims_seen_at.values()):
            raise ClaimPending

    def _wait_for_others(self, ends: list[int]) -> None:
        """Raise NotReady for a while if there are timelines that this member cannot compare with its log.

        A member that joined from a snapshot has none of their entries. If one of the timelines belongs to its
        cluster, a peer will soon archive an entry that this member also has.

        Args:
            ends: the last indexes of these timelines.
        """
        member = self._member
        if not ends or len(member.state.membership.members) == 1:
            return
        now = member.clock()
        earlier, same_since, since = self._uncertain or (ends, now, now)
        self._uncertain = ends, same_since if ends == earlier else now, since
        limit_s = UNCERTAIN_INTERVALS * self._environment.interval_s + member.request_timeout_s
        if now - self._uncertain[1] < limit_s and now - since < MOVING_FACTOR * limit_s:
            self._environment.publishing.propose(lambda _: None)  # in case the cluster is idle
            raise NotReady

    def _report_lost(self, timeline_id: str) -> None:
        if self._lost_id != timeline_id:
            self._lost_id = timeline_id
            self._report.timeline_missing(timeline_id)

    async def _create(self, listing: TimelineListing, start: End | None) -> None:
        """Create the timeline if this member holds the claim or has no peers. Otherwise create the claim."""
        environment = self._environment
        member = self._member
        self._plain_text.check()
        await self.copies.check(listing)
        await self.probe()
        # A request that failed may still take effect, so a retry uses the same timeline.
        if self.created is None or not self._is_creating:
            await self._compare_settings(listing.all)
            self.created = self._new_timeline(listing, start)
            self._is_creating = True
        timeline = self.created
        if self._claim not in listing.claims and len(member.state.membership.members) > 1:
            timeline = Timeline(
                id=listing.free_id,
                cluster_id=member.cluster_id,
                created_ns=timeline.created_ns,
                reason=CLAIM,
                parent=timeline.id,
            )
            self._claim = timeline
        await environment.in_thread(environment.archive.create_timeline, timeline)

    async def _compare_settings(self, timelines: list[Timeline]) -> None:
        """Adopt the retention of the archive's latest timeline, and warn if it has other recipients."""
        has_retention = self._member.config.is_set("backup-retention")
        if timelines and (self._environment.archive.recipients or not has_retention):
            latest = Survey.of_new(max(timelines, key=lambda timeline: timeline.created_ns))
            if (found := await self._look(latest)) is not None:
                self._backlog.notes.inherit_retention(found.retention_s)
                self._report.compare_recipients(found)

    def _new_timeline(self, listing: TimelineListing, start: End | None) -> Timeline:
        platform = self._environment.platform
        member = self._member
        backlog = self._backlog
        if start is None:
            mark = backlog.last_mark
            term = member.node.term_at(mark.index)
            if term is None:
                raise NotReady
            start = End(mark.index, term, mark.revision, backlog.anchor())
        place = backlog.notes.place
        origin = backlog.notes.origin
        parent, parent_index = (place.timeline_id, place.archived_index) if place else origin or ("", 0)
        if self._is_forced:
            reason = FORCED
        elif self._lost_id:
            reason = LOST
        elif origin is not None and place is None:
            reason = IN_PLACE if backlog.notes.source is None else ELSEWHERE
        else:
            reason = DIFFERENT if listing.own else FIRST
        return Timeline(
            id=names.random_id(platform.randrange(1 << 64)),
            cluster_id=member.cluster_id,
            created_ns=platform.unix_ns(),
            reason=reason,
            parent=parent,
            parent_index=parent_index,
            start_index=start.index,
            start_term=start.term,
            start_revision=start.revision,
            anchor=start.anchor,
            history_id=member.history_id.value,
            replaced=self._environment.read_replaced(),
        )


def _delete(archive: Archive, claims: list[Timeline]) -> None:
    for claim in claims:
        with suppress(BackupError):
            if archive.read_timeline(claim.id) == claim:
                archive.store.delete(names.timeline_name(claim.id))
