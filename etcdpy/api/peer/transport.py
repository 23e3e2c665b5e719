"""Sends Raft messages to the other members, and tracks which of them are connected."""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from etcdpy.api.peer.headers import identity_headers, request_headers
from etcdpy.api.peer.metrics import TransportMetrics
from etcdpy.api.peer.remote_member import LINK_CHECK_S, READ_TIMEOUT_S, WRITE_TIMEOUT_S, RemoteMember
from etcdpy.api.peer.streams import stream_messages
from etcdpy.foundation.periodic import PeriodicActions
from etcdpy.net.http1.client import HttpClient
from etcdpy.net.tasks import Tasks
lazy from etcdpy.api.peer.local_member import LocalMember
lazy from etcdpy.api.peer.recovery import RecoveryGuard
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.raft.messages import Message


class PeerTransport:
    """Implements the Raft loop's `Transport`, with one `RemoteMember` for each other member.

    Args:
        peer_urls: our advertised peer URLs, sent to members whose configuration does not contain us yet.
        client: sends all requests, and is closed by `stop`.

    Attributes:
        periodic: runs the checks of all links, about once a second.
        on_check: called with the current time at each check.
        guard: set it before any member is added.
    """

    def __init__(
        self,
        local_member: LocalMember,
        peer_urls: list[str],
        log: Logger,
        client: HttpClient | None = None,
        *,
        read_timeout_s: float = READ_TIMEOUT_S,
        write_timeout_s: float = WRITE_TIMEOUT_S,
    ) -> None:
        self._local_member = local_member
        self._write_timeout_s = write_timeout_s
        self._log = log
        self.metrics = TransportMetrics(local_member.member_id)
        self._headers = request_headers(local_member.member_id, local_member.cluster_id, peer_urls)
        self._remotes: dict[int, RemoteMember] = {}
        # Members that send requests to us but are not in our configuration yet.
        self._unconfigured: dict[int, RemoteMember] = {}
        # Tasks that close the connections to members that have been removed.
        self._stopping = Tasks()
        self._read_timeout_s = read_timeout_s
        self.client = client or HttpClient()
        self._loop = asyncio.get_running_loop()
        self.on_check: Callable[[float], None] | None = None
        self.guard: RecoveryGuard | None = None
        self.periodic = PeriodicActions(self._loop)
        self.periodic.every(LINK_CHECK_S, self._check_links)
        local_member.history_id.on_learned = self._announce_history_id
        self._announce_history_id()

    def _announce_history_id(self) -> None:
        """Add our lineage to the headers that we send to all peers, and recheck the open streams."""
        local = self._local_member
        self._headers.update(identity_headers(local.cluster_id, local.history_id.lineage))
        for remote in self._remotes.values():
            remote.recheck_history_id()

    def send(self, messages: Sequence[Message]) -> None:
        """Send a batch of messages, leaving out any that are redundant."""
        for member_id, batch in stream_messages(self._remotes, messages).items():
            remote = self._remotes.get(member_id)
            # Applying a removal ends a configured member's connections, but not those of the others.
            if remote is None and not self._local_member.is_removed(member_id):
                remote = self._unconfigured.get(member_id)
            if remote is not None:
                remote.send(*batch)

    # Members.

    def add(self, member_id: int, urls: Iterable[str]) -> None:
        """Add a member of the configuration and open streams to it."""
        if member_id == self._local_member.member_id or member_id in self._remotes:
            return
        unconfigured = self._unconfigured.pop(member_id, None)
        if unconfigured is not None:
            self._stop_later(unconfigured)
        self._remotes[member_id] = self._create_remote(member_id, urls, opens_streams=True)

    def add_unconfigured(self, member_id: int, urls: Iterable[str]) -> None:
        """Add a member that contacts us before it is in our configuration. We open no streams to it."""
        is_known = (
            member_id in self._remotes
            or member_id in self._unconfigured
            or member_id == self._local_member.member_id
        )
        if not is_known and not self._local_member.is_removed(member_id):
            self._unconfigured[member_id] = self._create_remote(member_id, urls, opens_streams=False)

    def _create_remote(self, member_id: int, urls: Iterable[str], *, opens_streams: bool) -> RemoteMember:
        return RemoteMember(
            member_id,
            list(urls),
            self._local_member,
            self.client,
            self._headers,
            self._log,
            self.metrics,
            opens_streams=opens_streams,
            read_timeout_s=self._read_timeout_s,
            guard=self.guard,
        )

    def remove(self, member_id: int) -> None:
        """Close the connections to a member that has left the configuration."""
        remote = self._remotes.pop(member_id, None)
        if remote is not None:
            self._stop_later(remote)

    def find(self, member_id: int) -> RemoteMember | None:
        """Return the `RemoteMember` of a configured member, or None if there is none."""
        return self._remotes.get(member_id)

    def active_since(self, member_id: int) -> float | None:
        remote = self._remotes.get(member_id)
        return None if remote is None else remote.active_since

    def is_connected_both_ways(self, member_id: int) -> bool:
        remote = self._remotes.get(member_id)
        return remote is not None and remote.is_connected_both_ways

    def is_lost(self, member_id: int) -> bool:
        remote = self._remotes.get(member_id)
        return remote is not None and remote.is_lost

    def is_gone(self, member_id: int) -> bool:
        remote = self._remotes.get(member_id)
        return remote is not None and remote.is_gone

    def active_count(self) -> int:
        """Return the number of connected members."""
        return sum(remote.active_since is not None for remote in self._remotes.values())

    def longest_connected(self, member_ids: Iterable[int]) -> int | None:
        """Return which of these members has been connected for the longest time."""
        since = {member_id: self.active_since(member_id) for member_id in member_ids}
        connected = [(at, member_id) for member_id, at in since.items() if at is not None]
        return min(connected)[1] if connected else None

    def ids(self) -> list[int]:
        """Return the ids of the other members of the configuration, ascending."""
        return sorted(self._remotes)

    def _check_links(self) -> None:
        now = self._loop.time()
        for remote in self._remotes.values():
            remote.check_link(now, self._write_timeout_s)
        self.client.postpone_timeouts(now + 2 * LINK_CHECK_S)
        if self.on_check is not None:
            self.on_check(now)

    def _stop_later(self, remote: RemoteMember) -> None:
        # Use a new task, because the caller may be one of `remote`'s reader tasks, which cannot await itself.
        self._stopping.start(self._loop, remote.stop())

    async def stop(self) -> None:
        """Close all connections."""
        self.periodic.stop()
        self.on_check = None
        self.guard = None
        remotes = [*self._remotes.values(), *self._unconfigured.values()]
        self._remotes.clear()
        self._unconfigured.clear()
        await asyncio.gather(*self._stopping, *(remote.stop() for remote in remotes))
        await self.client.close()
