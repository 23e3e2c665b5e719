"""Fakes for tests of the services: a member without raft, a store without a database, and a recording call.

`FakeMember` has the real store, watch hub and lessor, and applies proposals immediately.
"""

import asyncio
import shutil
import tempfile
import time
import weakref
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcdpy.api.rpc.grpc.call import Call
from etcdpy.api.rpc.services.watch import Watch
from etcdpy.config.logs.logger import Logger
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import ShortTxn
from etcdpy.server.apply.alarms import Alarms
from etcdpy.server.apply.applier import Applier
from etcdpy.server.apply.permissions import PermissionChecks
from etcdpy.server.apply.quota import REQUEST_BYTES_MAX, Quota
from etcdpy.server.apply.requests import decode_body
from etcdpy.server.apply.short_writes import apply_short_txn
from etcdpy.server.interfaces.damage import Damage
from etcdpy.server.interfaces.errors import NotSupported, ServerError
from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.interfaces.proposals import Done, RequestIds, Result
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.member.account_log import FailureLog
from etcdpy.server.member.counters import MemberMetrics
from etcdpy.server.member.state import State
from etcdpy.server.repair.damage_guard import Guard
from etcdpy.state.auth import NO_USER, AuthError, AuthInfo, AuthStore
from etcdpy.state.auth.tokens import SimpleTokens
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.lease import LeaseError, LeaseNotFound, Lessor
from etcdpy.state.mvcc import Compacted, FutureRevision, MvccError, Store
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.storage.backend import Backend
from tests.support.applying import apply_delete_range, apply_txn, execute_put
from tests.support.model import StoreModel
lazy from etcdpy.state.mvcc.records import Event

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.errors import RpcError

WATCH = "/etcdserverpb.Watch/Watch"


@dataclass
class ModelRange:
    """The result of a range."""

    kvs: list[bytes]
    count: int
    revision: int


class ModelReader:
    """The result of a request, computed at once and returned in one chunk."""

    rows = 0
    rows_max = 1

    def __init__(self, found: ModelRange, request: pb.RangeRequest) -> None:
        kvs = [] if request.count_only else [KeyValue.FromString(kv) for kv in found.kvs]
        mod_min, mod_max = request.min_mod_revision, request.max_mod_revision
        create_min, create_max = request.min_create_revision, request.max_create_revision
        if mod_min or mod_max or create_min or create_max:
            kvs = [kv for kv in kvs if mod_min <= kv.mod_revision <= (mod_max or kv.mod_revision)]
            kvs = [kv for kv in kvs if create_min <= kv.create_revision <= (create_max or kv.create_revision)]
        name = ["key", "version", "create_revision", "mod_revision", "value"][request.sort_target]
        kvs.sort(key=lambda kv: getattr(kv, name), reverse=request.sort_order == pb.RangeRequest.DESCEND)
        self.count = found.count
        self.has_more = 0 < request.limit < len(kvs)
        self._found = kvs[: request.limit] if self.has_more else kvs
        self._request = request
        self.at_end = False

    def close(self) -> None: ...

    def read(self, keys_max: int = 0, bytes_max: int = 0) -> list[bytes]:
        kvs = [kv for _, kv in self.read_metas()]
        if self._request.keys_only:
            kvs = [without_value(kv, self._request.sort_target == pb.RangeRequest.VALUE) for kv in kvs]
        return [kv.SerializeToString() for kv in kvs]

    def read_metas(self, keys_max: int = 0) -> list[tuple[bytes, KeyValue]]:
        self.at_end = True
        return [(kv.key, kv) for kv in self._found]


@dataclass
class RangeContent:
    """The content of a RangeResponse."""

    kvs: list[bytes]
    count: int
    more: bool
    revision: int


def read_range(store: Any, request: pb.RangeRequest) -> RangeContent:
    """Do all steps of a read on a store, a transaction or the model."""
    reader, kvs = store.open_range(request), []
    while not reader.at_end:
        kvs += reader.read()
    reader.close()
    return RangeContent(kvs, reader.count, reader.has_more, store.revision)


class ModelStore:
    """Gives `StoreModel` the interface of the store. It is also its own write transaction."""

    def __init__(self) -> None:
        self._model = StoreModel()

    @property
    def revision(self) -> int:
        return self._model.revision + bool(self._model.uncommitted)

    @property
    def compact_revision(self) -> int:
        return self._model.compact_revision

    def range(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        revision: int = 0,
        count_only: bool = False,
    ) -> ModelRange:
        if revision > self._model.revision:
            raise FutureRevision
        if 0 < revision < self.compact_revision:
            raise Compacted
        found = self._model.range(key, range_end, revision if revision > 0 else None)
        return ModelRange([] if count_only else [kv.encode() for kv in found], len(found), self.revision)

    def get_at(self, key: bytes, revision: int) -> bytes | None:
        return next(iter(self.range(key, revision=revision).kvs), None)

    def open_range(self, request: pb.RangeRequest) -> ModelReader:
        return ModelReader(self.range(request.key, request.range_end, revision=request.revision), request)

    def short_range(self, start: bytes, end: bytes | None) -> None:
        """Leave every range to `open_range`."""

    def begin(self) -> ModelStore:
        assert not self._model.uncommitted
        return self

    def end(self) -> None:
        self._model.commit()

    def finish_checks(self) -> None:
        """Do nothing: the model has no metrics."""

    def current(self, key: bytes) -> KeyValue | None:
        kv = self._model.get(key)
        return None if kv is None else KeyValue(**kv._asdict())

    def get(self, key: bytes) -> bytes | None:
        kv = self._model.get(key)
        return None if kv is None else kv.encode()

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        self._model.put(key, value, lease)

    def deleting(self, key: bytes, range_end: bytes, with_values: bool):
        for kv in self._model.range(key, range_end):
            self._model.delete(kv.key)
            yield kv.key, kv.encode() if with_values else b""

    def compact(self, revision: int) -> None:
        if revision <= self.compact_revision:
            raise Compacted
        if revision > self.revision:
            raise FutureRevision
        self._model.compact_revision = revision


def without_value(kv: KeyValue, with_lease: bool) -> KeyValue:
    copy = KeyValue()
    copy.CopyFrom(kv)
    copy.ClearField("value")
    if not with_lease:
        copy.ClearField("lease")
    return copy


def delete_backend(directory: str, backend: Backend) -> None:
    backend.abandon()
    shutil.rmtree(directory)


@dataclass
class FakeConfig:
    max_request_bytes: int = 1_572_864
    max_txn_ops: int = 128
    client_cert_auth: bool = False
    data_dir: Path = Path("absent.etcd")
    wal_dir: Path | None = None


@dataclass
class FakeSnapshot:
    content: bytes
    version: str = "3.6.0"
    position: int = 0
    is_closed: bool = False

    @property
    def size_bytes(self) -> int:
        return len(self.content)

    def read(self, size: int) -> bytes:
        blob = self.content[self.position : self.position + size]
        self.position += len(blob)
        return blob

    def close(self) -> None:
        self.is_closed = True


_CALLBACKS: list[Callable[[], None]] = []


def call_soon(callback: Callable[[], None]) -> None:
    """Call in the next iteration of the event loop, or immediately if no loop is running."""
    try:
        asyncio.get_running_loop().call_soon(callback)
    except RuntimeError:
        _CALLBACKS.append(callback)
        if len(_CALLBACKS) == 1:  # otherwise a callback is running, which must not be entered again
            try:
                for waiting in _CALLBACKS:
                    waiting()
            finally:
                _CALLBACKS.clear()


@dataclass(eq=False)
class FakeMember:
    """A member that applies proposals immediately. Tests can make it fail or delay its responses."""

    cluster_id: int = 0xCDF818194E3A8C32
    member_id: int = 0x8E9E05C52164694D
    raft_term: int = 2
    leader_id: int = 0x8E9E05C52164694D
    is_learner: bool = False
    is_read_replica: bool = False
    is_removed: bool = False
    applied_index: int = 0
    is_capable: bool = True
    is_healthy_voter = False  # so that the router asks for each condition
    guard: Guard = field(default_factory=Guard)
    failure_log: FailureLog = field(default_factory=lambda: FailureLog(Logger.silent(), float))
    refusal: str = ""
    config: FakeConfig = field(default_factory=FakeConfig)
    has_free_space: bool = True
    # Errors to return instead of a result.
    propose_error: Exception | None = None
    read_error: Exception | None = None
    other_error: Exception | None = None
    # With `delays_responses`, results and confirmations of reads are kept in `delayed` until `release`.
    delays_responses: bool = False
    delayed: list[Callable[[], None]] = field(default_factory=list)
    proposals: list[tuple[str, bytes]] = field(default_factory=list)
    requests: list[object] = field(default_factory=list)
    snapshot: FakeSnapshot = field(default_factory=lambda: FakeSnapshot(b""))
    members: list[pb.Member] = field(default_factory=list)

    def __post_init__(self) -> None:
        directory = tempfile.mkdtemp(prefix="etcdpy-rpc-")
        backend = Backend.open(Path(directory) / "db")
        weakref.finalize(self, delete_backend, directory, backend)
        store = Store(backend)
        lessor, auth = Lessor(backend, 2), AuthStore(backend, SimpleTokens(300, lambda: 0.0))
        membership = Membership(backend)
        quota = Quota(REQUEST_BYTES_MAX, lambda: 0)  # with more room, nothing would ask `has_space`
        shared = (WatchHub(store), lessor, Alarms(backend), membership, quota)
        extension, permissions = Extension(backend, membership), PermissionChecks(auth, lessor, store)
        applier = Applier(store, *shared, extension, auth, permissions, stores_checkpoints=False)
        self.state = State(backend, store, *shared, applier, extension, auth, permissions, Damage())
        self.state.lessor.promote(0.0, 0.0)
        self.request_ids = RequestIds(self.member_id, 1)
        self.work = Scheduler(call_soon)
        self.clock = time.monotonic
        self.metrics = MemberMetrics()

    def release(self) -> None:
        delayed, self.delayed = self.delayed, []
        for action in delayed:
            action()

    def _run_or_delay(self, action: Callable[[], None]) -> None:
        if self.delays_responses:
            self.delayed.append(action)
        else:
            action()

    def hash_password(
        self, password: str, done: Callable[..., None], caller: object, find_old: object
    ) -> None:
        done("", None)

    def propose(
        self, kind: str, data: bytes, done: Done, info: AuthInfo = NO_USER, proposer: object = None
    ) -> None:
        self.proposals.append((kind, data))
        self._run_or_delay(lambda: done(self._apply(kind, decode_body(kind, data))))

    def _apply(self, kind: str, message: Any) -> Result:
        if self.propose_error is not None:
            return Result(error=self.propose_error)
        try:
            response = self._execute(kind, message)
        except (ServerError, MvccError, LeaseError, AuthError) as error:
            return Result(error=error)
        return Result(response, None, self.state.store.revision)

    def _execute(self, kind: str, message: Any) -> Any:
        store, lessor = self.state.store, self.state.lessor
        writes: dict[str, Any] = {"put": execute_put, "delete_range": apply_delete_range, "txn": apply_txn}
        if isinstance(message, ShortTxn):
            writes["txn"] = apply_short_txn
        if kind in writes:
            txn = store.begin()
            try:
                return writes[kind](txn, lessor, message)
            finally:
                self.publish(txn.end())
        if kind == "compaction":
            store.compact(message.revision)
            return pb.CompactionResponse()
        if kind == "lease_grant":
            lease = lessor.grant(message.ID, message.TTL)
            return pb.LeaseGrantResponse(ID=lease.id, TTL=lease.ttl)
        if kind == "lease_revoke":
            keys = lessor.revoke(message.ID)
            txn = store.begin()
            for key in keys:
                txn.delete_range(key)
            self.publish(txn.end())
            return pb.LeaseRevokeResponse()
        if kind == "alarm":
            return pb.AlarmResponse(alarms=[pb.AlarmMember(memberID=1, alarm=pb.NOSPACE)])
        raise NotSupported(kind)

    def publish(self, events: list[Event]) -> None:
        if events:
            self.state.hub.collect(self.state.store.revision, events)
            self.state.hub.drain()

    def write(self, key: bytes, value: bytes = b"") -> None:
        """Put a key as if another client had done it."""
        txn = self.state.store.begin()
        txn.put(key, value)
        self.publish(txn.end())

    def delete(self, key: bytes) -> None:
        """Delete a key as if another client had done it."""
        txn = self.state.store.begin()
        txn.delete_range(key)
        self.publish(txn.end())

    def confirm_read(self, done: Callable[[Exception | None], None]) -> None:
        self._run_or_delay(lambda: done(self.read_error))

    def has_space(self, request: Any) -> bool:
        return self.has_free_space

    def check_room_to_delete(self, request: Any) -> None:
        pass

    def member_list(self) -> list[pb.Member]:
        return self.members

    def _respond(self, request: object, response: Any, done: Done) -> None:
        self.requests.append(request)
        if self.other_error is not None:
            done(Result(error=self.other_error))
        else:
            done(Result(response, None, self.state.store.revision))

    def change_members(self, request: Any, done: Done, token: str = "", proposer: object = None) -> None:
        responses = {
            "MemberAddRequest": pb.MemberAddResponse(member=pb.Member(ID=7), members=self.members),
            "MemberRemoveRequest": pb.MemberRemoveResponse(members=self.members),
            "MemberUpdateRequest": pb.MemberUpdateResponse(members=self.members),
            "MemberPromoteRequest": pb.MemberPromoteResponse(members=self.members),
        }
        self._respond(request, responses[request.DESCRIPTOR.name], done)

    def move_leader(self, target_id: int, done: Done) -> None:
        self._respond(target_id, None, done)

    def maybe_renew_lease(self, lease_id: int) -> int | None:
        lease = self.state.lessor.lookup(lease_id)
        return None if self.delays_responses or self.other_error is not None or lease is None else lease.ttl

    def renew_lease(self, lease_id: int, done: Done) -> None:
        def renew() -> None:
            lease = self.state.lessor.lookup(lease_id)
            if self.other_error is not None or lease is None:
                done(Result(error=self.other_error or LeaseNotFound(lease_id)))
            else:
                done(Result(pb.LeaseKeepAliveResponse(ID=lease_id, TTL=lease.ttl), None, 0))

        self._run_or_delay(renew)

    def lease_time_to_live(self, request: Any, done: Done) -> None:
        response = pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        lease = self.state.lessor.lookup(request.ID)
        if lease is not None:
            response.TTL, response.grantedTTL = lease.ttl - 1, lease.ttl
            response.keys.extend(self.state.lessor.keys(request.ID) if request.keys else ())
        self._respond(request, response, done)

    def status(self) -> bytes:
        status = pb.StatusResponse(version="3.6.5", leader=self.leader_id, raftTerm=self.raft_term)
        return status.SerializeToString()

    def hash(self, done: Callable[[int | None, Exception | None], None]) -> None:
        done(self.state.store.hash(), None)

    def hash_kv(self, revision: int, done: Callable[[Any, Exception | None], None]) -> None:
        try:
            found = self.state.store.hash_kv(revision or self.state.store.revision)
        except MvccError as error:
            done(None, error)
        else:
            done(found, None)

    def defragment(self, done: Done) -> None:
        self._respond("defragment", None, done)

    def downgrade(self, request: Any, done: Done) -> None:
        self._respond(request, pb.DowngradeResponse(version="3.6"), done)

    def authenticate(self, request: Any, done: Done, caller: object) -> None:
        self._respond(request, pb.AuthenticateResponse(token="abc.1"), done)

    def open_snapshot(self, done: Callable[[FakeSnapshot | None, Exception | None], None]) -> None:
        if self.other_error is not None:
            done(None, self.other_error)
        else:
            done(self.snapshot, None)


class RecordingCall(Call):
    """A call that records its responses. While `is_writable` is false, messages are queued until `flush`."""

    __slots__ = ("_closed", "error", "is_finished", "is_reading", "is_writable", "queued", "sent")

    def __init__(self, path: str = "/test", metadata: dict[str, str] | None = None) -> None:
        super().__init__(path, metadata or {}, "127.0.0.1:1", None)
        self.sent: list[bytes] = []
        self.queued: list[bytes] = []
        self.is_writable = True
        self.error: RpcError | None = None
        self.is_finished = False
        self.is_reading = True
        self._closed = False

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def send(self, message: bytes) -> None:
        if not self._closed:
            (self.sent if self.is_writable else self.queued).append(message)

    def finish(self) -> None:
        self.is_finished = self.is_finished or not self._closed
        self._closed = True

    def fail(self, error: RpcError) -> None:
        if not self._closed:
            self.error = error
        self._closed = True

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    @property
    def pending_bytes(self) -> int:
        return sum(map(len, self.queued))

    @property
    def closed(self) -> bool:
        return self._closed

    def flush(self) -> None:
        """Send the queued messages and call `on_writable`."""
        self.sent += self.queued
        self.queued = []
        if self.on_writable is not None and not self._closed:
            self.on_writable()

    def cancel(self) -> None:
        """Cancel the call as the client."""
        self._closed = True
        if self.on_cancel is not None:
            self.on_cancel()


class Stream:
    """A Watch call, with methods for the client's side."""

    def __init__(self, member: FakeMember, service: Watch | None = None, metadata: Any = None) -> None:
        self.member = member
        self.call = RecordingCall(WATCH, metadata)
        (service or Watch(member)).watch(self.call, b"")

    def send(self, **request: Any) -> None:
        assert self.call.on_message is not None
        self.call.on_message(pb.WatchRequest(**request).SerializeToString())

    def create(self, key: bytes = b"a", **fields: Any) -> None:
        self.send(create_request=pb.WatchCreateRequest(key=key, **fields))

    def receive(self) -> list[pb.WatchResponse]:
        """Return the responses since the last call."""
        messages = [pb.WatchResponse.FromString(message) for message in self.call.sent]
        self.call.sent.clear()
        return messages
