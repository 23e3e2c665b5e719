"""Save, load and purge Raft snapshot files. Each is named `<term>-<index>.snap` and has a CRC-32C.

A file is written under a name that starts with `tmp`, then fsynced and renamed, so a `.snap` file is always
complete. A snapshot is used only if the log has a record of it, which is written after the file. A damaged
file is renamed to `*.broken`, and the previous snapshot is used instead if the log still reaches back to it.
A file that the disk cannot read keeps its name, because the next read may succeed.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from time import perf_counter
from typing import Final
lazy from pathlib import Path

from google.protobuf.message import DecodeError
from google_crc32c import extend

from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.proto import raft_pb2, snap_pb2
from etcdpy.storage.wal.errors import WAY_OUT, CorruptSnapshot, MissingSegment, SnapshotFailed, WalError
from etcdpy.storage.wal.files import Files, RealFiles, write_all
from etcdpy.storage.wal.metrics import SnapshotFilesMetrics

_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.snap")


class SnapshotFiles:
    """The `.snap` files of one directory."""

    def __init__(self, directory: Path, *, files: Files | None = None) -> None:
        self.directory = directory
        self.metrics = SnapshotFilesMetrics()
        self._files = files or RealFiles()
        self._skipped = ""

    def save(self, snapshot: raft_pb2.Snapshot) -> Path:
        """Write a snapshot file and fsync it.

        Raises:
            SnapshotFailed: the file cannot be written.
        """
        assert snapshot.metadata.index > 0, "a snapshot of nothing"
        path = self.directory / f"{snapshot.metadata.term:016x}-{snapshot.metadata.index:016x}.snap"
        started = perf_counter()
        data = encode_snapshot(snapshot)
        self.metrics.encodes_s.observe(perf_counter() - started)
        try:
            self._write(path, data)
        except OSError as error:
            raise SnapshotFailed(path, error) from error
        self.metrics.saves_s.observe(perf_counter() - started)
        return path

    def _write(self, path: Path, data: bytes) -> None:
        files = self._files
        staging = path.with_name("tmp." + path.name)
        files.make_directory(self.directory)
        descriptor = files.open(staging, create=True)
        try:
            files.truncate(descriptor, 0)
            write_all(files, descriptor, data, 0)
            written = perf_counter()
            files.fdatasync(descriptor)
            self.metrics.syncs_s.observe(perf_counter() - written)
        except OSError:
            with suppress(OSError):
                files.remove(staging)
            raise
        finally:
            files.close(descriptor)
        files.rename(staging, path)
        files.sync_directory(self.directory)

    def valid_snapshots(self) -> Iterator[raft_pb2.Snapshot]:
        """Yield the valid snapshots, newest first. Damaged files are renamed to `.broken`."""
        for name, term, index in reversed(self._list()):
            path = self.directory / name
            try:
                snapshot = read_snapshot(self._files, path)
                if (snapshot.metadata.term, snapshot.metadata.index) != (term, index):
                    raise CorruptSnapshot(path, "the term or index does not match the file name")
            except CorruptSnapshot as error:
                self._skipped = self._skipped or str(error)
                if not isinstance(error.__cause__, OSError):
                    self._files.rename(path, path.with_name(name + ".broken"))
            else:
                yield snapshot

    @contextmanager
    def naming_skipped_file(self) -> Iterator[None]:
        """Report the file that `valid_snapshots` has skipped, if the log does not reach back beyond it."""
        try:
            yield
        except MissingSegment as error:
            if not self._skipped:
                raise
            raise WalError(f"{self._skipped}, and the log cannot replace it. {WAY_OUT}") from error

    def purge(self, keep: int) -> None:
        """Remove all but the newest `keep` files. If `keep` is 0, remove nothing."""
        names = [name for name, _, _ in self._list()]
        for name in names[: max(len(names) - keep, 0)] if keep else ():
            self._files.remove(self.directory / name)

    def remove_temporary_files(self) -> None:
        """Remove files left by interrupted saves. Call this at startup, before any save."""
        for name in self._files.list_directory(self.directory):
            if name.startswith("tmp"):
                self._files.remove(self.directory / name)

    def _list(self) -> list[tuple[str, int, int]]:
        """Return (name, term, index) for each snapshot file, oldest first."""
        matches = (_NAME.fullmatch(name) for name in self._files.list_directory(self.directory))
        return sorted((match[0], int(match[1], 16), int(match[2], 16)) for match in matches if match)


def read_snapshot(files: Files, path: Path) -> raft_pb2.Snapshot:
    """Read a snapshot file. Raises CorruptSnapshot, also if the disk cannot read it."""
    try:
        return decode_snapshot(path, files.read(path))
    except OSError as error:
        if is_unreadable(error):
            raise CorruptSnapshot(path, f"the disk cannot read the file ({error.strerror})") from error
        raise


def encode_snapshot(snapshot: raft_pb2.Snapshot) -> bytes:
    """Encode the content of a snapshot file."""
    data = snapshot.SerializeToString()
    return snap_pb2.snapshot(crc=extend(0, data), data=data).SerializeToString()


def decode_snapshot(path: Path, content: bytes) -> raft_pb2.Snapshot:
    """Decode the content of a snapshot file. `path` is used in errors only."""
    try:
        envelope = snap_pb2.snapshot.FromString(content)
    except DecodeError as error:
        raise CorruptSnapshot(path, f"not a snapshot file: {error}") from error
    if not envelope.data or not envelope.crc:
        raise CorruptSnapshot(path, "the snapshot file is empty or has no CRC")
    if envelope.crc != extend(0, envelope.data):
        raise CorruptSnapshot(
            path, f"the CRC is {envelope.crc:#010x} and should be {extend(0, envelope.data):#010x}"
        )
    try:
        return raft_pb2.Snapshot.FromString(envelope.data)
    except DecodeError as error:
        raise CorruptSnapshot(path, f"the content is not a snapshot: {error}") from error
