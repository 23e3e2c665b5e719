"""Keeps the copy of a drill out of the archive from which it was restored.

A copy easily inherits `--backup-url`. Its timeline would look like the cluster's successor, and the next
recovery would restore the drill's writes. The command line does not show whether a restore is a drill, so the
member looks for evidence before it creates its first timeline. A member at one of the old peer URLs has taken
the old cluster's place. Any other member is a copy if an old peer URL accepts connections, or if the old
timeline has grown since the restore.

Without such evidence, a drill that cannot reach an idle source looks like a successor at new addresses. That
one needs its backup, so the member uploads. Its timeline is marked, and a recovery asks before it takes it.
"""

from etcdpy.api.peer.addresses import find_listening, share_address
from etcdpy.operations.backup.archiver.survey import Survey, TimelineListing, find_revisions
from etcdpy.operations.backup.errors import BackupError
from etcdpy.operations.backup.format import COPY, MOVED
from etcdpy.state.cluster.urls import valid_urls
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.operations.backup.archiver.notes import Notes

PAUSED = (
    "this member uploads nothing, because it is a copy of a cluster that was still in use after the restore; "
    "give it another --backup-url, or run `etcdpyctl backup now` if it has replaced that cluster"
)


class CopyGuard:
    """Decides whether one member is a copy.

    Attributes:
        is_overruled: the operator has requested a base, so a copy uploads too.
    """

    def __init__(self, environment: Environment, notes: Notes) -> None:
        self._environment = environment
        self._notes = notes
        self.is_overruled = False

    async def check(self, listing: TimelineListing) -> str:
        """Return why a new timeline may be a drill's, or "". Raises BackupError if it must not be created."""
        environment = self._environment
        notes = self._notes
        source = notes.source
        if source is None or notes.place is not None or not self._has_source(listing):
            return ""
        if not source.was_in_use:
            revisions = await environment.in_thread(find_revisions, environment.archive, source.archived)
            has_grown = any(revision > source.archived[name] for name, revision in revisions.items())
            if await environment.in_thread(share_address, source.peer_urls, self._own_urls()):
                return COPY if has_grown and not source.is_rewound else ""
            if not has_grown and not await environment.in_thread(find_listening, source.peer_urls):
                return MOVED
            # The copy must not take over the archive when its source is down for a moment.
            notes.source = source._replace(was_in_use=True)
            notes.save()
        if not self.is_overruled:
            raise BackupError(PAUSED)
        return COPY

    def show_activity(self, own: Survey, listing: TimelineListing) -> None:
        """Extend this member's timeline if another one has begun since its end.

        A copy on another network may have this cluster's peer URLs, and so pass for its successor. A recovery
        notices that mistake only if the two timelines overlap in time.
        """
        ended_ns = max(own.newest_time_ns, own.timeline.created_ns)
        if any(timeline.created_ns > ended_ns for timeline in listing.all):
            self._environment.publishing.propose(lambda _: None)

    def _has_source(self, listing: TimelineListing) -> bool:
        """Return whether this may be the source's archive. A snapshot names no timeline."""
        origin = self._notes.origin
        others = {timeline.id for timeline in listing.all if timeline not in listing.own}
        return bool(others) if origin is None else origin.timeline_id in others

    def _own_urls(self) -> list[str]:
        """Return the peer URLs of this cluster. A copy may have its source's URL without listening there."""
        member = self._environment.member
        config = member.config
        ports = {url.port for url in config.listen_peer_urls}
        urls = [
            url
            for record in member.state.membership.members
            for url in valid_urls(record.peer_urls)
            if record.id != member.member_id or url.port in ports
        ]
        if config.is_set("initial-advertise-peer-urls"):
            urls += config.initial_advertise_peer_urls
        return [*urls, *config.listen_peer_urls]
