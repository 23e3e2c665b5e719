"""Reads keys from a snapshot of etcd or etcdpy without restoring it, for `etcdpyctl kube undelete`."""

from collections.abc import Iterator
from contextlib import contextmanager
lazy from pathlib import Path

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.utl.backup_file import open_backup
from etcdpy.commands.utl.main import FILE_ERRORS
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.records import is_tombstone, main_of
from etcdpy.storage.backend import Bucket
lazy from etcdpy.commands.utl.database import Contents


@contextmanager
def open_snapshot(path: Path, *, needs_digest: bool) -> Iterator[Snapshot]:
    """Check a snapshot, and keep it open. Raises CommandError."""
    try:
        with open_backup(path, needs_digest=needs_digest, releases_pages=True) as contents:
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

    def versions(self, key: bytes) -> Iterator[KeyValue]:
        """Yield the writes of one key that the snapshot has, oldest first. A deletion has version 0."""
        return (pair for pair in self.records() if pair.key == key)

    def records(self) -> Iterator[KeyValue]:
        for record_key, record in self._contents.items(Bucket.KEY):
            pair = KeyValue.FromString(record)
            yield (
                KeyValue(key=pair.key, mod_revision=main_of(record_key)) if is_tombstone(record_key) else pair
            )
