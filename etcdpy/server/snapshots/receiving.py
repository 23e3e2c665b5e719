"""Converts a received bbolt file to an etcdpy database, `<index>.snap.db`.

The snapshot message is passed to Raft after the new database has been synced. Once the WAL records the
snapshot, the new database replaces the member's current database. If the member crashes in between, it
installs the new database at its next startup.

A transfer fails rather than filling the volume, because the member needs free space to keep running.
"""

from collections.abc import Iterator
from itertools import chain
lazy from pathlib import Path

from etcdpy.foundation.fsync import sync_path
from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.foundation.systems.files import posix_files
from etcdpy.server.snapshots.contents import CONSISTENT_INDEX
from etcdpy.server.snapshots.incoming import IncomingFile
from etcdpy.state.cluster.membership import CorruptMembership, Membership
from etcdpy.state.cluster.v2_format import load_store
from etcdpy.state.mvcc import CorruptStore
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.storage import bolt
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Backend, Bucket
from etcdpy.storage.backend.environment import READERS_SUFFIX, readers_of
lazy from etcdpy.raft.messages import Snapshot
lazy from etcdpy.server.interfaces.extension import Extension
lazy from etcdpy.storage.backend.long_keys import Row


class BadSnapshot(Exception):
    """The received data is not a valid snapshot of this cluster. The message gives the reason."""


class ReceivedDatabases:
    """Databases that were received with snapshots and have not been installed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def path(self, index: int) -> Path:
        """Return the path of the database for the snapshot at `index`."""
        return self._directory / f"{index:016x}.snap.db"

    def open_staging(self, records_page: int | None = None) -> IncomingFile:
        """Return a temporary file for the received bytes."""
        return IncomingFile(self._directory, records_page)

    def convert(self, source: IncomingFile, head: Snapshot, extension: type[Extension]) -> None:
        """Convert a received bbolt file to an etcdpy database and fsync it. Runs in a worker thread.

        The contents of `source` are destroyed.

        Raises:
            BadSnapshot: the file is damaged or does not belong to the Raft snapshot `head`.
            OSError, BackendError: the database cannot be written.
        """
        target = self.path(head.index)
        if is_present(target):
            return
        staging = target.with_name("tmp." + target.name)
        _remove(staging)
        try:
            with source.open() as reader:
                _convert(source, reader, staging, head, extension)
        except (ValueError, bolt.BoltError, CorruptStore, CorruptMembership) as error:
            # ValueError: an empty file cannot be mapped, or the membership cannot be parsed.
            _remove(staging)
            raise BadSnapshot(str(error)) from error
        except BaseException:
            _remove(staging)
            raise
        readers_of(staging).unlink(missing_ok=True)
        posix_files.rename(staging, target)
        sync_path(self._directory)

    def install(self, index: int, place: Path) -> None:
        """Replace the database at `place`, which must be closed, with the snapshot received for `index`.

        Raises:
            OSError: no database was received for that index.
        """
        readers_of(place).unlink(missing_ok=True)
        posix_files.rename(self.path(index), place)
        sync_path(self._directory)

    def clean(self, up_to_index: int | None = None) -> None:
        """Remove the databases up to `up_to_index`. If it is None, remove all, even incomplete ones."""
        if up_to_index is None:
            patterns = ("*.snap.db", "*.snap.db" + READERS_SUFFIX)
            paths = [path for pattern in patterns for path in list_directory(self._directory, pattern)]
        else:
            complete = list_directory(self._directory, "[0-9a-f]*.snap.db")
            paths = [path for path in complete if int(path.name.partition(".")[0], 16) <= up_to_index]
        for path in paths:
            path.unlink(missing_ok=True)


def _convert(
    source: IncomingFile, reader: bolt.BoltFile, target: Path, head: Snapshot, extension: type[Extension]
) -> None:
    leases: set[int] = set()

    def after_records() -> Iterator[Row]:
        """Copy the other buckets, which may arrive last. Then free the file to make room for the index."""
        leases.update(_copy_small_buckets(reader, backend))
        source.discard()
        _check_index(backend, head)
        yield from ()

    backend = Backend.open(target, batch_operations_max=1 << 30, sync=False)
    try:
        records = chain(source.records(reader), after_records())
        import_records(backend, records, leases, lambda _: source.check_room())
        if head.data:
            # etcd 3.5 stores the full membership only in the snapshot's JSON data, not in the database.
            Membership(backend).replace(load_store(head.data))
            extension.import_snapshot(head.data, backend)
        backend.set_consistent(head.index, head.term)
        backend.flush_sync()
        backend.sync()
    finally:
        backend.abandon()


def _copy_small_buckets(reader: bolt.BoltFile, backend: Backend) -> list[int]:
    """Copy all buckets except `key`. Return the lease IDs."""
    known = reader.buckets()
    leases = []
    for bucket in ETCD_BUCKETS:
        if NAMES[bucket] in known and bucket is not Bucket.KEY:
            for key, value in reader.items(NAMES[bucket]):
                backend.put(bucket, key, value)
                if bucket is Bucket.LEASE:
                    leases.append(int.from_bytes(key, "big", signed=True))
    return leases


def _check_index(backend: Backend, head: Snapshot) -> None:
    index = int.from_bytes(backend.get(Bucket.META, CONSISTENT_INDEX) or b"", "big")
    if index > head.index:
        raise BadSnapshot(f"the database is at index {index}, the snapshot at {head.index}")


def _remove(path: Path) -> None:
    path.unlink(missing_ok=True)
    readers_of(path).unlink(missing_ok=True)
