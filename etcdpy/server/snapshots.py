"""Snapshots of a member as bbolt files: writes them for others, and installs received ones.

`SnapshotWriter` writes a view of the backend to an unnamed temporary file. Index, term, configuration and
membership are read from the same view, so they match the data. Each client or follower reads the file at its
own pace.

`ReceivedDatabases` converts a received bbolt file to a database of this program, `<index>.snap.db`. Raft
receives the snapshot message after that file has been synced. When the log names the snapshot, the file
replaces the member's database. If the member dies before that, it finds the file at its next start.
"""

from __future__ import annotations

import json
import mmap
import os
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, BinaryIO, Protocol, TypeVar

from etcdpy import bolt
from etcdpy.backend import ETCD_BUCKETS, NAMES, Backend, Bucket
from etcdpy.cluster.membership import CorruptMembership, Membership
from etcdpy.cluster.v2_format import load_store
from etcdpy.cluster.version import Version
from etcdpy.fsync import sync_path
from etcdpy.mvcc import CorruptStore
from etcdpy.mvcc.record_import import import_records
from etcdpy.raft.messages import Snapshot
from etcdpy.server.errors import TooManyRequests

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path

    from etcdpy.backend import BackendError, Reader
    from etcdpy.raft.messages import ConfState
    from etcdpy.server.extension import Extension
    from etcdpy.server.member import Member

    SnapshotDone = Callable[["SnapshotReader | None", Exception | None], None]

T = TypeVar("T")

CONSISTENT_INDEX, TERM = b"consistent_index", b"term"
CONF_STATE, STORAGE_VERSION = b"confState", b"storageVersion"
FIRST_WITH_STORAGE_VERSION = Version(3, 6)
LOCK_SUFFIX = "-lock"

# Snapshots that are kept on disk for clients, in addition to the one that is being written.
SNAPSHOT_FILES_MAX = 3
# A snapshot that has not been read for this long may be removed in favour of a new one.
SNAPSHOT_IDLE_S_MAX = 30.0


class BadSnapshot(Exception):
    """The received data is not a snapshot of this cluster. The text says why."""


class Worker(Protocol):
    """Runs jobs in other threads."""

    def run(self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        """Run `job` in a thread, then `done` on the event loop with its result or its error."""


class SnapshotExpired(OSError):
    """The snapshot was removed because it was read too slowly."""

    def __init__(self) -> None:
        super().__init__("the snapshot was removed to make room for another one: it was read too slowly")


@dataclass(slots=True, eq=False)
class StoredSnapshot:
    """A bbolt file and the raft snapshot (without data) that it belongs to. Several readers share it."""

    head: Snapshot
    size_bytes: int
    version: str
    file: BinaryIO
    readers: int = 0
    read_at: float = 0.0

    def close(self) -> None:
        """Remove the file. Readers that have not finished fail."""
        self.file.close()


class SnapshotReader:
    """Reads a stored snapshot for one caller. Implements `SnapshotSource` of the rpc package."""

    def __init__(self, stored: StoredSnapshot, clock: Callable[[], float]) -> None:
        self._stored = stored
        self._clock = clock
        self._offset = 0
        self._is_closed = False
        self.head = stored.head
        self.size_bytes = stored.size_bytes
        self.version = stored.version
        stored.readers += 1
        stored.read_at = clock()

    def read(self, size: int, /) -> bytes:
        """Return the next bytes, fewer than `size` only at the end.

        Raises:
            SnapshotExpired: the snapshot was removed in favour of a new one.
        """
        stored = self._stored
        if stored.file.closed:
            raise SnapshotExpired
        data = os.pread(stored.file.fileno(), size, self._offset)
        self._offset += len(data)
        stored.read_at = self._clock()
        return data

    def close(self) -> None:
        """End reading. The file is removed with its last reader."""
        if not self._is_closed:
            self._is_closed = True
            self._stored.readers -= 1
            if not self._stored.readers:
                self._stored.close()


class SnapshotWriter:
    """Writes snapshots of one member's backend, one at a time.

    All callers that arrive before a snapshot is started share it, so any number of callers needs few files.
    Only slow clients keep old files, at most `SNAPSHOT_FILES_MAX`. Followers have snapshots of their own.
    These are never refused or removed, because the cluster needs them, and there is at most one per member.
    """

    def __init__(self, member: Member, directory: Path, worker: Worker) -> None:
        self._member = member
        self._directory = directory
        self._worker = worker
        self._clients: list[SnapshotDone] = []
        self._followers: list[SnapshotDone] = []
        self._served: list[SnapshotDone] = []  # callers of the snapshot that is being written
        self._is_writing = False
        self._kept: list[StoredSnapshot] = []  # read by clients
        self._retired: list[Backend] = []

    def make(self, done: SnapshotDone, *, is_for_follower: bool = False) -> None:
        """Write a snapshot of at least everything applied so far. `done` is called on the event loop."""
        (self._followers if is_for_follower else self._clients).append(done)
        if not self._served:
            self._begin()

    def _begin(self) -> None:
        """Start a snapshot for the waiting followers, or for the clients if no follower waits."""
        is_for_followers = bool(self._followers)
        if is_for_followers:
            self._served, self._followers = self._followers, []
        else:
            self._served, self._clients = self._clients, []
            if not self._may_keep_another():
                self._end(None, TooManyRequests())
                return
        backend = self._member.state.backend
        started = self._member.clock()

        def written(stored: StoredSnapshot | None, error: Exception | None) -> None:
            self._is_writing = False
            self._close_retired()
            backend.metrics.snapshots_s.observe(self._member.clock() - started)
            if stored is not None and not is_for_followers:
                self._kept.append(stored)
            self._end(stored, error)

        def flushed(error: BackendError | None) -> None:
            if error is not None:
                self._end(None, error)
                return
            self._is_writing = True
            view = backend.view()
            self._worker.run(lambda: self._write(view), written)

        backend.flush(flushed)

    def _may_keep_another(self) -> bool:
        """Return whether one more snapshot for clients may be stored. If necessary, remove an idle one."""
        self._kept = [stored for stored in self._kept if not stored.file.closed]
        if len(self._kept) < SNAPSHOT_FILES_MAX:
            return True
        slowest = min(self._kept, key=lambda stored: stored.read_at)
        if self._member.clock() - slowest.read_at < SNAPSHOT_IDLE_S_MAX:
            return False
        slowest.close()
        return True

    def _end(self, stored: StoredSnapshot | None, error: Exception | None) -> None:
        """Call the callers of this snapshot, then start the next one if others are waiting."""
        served, self._served = self._served, []
        # All readers are created first, because the file is removed when the last one is closed.
        files = [None if stored is None else SnapshotReader(stored, self._member.clock) for _ in served]
        for done, file in zip(served, files, strict=True):
            done(file, error)
        if (self._followers or self._clients) and not self._served:
            self._begin()

    def retire(self, backend: Backend) -> None:
        """Close a backend that has been replaced, after the worker has finished reading it."""
        backend.retire()
        self._retired.append(backend)
        self._close_retired()

    def _close_retired(self) -> None:
        if not self._is_writing:
            retired, self._retired = self._retired, []
            for backend in retired:
                backend.abandon()

    def _write(self, view: Reader) -> StoredSnapshot:
        """Write a view to a file. Runs in a worker thread."""
        with view:
            head, version = describe(view, type(self._member.state.extension))
            file = tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115  # outlives this call
            try:
                layout = bolt.write_file(file, database(view, head.conf_state, version))
                file.flush()
            except BaseException:
                file.close()
                raise
            return StoredSnapshot(head, layout.size_bytes, version, file)


class _Buckets:
    """Adapts a read-only view to the interface of a backend. `put` and `delete` must not be called."""

    def __init__(self, view: Reader) -> None:
        self.get = view.get
        self.items = view.items

    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None:
        raise AssertionError("a view is read-only")

    def delete(self, bucket: Bucket, key: bytes) -> None:
        raise AssertionError("a view is read-only")


def describe(view: Reader, extension: type[Extension]) -> tuple[Snapshot, str]:
    """Return the raft snapshot that describes a view, and the storage version (empty before etcd 3.6)."""
    buckets = _Buckets(view)
    membership = Membership(buckets)
    head = Snapshot(
        _number(view, CONSISTENT_INDEX),
        _number(view, TERM),
        membership.conf_state(),
        extension(buckets, membership).snapshot_data(),
    )
    version = membership.cluster_version
    is_new = version is not None and version >= FIRST_WITH_STORAGE_VERSION
    return head, str(version) if is_new else ""


def _number(view: Reader, name: bytes) -> int:
    return int.from_bytes(view.get(Bucket.META, name) or b"", "big")


def database(view: Reader, conf_state: ConfState, version: str) -> dict[bytes, bolt.Source]:
    """Return the contents of etcd's buckets by name, for a bbolt file."""

    def source(bucket: Bucket) -> bolt.Source:
        return lambda: view.items(bucket)

    meta = dict(view.items(Bucket.META))
    meta[CONF_STATE] = encode_conf_state(conf_state)
    meta.pop(STORAGE_VERSION, None)
    if version:
        meta[STORAGE_VERSION] = version.encode()
    buckets = {NAMES[bucket]: source(bucket) for bucket in ETCD_BUCKETS}
    return buckets | {NAMES[Bucket.META]: lambda: sorted(meta.items())}


def encode_conf_state(conf_state: ConfState) -> bytes:
    """Return the JSON that Go writes: without empty lists."""
    fields: dict[str, object] = {"voters": conf_state.voters} if conf_state.voters else {}
    if conf_state.learners:
        fields["learners"] = conf_state.learners
    fields["auto_leave"] = conf_state.auto_leave
    return json.dumps(fields, separators=(",", ":")).encode()


class ReceivedDatabases:
    """Databases that were received with snapshots and have not been installed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def path(self, index: int) -> Path:
        """Return the path of the database for the snapshot at `index`."""
        return self._directory / f"{index:016x}.snap.db"

    def open_staging(self) -> BinaryIO:
        """Return an unnamed temporary file for the received bytes."""
        return tempfile.TemporaryFile(dir=self._directory)

    def convert(self, source: BinaryIO, head: Snapshot, extension: type[Extension]) -> None:
        """Convert a received bbolt file to a database of this program and fsync it. Runs in a worker thread.

        Raises:
            BadSnapshot: the file is damaged or does not belong to the raft snapshot `head`.
            OSError, BackendError: the database cannot be written.
        """
        target = self.path(head.index)
        if target.exists():
            return
        staging = target.with_name("tmp." + target.name)
        _remove(staging)
        try:
            with (
                mmap.mmap(source.fileno(), 0, access=mmap.ACCESS_READ) as data,
                bolt.BoltFile(data) as reader,
            ):
                _convert(reader, staging, head, extension)
        except (ValueError, bolt.BoltError, CorruptStore, CorruptMembership) as error:
            # ValueError: an empty file cannot be mapped, or the membership cannot be parsed.
            _remove(staging)
            raise BadSnapshot(str(error)) from error
        except BaseException:
            _remove(staging)
            raise
        _remove_lock(staging)
        staging.rename(target)
        sync_path(self._directory)

    def install(self, index: int, place: Path) -> None:
        """Replace the database at `place`, which must not be open, with that of the snapshot at `index`.

        Raises:
            OSError: there is no such database.
        """
        _remove_lock(place)
        self.path(index).replace(place)
        sync_path(self._directory)

    def clean(self) -> None:
        """Remove databases that are incomplete or were never installed. Called when the member starts."""
        for pattern in ("*.snap.db", "*.snap.db" + LOCK_SUFFIX):
            for path in self._directory.glob(pattern):
                path.unlink(missing_ok=True)

    def clean_up_to(self, index: int) -> None:
        """Remove the databases of snapshots up to `index`."""
        for path in self._directory.glob("[0-9a-f]*.snap.db"):
            if int(path.name.partition(".")[0], 16) <= index:
                path.unlink(missing_ok=True)


def _convert(reader: bolt.BoltFile, target: Path, head: Snapshot, extension: type[Extension]) -> None:
    known = set(reader.buckets())
    with_records = NAMES[Bucket.KEY]
    leases = set()
    backend = Backend.open(target, batch_operations_max=1 << 30, sync=False)
    try:
        for bucket in ETCD_BUCKETS:
            name = NAMES[bucket]
            if name not in known or name == with_records:
                continue
            for key, value in reader.items(name):
                backend.put(bucket, key, value)
                if bucket is Bucket.LEASE:
                    leases.add(int.from_bytes(key, "big", signed=True))
        _check_index(backend, head)
        if head.data:
            # Members of 3.5 store the whole membership only in the JSON data, not in the database.
            Membership(backend).replace(load_store(head.data))
            extension.import_snapshot(head.data, backend)
        backend.flush_sync()
        import_records(backend, _records(reader, with_records, known), leases)
        backend.set_consistent(head.index, head.term)
        backend.flush_sync()
        backend.sync()
    finally:
        backend.abandon()


def _records(reader: bolt.BoltFile, name: bytes, known: set[bytes]) -> Iterable[tuple[bytes, bytes]]:
    records: Iterator[tuple[bytes, bytes]] = reader.items(name) if name in known else iter(())
    return records


def _check_index(backend: Backend, head: Snapshot) -> None:
    index = int.from_bytes(backend.get(Bucket.META, CONSISTENT_INDEX) or b"", "big")
    if index > head.index:
        raise BadSnapshot(f"the database is at index {index}, the snapshot at {head.index}")


def _remove(path: Path) -> None:
    path.unlink(missing_ok=True)
    _remove_lock(path)


def _remove_lock(path: Path) -> None:
    """Remove the lock file that LMDB has created for a database. It contains no data."""
    with suppress(FileNotFoundError):
        path.with_name(path.name + LOCK_SUFFIX).unlink()
