"""Writes snapshots for clients and followers."""

from __future__ import annotations

import os
import tempfile
from dataclasses import dataclass
from typing import TYPE_CHECKING, BinaryIO

from etcdpy import bolt
from etcdpy.server.errors import TooManyRequests
from etcdpy.server.snapshots.contents import database, describe

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from etcdpy.backend import Backend, BackendError, Reader
    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.member import Member
    from etcdpy.server.platform import Worker

    SnapshotDone = Callable[["SnapshotReader | None", Exception | None], None]

# Snapshots that are kept on disk for clients, in addition to the one that is being written.
SNAPSHOT_FILES_MAX = 3
# A snapshot that has not been read for this long may be removed in favour of a new one.
SNAPSHOT_IDLE_S_MAX = 30.0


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
