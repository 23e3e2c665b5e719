"""Reads old objects from a snapshot of etcd or etcdpy, without restoring it. Requires Unix."""

from __future__ import annotations

from contextlib import contextmanager
from copy import copy
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.ctl.kube.deletions import Deletion, pair_steps, read_step
from etcdpy.commands.utl.backup_file import open_backup
from etcdpy.commands.utl.main import FILE_ERRORS
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.records import is_tombstone, main_of
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.commands.ctl.kube.layout import Layout, Place
    from etcdpy.commands.utl.database import Contents


@contextmanager
def open_snapshot(path: Path, layout: Layout, *, needs_digest: bool) -> Iterator[Snapshot]:
    """Check a snapshot, and keep it open. Raises CommandError."""
    try:
        with open_backup(path, needs_digest=needs_digest, releases_pages=True) as contents:
            yield Snapshot(contents, layout)
    except OSError as error:
        raise CommandError(f"cannot read the snapshot {path}: {error.strerror or error}") from error
    except FILE_ERRORS as error:
        raise CommandError(f"cannot read the snapshot {path}: {error}") from error


class Snapshot:
    """The records of a snapshot, which are sorted by revision.

    Attributes:
        revision: the newest revision, once `pairs` has been read.
    """

    def __init__(self, contents: Contents, layout: Layout) -> None:
        self._contents = contents
        self._layout = layout
        self._compacted = main_of(dict(contents.items(Bucket.META)).get(SCHEDULED, b""))
        self.revision = self._compacted

    def pairs(self, revision: int | None) -> Iterator[KeyValue]:
        """Yield the keys under the prefix at a revision, by default the newest."""
        newest: dict[bytes, int] = {}
        for position, pair in enumerate(self._records()):
            self.revision = max(self.revision, pair.mod_revision)
            if pair.key.startswith(self._layout.prefix) and (
                revision is None or pair.mod_revision <= revision
            ):
                newest[pair.key] = position
        if revision is not None and not self._compacted <= revision <= self.revision:
            raise CommandError(
                f"the snapshot lacks revision {revision}: it has {max(self._compacted, 1)} to {self.revision}"
            )
        for position, pair in enumerate(self._records()):
            if pair.version and newest.get(pair.key) == position:
                yield pair

    def deletions(self, place: Place) -> list[Deletion]:
        """Return the deletions of one name that the snapshot's own history can undo, newest first."""
        key = self._layout.key(place)
        versions = pairwise(pair for pair in self._records() if pair.key == key)
        steps = (read_step(place, after, partial(copy, before)) for before, after in versions)
        return [one for one in pair_steps(filter(None, steps)) if one.began > self._compacted]

    def _records(self) -> Iterator[KeyValue]:
        for record_key, record in self._contents.items(Bucket.KEY):
            pair = KeyValue.FromString(record)
            yield (
                KeyValue(key=pair.key, mod_revision=main_of(record_key)) if is_tombstone(record_key) else pair
            )
