"""Collects the reports of other members, and pauses or fences this one if the rule says so.

A member exchanges reports with:

- its peers, whenever it connects to a leader. It inherits the record of a recovery from them, and the time of
  the writes on which it catches up;
- the old peer URLs that have not joined, while it leads a recovered cluster. Old members would dial it, but
  another recovery would not;
- each member of a related cluster that it has met, about once a second.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from etcdpy.api.peer.recovery import Treatment
from etcdpy.api.peer.remote_member import LINK_CHECK_S
from etcdpy.operations.fencing import asking, codec
from etcdpy.operations.fencing.asking import NoReport
from etcdpy.operations.fencing.contacts import Contacts
from etcdpy.operations.fencing.knowledge import Knowledge
from etcdpy.operations.fencing.rule import Verdict, decide
from etcdpy.server.startup.fence import Cause

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable, Iterator, Sequence

    from etcdpy.api.peer.transport import PeerTransport
    from etcdpy.foundation.metrics import Family
    from etcdpy.operations.fencing.asking import ReadEnds
    from etcdpy.operations.fencing.contacts import Contact
    from etcdpy.operations.fencing.sides import Record, Side
    from etcdpy.server.base.platform import Platform
    from etcdpy.server.runtime import Runtime
    from etcdpy.state.cluster import MemberRecord

# The longest time for which a recovered member asks before it serves.
START_DELAY_S_MAX: Final = 3.5
# After the first write, the old URLs are asked at this share of the recovery's age, within these limits.
AGE_SHARE: Final = 0.001
OLD_URLS_INTERVAL_S_MIN: Final = 5.0
OLD_URLS_INTERVAL_S_MAX: Final = 3600.0


class Guard:
    """Applies the rule to one member. It implements `api.peer.recovery.RecoveryGuard`.

    Args:
        appended_at: when the log was last changed before this start.
    """

    def __init__(
        self, runtime: Runtime, platform: Platform, transport: PeerTransport, appended_at: float
    ) -> None:
        self._member = runtime.member
        self._fence = runtime.fence
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._known = Knowledge(self._member, platform, appended_at)
        self._contacts = Contacts(self._member.log)
        self._tasks: set[asyncio.Task[None]] = set()
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._fencing: asyncio.Task[None] | None = None
        self._first_peers: Sequence[MemberRecord] = ()
        self._synced_link: object = None  # see `_link`
        self._old_urls_at = 0.0

    async def start(self, others: Sequence[MemberRecord], read_ends: ReadEnds | None) -> None:
        """Exchange reports with other members. Call this when the peer port is open, before Raft starts.

        A recovered member that has not written waits for the responses, and may be fenced afterwards.

        Args:
            others: the peers of a new member, which its log does not list yet.
        """
        self._first_peers = others
        self._known.save()
        self._ask_each(self._peer_urls())
        self._transport.periodic.every(LINK_CHECK_S, self._tick)
        own = self._known.side()
        if own.record is not None and not own.activity.has_written and self._member.node.is_alone:
            with suppress(TimeoutError):
                async with asyncio.timeout(START_DELAY_S_MAX):
                    await self._ask_before_serving(own.record, read_ends)
        if self._fencing is not None:
            await asyncio.wait([self._fencing])

    async def stop(self, *, saves: bool) -> None:
        """Cancel all requests. Call this after the member has stopped."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._known.close(saves=saves)

    def families(self) -> Iterator[Family]:
        """Yield the metrics."""
        yield from self._contacts.families()
        yield from self._known.families()

    # For the peer port.

    @property
    def is_yielding(self) -> bool:
        return self._member.node.is_paused

    def answer(self, body: bytes) -> bytes:
        """Take another member's report, and return this one's. Raises ValueError."""
        other = codec.load_side(body, self._known.clock())
        self._receive(other, other.peer_urls)
        return codec.dump_side(self._known.side(other), self._known.clock())

    def treatment(self, cluster_id: int, member_id: int, *, decides: bool) -> Treatment:
        """Return how to respond to a stream from a member of another cluster."""
        record = self._known.record
        if record is None:
            # A member that joins has the removed ids at once, but the record only after it has asked.
            may_inherit = self._synced_link is None and not self._member.node.is_alone
            return Treatment.IGNORE if may_inherit else Treatment.FENCE_IF_REMOVED
        if not record.replaces(cluster_id, member_id):
            return Treatment.IGNORE
        if decides:
            return Treatment.INVITE
        return Treatment.IGNORE if self._known.has_witnessed(cluster_id) else Treatment.FENCE_IF_REMOVED

    def invited(self, url: str) -> None:
        """Ask a member that has refused a stream, because it replaces this member's cluster."""
        if url not in self._contacts.urls:
            self._ask_each([url])

    def is_split_from(self, cluster_id: int) -> bool:
        """Return whether this member reports a split brain with a cluster."""
        split = self._contacts.having(Verdict.SPLIT_BRAIN)
        return any(contact.side.cluster_id == cluster_id for contact in split)

    # Asking.

    def _tick(self) -> None:
        if self._member.is_stopped:
            return
        self._known.save()
        link = self._link()
        if link is not None and link != self._synced_link:
            self._spawn(self._sync(link))
        if self._contacts:
            self._review()
            self._ask_each(self._contacts.urls)
        record = self._known.record
        if record is not None and self._member.is_leader and self._loop.time() >= self._old_urls_at:
            self._old_urls_at = self._loop.time() + self._old_urls_interval_s(record)
            self._ask_each(self._old_urls(record))

    def _old_urls_interval_s(self, record: Record) -> float:
        """Ask at each tick while this member may give way. Later, a host is ever less likely to return."""
        if not self._known.activity.has_written:
            return 0.0
        interval_s = AGE_SHARE * (self._known.clock() - record.time)
        return min(max(interval_s, OLD_URLS_INTERVAL_S_MIN), OLD_URLS_INTERVAL_S_MAX)

    def _link(self) -> object:
        """Return a value that changes whenever this member may catch up, or None if it has no leader."""
        leader_id = self._member.leader_id
        if not leader_id:
            return None
        write = self._known.activity.write
        guessed_index = write.index if write is not None and not write.request_id else 0
        return leader_id, self._transport.active_since(leader_id), guessed_index

    async def _sync(self, link: object) -> None:
        """Ask all peers. This is repeated at each tick until the leader has responded."""
        leader = self._member.state.membership.get(self._member.leader_id)
        await _wait_for(self._ask_each(self._peer_urls()))
        client = self._transport.client
        if self._member.is_leader or (leader and not all(map(client.has_failed, leader.peer_urls))):
            self._synced_link = link
            self._known.settle_set_aside()

    async def _ask_before_serving(self, record: Record, read_ends: ReadEnds | None) -> None:
        async def ask(url: str) -> None:
            if await self._ask(url) is NoReport.UNSUPPORTED:
                side = await asking.find_leader(self._transport.client, url, record)
                if side is not None:
                    self._receive(side, side.peer_urls)

        async def read_archive() -> None:
            if read_ends is not None:
                writer = await asking.find_archived_writer(read_ends, record, self._known.clock())
                if writer is not None:
                    self._receive(writer, ())

        began_at = self._loop.time()
        await asyncio.gather(read_archive(), *map(ask, self._old_urls(record)))
        if self._loop.time() - began_at >= asking.TIMEOUT_S:  # silent members may have uploaded meanwhile
            await read_archive()

    def _peer_urls(self) -> list[str]:
        member = self._member
        peers = member.state.membership.members or self._first_peers
        return [url for peer in peers if peer.id != member.member_id for url in peer.peer_urls]

    def _old_urls(self, record: Record) -> list[str]:
        """Return the old peer URLs that no member of this cluster has."""
        used = {url for member in self._member.state.membership.members for url in member.peer_urls}
        return [url for url in record.peer_urls if url not in used]

    def _ask_each(self, urls: Iterable[str]) -> list[asyncio.Task[None]]:
        """Send a request to each URL that has none running, and return the tasks for all of them."""

        async def ask(url: str) -> None:
            try:
                await self._ask(url)
            finally:
                del self._asking[url]

        tasks = []
        for url in urls:
            if url not in self._asking:
                self._asking[url] = self._spawn(ask(url))
            tasks.append(self._asking[url])
        return tasks

    async def _ask(self, url: str) -> Side | NoReport:
        own = self._known.side(self._contacts.side_at(url))
        other = await asking.exchange(self._transport.client, url, own, self._known.clock)
        if other is NoReport.CLOSED:
            self._contacts.remove(url)
            self._review()
        elif not isinstance(other, NoReport):
            self._receive(other, (url,))
        return other

    def _spawn(self, work: Coroutine[object, object, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # Deciding.

    def _receive(self, other: Side, urls: tuple[str, ...]) -> None:
        if self._member.is_stopped:
            return
        if other.cluster_id == self._member.cluster_id:
            self._known.learn_from_peer(other)
        elif decide(self._known.side(), other) is not Verdict.UNRELATED:
            self._known.learn_from_contact(other)
            self._contacts.add(other, urls, self._loop.time())
        self._review()

    def _review(self) -> None:
        """Decide about all contacts. A member that may have to stop takes no further write."""
        member = self._member
        if member.is_stopped or not (self._contacts or member.node.is_paused):
            return
        self._contacts.judge(self._known.side(), self._loop.time())
        self._contacts.log(self._loop.time())
        must_stop = bool(self._contacts.having(Verdict.FENCE))
        member.node.pause(must_stop or bool(self._contacts.having(Verdict.WAIT)))
        member.wakeup.wake()
        if must_stop and self._fencing is None:
            self._fencing = self._spawn(self._confirm_and_fence())

    async def _confirm_and_fence(self) -> None:
        """Ask the peers, one of which may know of a later write. Then check the log again, and stop."""
        urls = [url for contact in self._contacts.having(Verdict.FENCE) for url in contact.urls]
        await asyncio.gather(*map(self._ask, [*self._peer_urls(), *urls]))
        self._review()
        self._fencing = None
        winners = self._contacts.having(Verdict.FENCE)
        if winners and not self._member.is_stopped:
            self._stop(winners[0])

    def _stop(self, winner: Contact) -> None:
        own = self._known.side(winner.side)
        gave_way_to = "" if winner.side.replaces(own) else winner.place
        error = self._fence.mark(self._member.log, Cause(gave_way_to, own.left_out))
        self._member.fail(f"fenced by {winner.place}", error)


async def _wait_for(tasks: Sequence[asyncio.Task[None]]) -> None:
    if tasks:
        await asyncio.wait(tasks)
