"""Two fake members whose real peer ports are connected to each other."""

import asyncio
import json
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.api.peer.listener import PeerListener
from etcdpy.api.peer.transport import PeerTransport
from etcdpy.config.logs.logger import Logger
from etcdpy.net.http1.listening import close_listeners
from etcdpy.raft.messages import Message, MessageType
from etcdpy.server.member.history_id import HistoryId
from tests.simulation.disk import SimDisk
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine

    from etcdpy.server.member.origin import Lineage

CLUSTER = 0xABCDEF
DEADLINE_S = 60


class FakeDatabase:
    """The database of an outgoing snapshot."""

    size_bytes = 40_000
    records_page = 26

    def __init__(self) -> None:
        self._data = b"page" * 10_000

    async def read(self, size: int, /) -> bytes:
        data, self._data = self._data[:size], self._data[size:]
        return data

    def close(self) -> None:
        self._data = b""


class FakeMember:
    """A `LocalMember` that records what it receives."""

    def __init__(self, member_id: int) -> None:
        self.member_id = member_id
        self.cluster_id = CLUSTER
        disk = SimDisk()
        disk.make_directory(Path("/wal"))
        self.history_id = HistoryId(disk, Path("/wal"), Logger.silent(), 0)
        self.received: asyncio.Queue[Message] = asyncio.Queue()
        self.unreachable: asyncio.Queue[int] = asyncio.Queue()
        self.snapshots: asyncio.Queue[tuple[int, bool]] = asyncio.Queue()
        self.databases: list[bytes] = []
        self.removed: set[int] = set()
        self.is_told_removed = asyncio.Event()

    def step(self, message: Message) -> None:
        self.received.put_nowait(message)

    def report_unreachable(self, member_id: int) -> None:
        self.unreachable.put_nowait(member_id)

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        self.snapshots.put_nowait((member_id, ok))

    def is_removed(self, member_id: int) -> bool:
        return member_id in self.removed

    def report_urls(self, member_id: int, urls: list[str]) -> bool:
        return False

    def permanently_removed(self) -> None:
        self.is_told_removed.set()

    def members_json(self) -> bytes:
        return b"[]\n"

    def version_json(self) -> bytes:
        return b"{}"

    def renew_lease(self, data: bytes, done: Callable[[int, bytes], None]) -> None:
        done(404, b"lease not found")

    def lease_time_to_live(self, data: bytes, done: Callable[[int, bytes], None]) -> None:
        done(200, data)

    def promote(self, member_id: int, token: str, done: Callable[[int, bytes], None]) -> None:
        done(200, str(member_id).encode())

    def hash_kv(self, revision: int, done: Callable[[int, bytes], None]) -> None:
        done(200, json.dumps({"hash": revision}).encode())

    def downgrade_enabled(self, done: Callable[[int, bytes], None]) -> None:
        done(200, b"false")

    async def receive_snapshot(
        self, message: Message, database: AsyncIterator[bytes], records_page: int | None, lineage: Lineage
    ) -> None:
        assert records_page in (None, FakeDatabase.records_page)
        self.databases.append(b"".join([chunk async for chunk in database]))
        self.step(message)

    async def open_snapshot(self, message: Message) -> tuple[Message, FakeDatabase]:
        return message, FakeDatabase()


class Peer:
    """The peer port of one fake member."""

    def __init__(self, member_id: int) -> None:
        self.member = FakeMember(member_id)
        self.url = ""

    async def start(self, port: int = 0, log: Logger | None = None) -> None:
        self.transport = PeerTransport(self.member, ["http://127.0.0.1:1"], Logger.silent())
        self.listener = PeerListener(self.member, self.transport, log or Logger.silent())
        loop = asyncio.get_running_loop()
        self.server = await loop.create_server(self.listener.server, "127.0.0.1", port)
        self.url = f"http://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def stop(self) -> None:
        await self.transport.stop()
        await close_listeners([self.server])
        await self.listener.server.close(0.01)
        await self.server.wait_closed()


@asynccontextmanager
async def pair() -> AsyncIterator[tuple[Peer, Peer]]:
    one, two = Peer(1), Peer(2)
    await one.start()
    await two.start()
    try:
        yield one, two
    finally:
        await one.stop()
        await two.stop()


async def connect(one: Peer, two: Peer) -> None:
    """Add both to each other's configuration and wait until all four streams are open."""
    one.transport.add(2, [two.url])
    two.transport.add(1, [one.url])
    for peer, other in ((one, 2), (two, 1)):
        remote = peer.transport.find(other)
        assert remote is not None
        await wait_until(lambda remote=remote: remote.has_streams)


def run(test: Callable[[], Coroutine[object, object, None]]) -> None:
    asyncio.run(asyncio.wait_for(test(), DEADLINE_S))


def heartbeat(to: int, from_: int, term: int = 1) -> Message:
    return Message(MessageType.HEARTBEAT, to=to, from_=from_, term=term)
