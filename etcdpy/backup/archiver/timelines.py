"""Finds the timeline of this member's history in the archive, or begins one.

The cluster id does not identify a history: a cluster that was restored with the same flags has the same id,
and so has a copy of a data directory. So the end of a timeline is compared with the member's log.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.backup.archiver.backlog import NotReady
from etcdpy.backup.archiver.survey import End, Survey, find_timelines, look
from etcdpy.backup.archiver.tasks import Callback, in_thread
from etcdpy.backup.format import Anchor, Timeline
from etcdpy.backup.store import check_conditional_creation

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.backup.archiver.backlog import Backlog
    from etcdpy.backup.archiver.environment import Environment

FIRST = "the first backup of this cluster"
FORCED = "--force-new-cluster"
DIFFERENT = "the cluster's log does not continue an earlier timeline"
# Intervals for which a member that cannot compare a timeline waits for another member to continue it.
UNCERTAIN_INTERVALS = 4
# The wait is longer by this factor while the timeline grows: the other member may be uploading a backlog.
MOVING_FACTOR = 10


class Timelines:
    """Chooses the timeline of one member. Its coroutines raise BackupError and NotReady.

    Attributes:
        created: the last timeline that this member has tried to create.
    """

    def __init__(self, environment: Environment, backlog: Backlog) -> None:
        self._environment = environment
        self._member = member = environment.member
        self._backlog = backlog
        self.created: Timeline | None = None
        self._was_alone = len(member.state.membership.members) == 1
        self._is_forced = member.config.force_new_cluster
        self._is_probed = self._is_creating = False
        # The ends that could not be compared, since when they are the same, and the first such time.
        self._uncertain: tuple[list[int], float, float] | None = None

    async def find(self, known: Survey | None, start: End | None) -> Survey:
        """Return the latest timeline of this history.

        Args:
            known: the timeline that the member has used so far.
            start: where a new timeline begins; by default behind the last applied entry.
        """
        environment = self._environment
        while True:
            search = partial(find_timelines, environment.archive, self._member.cluster_id)
            timelines, new_id = await in_thread(environment.worker, search)
            uncertain = []
            for timeline in timelines:
                if self._is_left_by_force(timeline):
                    continue
                before = known if known is not None and known.timeline == timeline else None
                job = partial(look, environment.archive, before or Survey.of_new(timeline), lists=True)
                found = await in_thread(environment.worker, job)
                is_own = found is not None and await self.is_own(found, before)
                if found is not None and is_own:
                    self._uncertain, self._is_forced, self._is_creating = None, False, False
                    return found
                if found is not None and is_own is None and not self._is_before_own(timeline):
                    uncertain.append(found.end.index)
            self._wait_for_others(uncertain)
            await self._create(new_id, timelines, start)

    async def is_own(self, found: Survey, before: Survey | None) -> bool | None:
        """Return whether a timeline has this member's history; None if its log is too short to tell.

        Args:
            before: an earlier state of the timeline, which had this history.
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
            # A copy of a data directory has the notes too, so they say nothing about what came later.
            was_own |= before is not None or ends[-1].index <= place.archived_index
        return True if True in verdicts or was_own else None

    async def probe(self) -> None:
        """Check once that the store is writable, and that two members cannot overwrite each other's files."""
        if not self._is_probed:
            store = self._environment.archive.store
            await in_thread(self._environment.worker, partial(check_conditional_creation, store))
            self._is_probed = True

    async def _has(self, end: End, compared: int) -> bool | None:
        """Return whether the member's log has the entry at which a file ends; None if it cannot tell.

        Args:
            compared: up to this index the timeline is known to be the member's, so that proves nothing new.
        """
        backlog = self._backlog
        if end.index > backlog.last_index:
            # Whatever a member of this cluster has archived is committed.
            await Callback(self._catch_up)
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
        """Return whether `--force-new-cluster` forbids this member to continue a timeline.

        The members that the flag has removed may still write to it. A timeline that was begun for the flag is
        allowed, because the flag is often still set at later starts.
        """
        is_new = timeline == self.created or (self._was_alone and timeline.reason == FORCED)
        return self._is_forced and not is_new

    def _is_before_own(self, timeline: Timeline) -> bool:
        """Return whether a timeline is older than the one that this member has last used.

        The cluster has left it, so there is no need to wait for another member to continue it.
        """
        place = self._backlog.notes.place
        return place is not None and timeline.created_ns < place.created_ns

    def _wait_for_others(self, ends: list[int]) -> None:
        """Raise NotReady for a while if there are timelines that this member cannot compare with its log.

        A member that has joined with a snapshot has none of their entries. If one of them is its cluster's,
        another member will soon archive an entry that both have.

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
            member.background.publishing.propose(lambda _: None)  # in case the cluster is idle
            raise NotReady

    async def _create(self, new_id: str, others: list[Timeline], start: End | None) -> None:
        environment, member, backlog = self._environment, self._member, self._backlog
        await self.probe()
        if start is None:
            mark = backlog.last_mark
            term = member.node.term_at(mark.index)
            if term is None:
                raise NotReady
            start = End(mark.index, term, mark.revision, backlog.anchor())
        place = backlog.notes.place
        parent = place if place is not None and any(map(place.is_in, others)) else None
        # An attempt that has failed may still arrive.
        if self.created is None or self.created.id != new_id or not self._is_creating:
            self._is_creating = True
            self.created = Timeline(
                id=new_id,
                cluster_id=member.cluster_id,
                created_ns=environment.platform.unix_ns(),
                reason=FORCED if self._is_forced else DIFFERENT if others else FIRST,
                parent=parent.timeline_id if parent else "",
                parent_index=parent.archived_index if parent else 0,
                start_index=start.index,
                start_term=start.term,
                start_revision=start.revision,
                anchor=start.anchor,
            )
        await in_thread(environment.worker, partial(environment.archive.create_timeline, self.created))
