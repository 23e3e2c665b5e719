"""Connects a simulated member to the production peer port, and passes its messages to the checkers.

All formats are as in production, except for a snapshot's database, because the simulated backend has no file.
"""

import marshal
from dataclasses import replace
from io import BytesIO
from typing import TYPE_CHECKING, cast

from etcdpy.api.peer.local_member import LocalMember
from etcdpy.api.v2.extension import V2Extension
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import LeaseKeepAliveRequest
from etcdpy.raft.messages import MessageType
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.snapshots import BadSnapshot, describe
from etcdpy.state.mvcc.key_counts import KeyCounts
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES, depth_of, encode_entry, link, sum_of_key
from etcdpy.state.mvcc.records import REVISION_BYTES, is_tombstone
from etcdpy.storage.backend import Bucket, DamagedRecord
from etcdpy.storage.backend.checksums import record_sum
from tests.simulation.backend import MemoryBackend
from tests.simulation.database import Database

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Sequence

    from etcdpy.raft.messages import Message
    from etcdpy.server.member.origin import Lineage
    from etcdpy.server.peer_api import Respond
    from etcdpy.storage.backend import Backend, BackendError
    from tests.simulation.machine import Process

# Later marshal formats depend on reference counts, which would make the snapshot size nondeterministic.
MARSHAL_VERSION = 2
SNAPSHOT_PIECE_BYTES = 2000
# Maximum delay before the duplicate of a message is sent.
REPEAT_S_MAX = 0.5
_SENT_ONCE = (MessageType.PROP, MessageType.SNAP)


class CheckedSender:
    """Wraps the production `Transport` to check all messages and to duplicate some.

    Raft must tolerate duplicates of every message except proposals. etcd 3.5.1 really does duplicate read
    index requests.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._send = process.peers.transport.send

    def send(self, messages: Sequence[Message]) -> None:
        """Send the messages, after checking them and scheduling random duplicates."""
        world = self._world
        process = self._process
        rng = world.rng
        repeat = world.network.repeat
        for message in messages:
            kind = message.type
            world.raft_checker.sent(process.machine.id, message)
            if kind is MessageType.APP and message.index < process.node.first_index - 1:
                world.events["entries from the write-ahead log"] += 1
            if (
                repeat
                and kind not in _SENT_ONCE
                and (kind is MessageType.READ_INDEX or rng.random() < repeat)
            ):
                process.call_later(REPEAT_S_MAX * rng.random(), self._send, [message])
        self._send(messages)


class _OutgoingDatabase(BytesIO):
    """Implements `peer.local_member.Database`.

    A real receiver computes the checksums and the index from the records. So the checksums are left out, and
    the index is sent without its damage.
    """

    records_page = 0

    def __init__(self, database: Database, rows_max: int) -> None:
        sent = database.copy()
        for (bucket, key), original in database.originals.items():
            if bucket != Bucket.KEY:
                sent.buckets[bucket][key] = original
        if database.is_faulty:
            _rebuild_index(sent, rows_max)
        sent.buckets[Bucket.SUMS].clear()
        super().__init__(marshal.dumps(vars(sent), MARSHAL_VERSION))
        self.size_bytes = len(self.getvalue())

    async def read(self, size: int, /) -> bytes:  # type: ignore[override]
        return super().read(min(size, SNAPSHOT_PIECE_BYTES))


def _rebuild_index(database: Database, rows_max: int) -> None:
    """Derive INDEX, LINKS and COUNTS from the records, because writes may have passed their damage on."""
    for bucket in (Bucket.INDEX, Bucket.LINKS, Bucket.COUNTS):
        database.buckets[bucket].clear()
    memory = MemoryBackend(database, lambda _: None, lambda *_: None)
    backend = cast("Backend", memory)
    counts = KeyCounts(backend, 2 * rows_max)
    for record, data in sorted(database.buckets[Bucket.KEY].items()):
        kv = KeyValue.FromString(data)
        revision = record[:REVISION_BYTES]
        old = backend.get(Bucket.INDEX, kv.key)
        depth = 1 if old is None else depth_of(backend, old) + 1
        if old is not None:
            link(backend, revision, old, depth)
        was_live = old is not None and len(old) != TOMBSTONE_BYTES
        is_live = not is_tombstone(record)
        entry = (
            encode_entry(sum_of_key(kv.key), revision, kv.create_revision, kv.version, kv.lease, depth)
            if is_live
            else record
        )
        backend.put(Bucket.INDEX, kv.key, entry)
        if is_live != was_live:
            (counts.add if is_live else counts.remove)(kv.key)
    for bucket in (Bucket.INDEX, Bucket.LINKS, Bucket.COUNTS):
        database.buckets[bucket] = dict(memory.items(bucket))


class SimLocalMember(LocalMember):
    """A `LocalMember` with simulated databases.

    Attributes:
        renewed_at: for each lease id, when this member last received or answered a forwarded renewal. This
            can be long after the sender timed out.
    """

    def __init__(self, process: Process) -> None:
        super().__init__(process.runtime)
        self._process = process
        self._world = process.world
        self.renewed_at: dict[int, float] = {}

    def step(self, message: Message) -> None:
        """Trace and process a raft message."""
        self._world.trace(message)
        super().step(message)

    def renew_lease(self, data: bytes, done: Respond) -> None:
        """Handle POST /leases."""
        super().renew_lease(data, self._timing([LeaseKeepAliveRequest.FromString(data).ID], done))

    def renew_leases(self, data: bytes, done: Respond) -> None:
        """Handle a batch of renewals."""
        super().renew_leases(data, self._timing(renewal_batches.decode(data) or (), done))

    def _timing(self, lease_ids: Iterable[int], done: Respond) -> Respond:
        def answered(status: int, body: bytes) -> None:
            self.renewed_at.update(dict.fromkeys(lease_ids, self._world.clock.now))
            done(status, body)

        self.renewed_at.update(dict.fromkeys(lease_ids, self._world.clock.now))
        return answered

    async def _create_snapshot(self, message: Message) -> tuple[Message, _OutgoingDatabase]:
        """Return a snapshot of the current state instead of Raft's older one, as the real server does."""
        backend = self._process.backend
        flushed = self._process.loop.create_future()

        def take_view(error: BackendError | None) -> None:
            if flushed.done():
                return
            view = backend.view()
            try:
                view.check_records()
            except DamagedRecord as damage:
                if error is None:
                    self.member.report_damage(damage)
            if error is None and not self.member.state.damage.is_found:
                head = describe(view, V2Extension)[0]
                flushed.set_result(
                    (head, _OutgoingDatabase(self._process.machine.database, self._world.rows_max))
                )
            else:
                flushed.set_exception(OSError(str(error or "the database is damaged")))

        backend.flush(take_view)
        head, database = await flushed
        return replace(message, snapshot=head), database

    async def receive_snapshot(
        self, message: Message, database: AsyncIterator[bytes], records_page: int | None, lineage: Lineage
    ) -> None:
        """Store the received database, then process the snapshot message."""
        if message.snapshot is None or not self.wants_snapshot(message):
            raise BadSnapshot("not for this member")
        received = Database()
        vars(received).update(marshal.loads(b"".join([piece async for piece in database])))
        for key, data in received.buckets[Bucket.KEY].items():
            self._world.store_checker.record(key, data)
            received.buckets[Bucket.SUMS][key] = record_sum(data)
        self._world.events["snapshot"] += 1
        if self.member.state.applier.is_busy:
            self._world.events["snapshot during a large entry"] += 1
        self._process.machine.received[message.snapshot.index] = received
        self.received_snapshot(message, lineage)
