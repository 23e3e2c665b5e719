"""Keeps the copy of a drill out of the archive from which it was restored.

A copy easily inherits `--backup-url`. It pauses its uploads if an old peer URL accepts connections, or if the
old timeline has grown since the restore. A member at one of the old peer URLs never pauses, because it may be
a successor, which needs its backup. So a drill can still upload; see `catalog.doubt_about_latest`.
"""

from etcdpy.api.peer.addresses import find_listening, share_address
from etcdpy.operations.backup.archiver.survey import Survey, TimelineListing, find_revisions
from etcdpy.operations.backup.errors import BackupError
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

    async def check(self, listing: TimelineListing) -> None:
        """Raise BackupError if this member is a copy, and must not create its first timeline."""
        environment = self._environment
        notes = self._notes
        source = notes.source
        if source is None or notes.place is not None or self.is_overruled or not self._has_source(listing):
            return
        if not source.was_in_use:
            if await environment.in_thread(share_address, source.peer_urls, self._own_urls()):
                return
            revisions = await environment.in_thread(find_revisions, environment.archive, source.archived)
            has_grown = any(revision > source.archived[name] for name, revision in revisions.items())
            if not has_grown and not await environment.in_thread(find_listening, source.peer_urls):
                return
            # The copy must not take over the archive when its source is down for a moment.
            notes.source = source._replace(was_in_use=True)
            notes.save()
        raise BackupError(PAUSED)

    def show_activity(self, own: Survey, listing: TimelineListing) -> None:
        """Extend this member's timeline if another one has begun since its end.

        A drill on another network may use `--in-place`, and so pass for this cluster's successor. A recovery
        notices that only if the two timelines overlap in time.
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
