"""Reads keys from a snapshot of etcd or etcdpy without restoring it, for `etcdpyctl --from-snapshot`."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
lazy from pathlib import Path

from etcdpy.operations.backup.store_reader import StoreReader
from etcdpy.operations.backup.workspace import workspace
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.offline.file_errors import FILE_ERRORS
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.compaction import FINISHED, SCHEDULED
from etcdpy.state.mvcc.index_scan import range_bound
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import REVISION_BYTES, is_tombstone, main_of
from etcdpy.storage.backend import Backend, BackendCorrupt, BackendError, Bucket
lazy from etcdpy.operations.offline.database import Contents


@contextmanager
def open_snapshot(path: Path, *, needs_digest: bool, needs_all_writes: bool) -> Iterator[Snapshot]:
    """Check a snapshot, and keep it open. Raises CommandError."""
    try:
        with open_backup(
            path, needs_digest=needs_digest, needs_all_writes=needs_all_writes, releases_pages=True
        ) as contents:
            yield Snapshot(contents)
    except OSError as error:
        raise CommandError(f"cannot read the snapshot {path}: {error.strerror or error}") from error
    except FILE_ERRORS as error:
        raise CommandError(f"cannot read the snapshot {path}: {error}") from error


class Snapshot:
    """The records of a snapshot, which are sorted by revision.

    Attributes:
        revision: the newest revision, once `pairs` has been read.
        compacted: the revision of the last compaction, or 0.
    """

    def __init__(self, contents: Contents) -> None:
        self._contents = contents
        self.compacted = main_of(dict(contents.items(Bucket.META)).get(SCHEDULED, b""))
        self.revision = self.compacted

    def pairs(self, prefix: bytes, revision: int | None) -> Iterator[KeyValue]:
        """Yield the keys with a prefix at a revision, by default the newest."""
        newest: dict[bytes, int] = {}
        for position, pair in enumerate(self.records()):
            self.revision = max(self.revision, pair.mod_revision)
            if pair.key.startswith(prefix) and (revision is None or pair.mod_revision <= revision):
                newest[pair.key] = position
        if revision is not None and not self.compacted <= revision <= self.revision:
            raise CommandError(
                f"the snapshot lacks revision {revision}: it has {max(self.compacted, 1)} to {self.revision}"
            )
        for position, pair in enumerate(self.records()):
            if pair.version and newest.get(pair.key) == position:
                yield pair

    def load_range(self, key: bytes, range_end: bytes) -> StoreReader:
        """Copy the history of some keys into a temporary store. The caller abandons its backend.

        Its file is removed before this returns, so no signal or closed pipe can leave the values behind.
        """
        try:
            with workspace() as directory, ExitStack() as on_failure:
                backend = Backend.open(directory / "db", sync=False)
                on_failure.callback(backend.abandon)
                for name, value in self._contents.items(Bucket.META):
                    if name in (SCHEDULED, FINISHED):
                        backend.put(Bucket.META, name, value)
                import_records(backend, self._records_within(key, range_bound(key, range_end)), leases=())
                reader = StoreReader(Store(backend))
                on_failure.pop_all()
                return reader
        except BackendCorrupt:
            raise
        except (BackendError, OSError) as error:
            problem = f"cannot keep the snapshot's keys in a temporary file: {error}"
            raise CommandError(f"{problem}; set TMPDIR to a directory with space") from error

    def _records_within(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records of a range, and the last of all, because it gives the store its revision."""
        skipped = None
        for record in self._contents.items(Bucket.KEY):
            key = KeyValue.FromString(record[1]).key
            is_outside = key < start or (end is not None and key >= end)
            # A malformed record may have lost its key, so `import_records` must judge it, as in a restore.
            is_usual = key and REVISION_BYTES <= len(record[0]) <= TOMBSTONE_BYTES
            skipped = record if is_outside and is_usual else None
            if skipped is None:
                yield record
        if skipped is not None:
            yield skipped

    def versions(self, key: bytes) -> Iterator[KeyValue]:
        """Yield the writes of one key that the snapshot has, oldest first. A deletion has version 0."""
        return (pair for pair in self.records() if pair.key == key)

    def records(self) -> Iterator[KeyValue]:
        for record_key, record in self._contents.items(Bucket.KEY):
            pair = KeyValue.FromString(record)
            yield (
                KeyValue(key=pair.key, mod_revision=main_of(record_key)) if is_tombstone(record_key) else pair
            )
