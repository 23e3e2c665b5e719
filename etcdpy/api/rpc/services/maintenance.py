"""The Maintenance service (etcdserverpb.Maintenance): status, alarms, defragmentation, hashes, snapshots."""

from functools import partial
from hashlib import sha256
from time import perf_counter
from typing import Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import check_admin, check_user
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.api.rpc.services.base import Service, run_read
from etcdpy.foundation.paths import is_present
from etcdpy.proto.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DowngradeRequest,
    HashKVRequest,
    HashKVResponse,
    HashResponse,
    MoveLeaderRequest,
    SnapshotRequest,
    SnapshotResponse,
)
from etcdpy.server.interfaces.errors import Stopped, UnknownMethod
from etcdpy.server.snapshots.stream import SnapshotAborted
from etcdpy.server.startup.bootstrap import layout
from etcdpy.server.startup.fence import RECORD_NAME
from etcdpy.state.auth import AuthError
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Bucket
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.services.health import Health
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.interfaces.scheduler import Scheduler
lazy from etcdpy.server.snapshots import SnapshotReader
lazy from etcdpy.state.mvcc import HashKV, Store

UNKNOWN_ALARM: Final = "etcdserver: unknown alarm type"
SNAPSHOT_CHUNK_BYTES: Final = 32 * 1024
# Streaming a snapshot pauses at this many unsent bytes, until the client has read some of them.
SNAPSHOT_PENDING_BYTES_MAX: Final = 1024 * 1024


class Maintenance(Service):
    """Handles maintenance RPCs for this member and its data."""

    def __init__(self, member: MemberView, health: Health | None = None) -> None:
        """Create the service. If `health` is given, it reports NOT_SERVING during defragmentation."""
        super().__init__(member)
        self._health = health

    def methods(self) -> list[Method]:
        service = "/etcdserverpb.Maintenance/"
        return [
            Method(service + "Alarm", RpcType.UNARY, self.alarm, while_damaged=True),
            Method(service + "Status", RpcType.UNARY, self.status, OnLearner.ALWAYS, while_damaged=True),
            Method(service + "Defragment", RpcType.UNARY, self.defragment),
            Method(service + "Hash", RpcType.UNARY, self.hash),
            # A member whose data differs from the majority's still returns its hash, so that the operator can
            # compare. If its database is damaged, the hashing itself fails the call.
            Method(service + "HashKV", RpcType.UNARY, self.hash_kv, while_damaged=True),
            Method(service + "Snapshot", RpcType.SERVER_STREAM, self.snapshot, OnLearner.ALWAYS),
            Method("/etcdpy.Learner/CatchUp", RpcType.UNARY, self.catch_up, OnLearner.ALWAYS),
            Method("/etcdpy.Recovery/Describe", RpcType.UNARY, self.describe_recovery),
            Method(service + "MoveLeader", RpcType.UNARY, self.move_leader, while_damaged=True),
            Method(service + "Downgrade", RpcType.UNARY, self.downgrade),
        ]

    def alarm(self, call: Call, data: bytes) -> None:
        """List, raise or clear alarms."""
        request = decode_request(AlarmRequest, data)
        if request.action == AlarmRequest.GET:
            check_user(self._member, call)
        else:
            check_admin(self._member, call)
        if not AlarmRequest.GET <= request.action <= AlarmRequest.DEACTIVATE:
            raise UnknownMethod
        if request.action == AlarmRequest.ACTIVATE and request.alarm not in AlarmType.values():
            raise RpcError(Code.INVALID_ARGUMENT, UNKNOWN_ALARM)  # would crash the Go members of the cluster
        member = self._member
        if request.action == AlarmRequest.GET and (member.guard.is_halted or member.guard.is_stalled):
            alarms = member.state.alarms.list(request.alarm)  # a proposal would not be applied
            self.respond(call, AlarmResponse(alarms=alarms), member.state.store.revision)
        elif member.guard.is_halted:
            member.guard.check_serving()
        else:
            self.propose(call, "alarm", request)

    def status(self, call: Call, data: bytes) -> None:
        """Respond with the status of this member."""
        check_user(self._member, call)
        member = self._member
        call.reply(self.header(member.state.store.revision) + member.status())

    def describe_recovery(self, call: Call, data: bytes) -> None:
        """Respond with the record of the recovery, and its first revision if no later one is compacted."""
        check_admin(self._member, call)
        store = self._member.state.store
        path = layout(self._member.config).wal_dir / RECORD_NAME
        response = SnapshotResponse(blob=path.read_bytes() if is_present(path) else b"")
        # A recovery raises the revision by writing an empty row, and compacts there.
        if store.backend.get(Bucket.KEY, encode_revision(max(store.compact_revision, 0))) == b"":
            response.header.revision = store.compact_revision
        call.reply(response.SerializeToString())

    def defragment(self, call: Call, data: bytes) -> None:
        """Release the backend's unused space to the file system."""
        check_admin(self._member, call)
        health = self._health

        def done(result: Result) -> None:
            if health is not None:
                health.set_serving(True)
            self.send_result_without_header(call, result)

        if health is not None:
            health.set_serving(False)
        self._member.defragment(done)

    def hash(self, call: Call, data: bytes) -> None:
        """Respond with the hash of the whole backend."""
        check_admin(self._member, call)
        self._member.hash(partial(self._send_hash, call, self._member.state.store, perf_counter()))

    def _send_hash(
        self, call: Call, store: Store, started: float, digest: int | None, error: Exception | None
    ) -> None:
        store.metrics.hashes_s.observe(perf_counter() - started)
        if digest is None:
            call.fail(to_rpc_error(error or Stopped()))
        else:
            self.respond(call, HashResponse(hash=digest), store.revision)

    def hash_kv(self, call: Call, data: bytes) -> None:
        """Respond with the hash of all keys up to a revision."""
        check_admin(self._member, call)
        done = partial(self._send_hash_kv, call, self._member.state.store, perf_counter())
        self._member.hash_kv(decode_request(HashKVRequest, data).revision, done)

    def _send_hash_kv(
        self, call: Call, store: Store, started: float, found: HashKV | None, error: Exception | None
    ) -> None:
        store.metrics.revision_hashes_s.observe(perf_counter() - started)
        if found is None:
            call.fail(to_rpc_error(error or Stopped()))
            return
        digest, compact_revision, hash_revision = found
        response = HashKVResponse(hash=digest, compact_revision=compact_revision, hash_revision=hash_revision)
        self.respond(call, response, store.revision)

    def catch_up(self, call: Call, data: bytes) -> None:
        """Respond after a linearizable read, which etcd's API denies to a learner. A snapshot needs one."""
        decode_request(SnapshotRequest, data)
        check_admin(self._member, call)
        self._member.confirm_read(partial(run_read, call, partial(self.respond, call, SnapshotResponse(), 0)))

    def snapshot(self, call: Call, data: bytes) -> None:
        """Send the backend as a database file."""
        decode_request(SnapshotRequest, data)  # it has no fields, but must be well-formed
        check_admin(self._member, call)

        def opened(source: SnapshotReader | None, error: Exception | None) -> None:
            if source is None:
                call.fail(_snapshot_error(error or Stopped()))
            elif call.closed:
                source.close()
            else:
                self._send_snapshot(call, source)

        self._member.open_snapshot(opened)

    def _send_snapshot(self, call: Call, source: SnapshotReader) -> None:
        # The snapshot includes the entries that were applied while the call waited for it. One of them may
        # have revoked the caller's permission, so check it again.
        try:
            check_admin(self._member, call)
        except AuthError as error:
            source.close()
            call.fail_with(error)
        else:
            _SnapshotStream(call, source, self._member.work).start()

    def move_leader(self, call: Call, data: bytes) -> None:
        """Transfer leadership to another member."""
        check_admin(self._member, call)
        target = decode_request(MoveLeaderRequest, data).targetID
        self._member.move_leader(target, partial(self.send_result_without_header, call))

    def downgrade(self, call: Call, data: bytes) -> None:
        """Validate, enable or cancel a downgrade of the cluster to an older release."""
        check_admin(self._member, call)
        request = decode_request(DowngradeRequest, data)
        if not DowngradeRequest.VALIDATE <= request.action <= DowngradeRequest.CANCEL:
            raise UnknownMethod
        self._member.downgrade(request, partial(self.send_result, call))


def _snapshot_error(error: Exception) -> RpcError:
    if isinstance(error, SnapshotAborted) and error.damage is not None:
        return to_rpc_error(error.damage)
    if isinstance(error, OSError):
        return RpcError(Code.RESOURCE_EXHAUSTED, f"etcdserver: {error}")
    return to_rpc_error(error)


class _SnapshotStream:
    """Streams a snapshot to a client: the database in chunks, followed by the SHA-256 of all chunks.

    Reading a chunk involves encoding its records, so each chunk is a separate scheduler step.
    """

    def __init__(self, call: Call, source: SnapshotReader, scheduler: Scheduler) -> None:
        self._call = call
        self._source = source
        self._scheduler = scheduler
        self._is_scheduled = False
        self._remaining = source.size_bytes
        self._digest = sha256()

    def start(self) -> None:
        self._call.on_cancel = self._source.close
        self._call.on_writable = self._schedule
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._scheduler.add(self._send_chunk, self._call.client)

    def _send_chunk(self) -> None:
        self._is_scheduled = False
        call = self._call
        if call.closed:
            self._source.close()
            return
        try:
            blob = self._source.read(min(SNAPSHOT_CHUNK_BYTES, self._remaining))
        except OSError as error:
            self._source.close()
            call.fail(_snapshot_error(error))
            return
        assert blob, f"snapshot ended {self._remaining} bytes early"
        self._digest.update(blob)
        self._remaining -= len(blob)
        self._send(blob)
        if not self._remaining:
            self._send(self._digest.digest())
            self._source.close()
            call.finish()
        elif call.pending_bytes < SNAPSHOT_PENDING_BYTES_MAX:
            self._schedule()

    def _send(self, blob: bytes) -> None:
        response = SnapshotResponse(remaining_bytes=self._remaining, blob=blob, version=self._source.version)
        self._call.send(response.SerializeToString())
