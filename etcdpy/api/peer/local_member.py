"""The peer port's interface to the local member: `PeerApi` plus snapshot transfer."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from functools import partial
from typing import Protocol

from etcdpy.api.callbacks import result_of
from etcdpy.api.peer.errors import Refused
from etcdpy.api.peer.headers import HISTORY_ID_MISMATCH
from etcdpy.api.peer.snapshot_uploads import SnapshotUploads
from etcdpy.server.agreement.copies import Checked, Recipient
from etcdpy.server.interfaces.damage import REPAIR_CONTEXT
from etcdpy.server.peer_api import PeerApi
from etcdpy.server.snapshots import BadSnapshot, ReceivedDatabases, SnapshotReader
lazy from etcdpy.raft.messages import Message
lazy from etcdpy.server.interfaces.scheduler import Scheduler
lazy from etcdpy.server.member.origin import Lineage
lazy from etcdpy.server.runtime import Runtime

# Snapshot bytes read per scheduler step. This is small enough to keep a step under its row limit.
STEP_BYTES = 32 * 1024


class Database(Protocol):
    """The database of an outgoing snapshot."""

    @property
    def size_bytes(self) -> int:
        """Total size."""

    @property
    def records_page(self) -> int:
        """The page where the sorted records start, so that the receiver can convert them on arrival."""

    async def read(self, size: int, /) -> bytes:
        """Return the next `size` bytes (fewer at the end). Raises OSError if the snapshot was aborted."""

    def close(self) -> None:
        """Release the snapshot, whether or not it was read to the end."""


class LocalMember(PeerApi, ABC):
    """The local member as the peer port sees it. The simulator implements snapshot transfer differently."""

    @abstractmethod
    async def receive_snapshot(
        self, message: Message, database: AsyncIterator[bytes], records_page: int | None, lineage: Lineage
    ) -> None:
        """Write and fsync the database of a snapshot message, then pass the message to Raft.

        Args:
            records_page: the sender's `Database.records_page`, or None if it was not sent.
            lineage: the sender's history id and origin.

        Raises:
            OSError: the database could not be stored.
            Refused: this member learned a conflicting history id during the transfer.
        """

    async def open_snapshot(self, message: Message) -> tuple[Message, Database]:
        """Compare this member's data with that of the others, and create a snapshot.

        The caller must call `report_snapshot` afterwards, even if this method fails.

        Returns:
            `message` with the snapshot's metadata filled in, and the database.

        Raises:
            OSError: the snapshot could not be created, or must not be sent.
        """
        background = self._runtime.background
        recipient = Recipient(message.to, message.context == REPAIR_CONTEXT)
        background.transfers.running += 1
        await self._check(partial(background.copies.check_records, recipient))
        full, database = await self._create_snapshot(message)
        assert full.snapshot is not None, full
        try:
            await self._check(partial(background.copies.check_entries, recipient, full.snapshot.index))
        except BaseException:
            database.close()
            raise
        return full, database

    async def _check(self, check: Callable[[Checked], None]) -> None:
        if self.member.is_stopped:
            raise OSError("the member has stopped")
        obstacle: str = await result_of(lambda done: self.member.run(partial(check, done)))
        if obstacle:
            raise OSError(obstacle)

    @abstractmethod
    async def _create_snapshot(self, message: Message) -> tuple[Message, Database]:
        """Like `open_snapshot`, but without a comparison."""


class _ScheduledReader:
    """Implements `Database`. Reads run as scheduler steps, because encoding records takes CPU time."""

    def __init__(self, reader: SnapshotReader, scheduler: Scheduler) -> None:
        self._reader = reader
        self._scheduler = scheduler
        self.size_bytes = reader.size_bytes
        self.records_page = reader.records_page
        self.close = reader.close

    async def read(self, size: int, /) -> bytes:
        result: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._scheduler.add(partial(self._read_step, result, [], size))
        return await result

    def _read_step(self, result: asyncio.Future[bytes], parts: list[bytes], missing: int) -> None:
        if result.done():
            return
        try:
            parts.append(self._reader.read(min(missing, STEP_BYTES)))
        except Exception as error:  # noqa: BLE001  # raised again where the result is awaited
            result.set_exception(error)
            return
        if parts[-1] and len(parts[-1]) < missing:
            self._scheduler.add(partial(self._read_step, result, parts, missing - len(parts[-1])))
        else:
            result.set_result(b"".join(parts))


class LocalMemberAdapter(LocalMember):
    """The `LocalMember` of a real server, whose snapshots are files."""

    def __init__(self, runtime: Runtime, received: ReceivedDatabases) -> None:
        super().__init__(runtime)
        self._uploads = SnapshotUploads(received, type(self.member.state.extension))

    async def _create_snapshot(self, message: Message) -> tuple[Message, Database]:
        """Create a snapshot of the applied state, for a follower that needs compacted log entries."""
        made: asyncio.Future[SnapshotReader] = asyncio.get_running_loop().create_future()

        def done(file: SnapshotReader | None, error: Exception | None) -> None:
            if made.done():
                if file is not None:
                    file.close()
            elif file is not None:
                made.set_result(file)
            else:
                made.set_exception(OSError(str(error)))

        self._runtime.snapshots.open(done, is_for_follower=True)
        file = await made
        return replace(message, snapshot=file.head), _ScheduledReader(file, self.member.scheduler)

    async def receive_snapshot(
        self, message: Message, database: AsyncIterator[bytes], records_page: int | None, lineage: Lineage
    ) -> None:
        """Store the received database in our format before Raft processes the message."""
        snapshot = message.snapshot
        member = self.member
        if snapshot is None or not self.wants_snapshot(message):
            raise BadSnapshot("not for this member, or not wanted now")
        fields = {"from": f"{message.from_:x}", "snapshot-index": snapshot.index}
        member.log.info("receiving database snapshot", **fields)
        started = member.clock()
        size = await self._uploads.store(message.from_, snapshot, database, records_page)
        member.metrics.received_databases_s.observe(member.clock() - started)
        member.log.info("received and saved database snapshot", **fields, bytes=size)
        if self.history_id.refuses(lineage):
            raise Refused(412, HISTORY_ID_MISMATCH)
        self.received_snapshot(message, lineage)
