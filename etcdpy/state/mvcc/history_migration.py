"""Migrate databases from early etcdpy versions, which kept old revisions in the HISTORY bucket.

When such a database is opened, the rows of HISTORY are converted to LINKS (see `mvcc.key_index`). HISTORY
stored each replaced index entry under its user key (or the digest of a long key) and its revision. The rows
of one key are adjacent, oldest first. Each was replaced by the next row, and the last by the entry in INDEX.
A row is deleted in the same batch that stores its link, so an interrupted migration resumes with the
remaining rows. Migrating a million rows takes a few seconds.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.key_values import key_of
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES, depth_of, link
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, encode_main
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from etcdpy.storage.backend import Backend

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value
_HISTORY: Final = Bucket.HISTORY.value

PAGE_ROWS: Final = 4096
OPERATIONS_PER_FLUSH: Final = 100_000


def migrate_history(backend: "Backend", compact_revision: int) -> None:
    """Convert the entries in HISTORY, if there are any, except those compacted by `compact_revision`."""
    compacted = encode_main(max(compact_revision, 0) + 1)
    position = last = last_entry = b""
    while rows := next(backend.pieces(_HISTORY, position, None, PAGE_ROWS), None):
        for row, rest in rows:
            entry = row[-REVISION_BYTES:] + rest
            if last:
                is_same_key = last[:-REVISION_BYTES] == row[:-REVISION_BYTES]
                _migrate_row(backend, last, last_entry, entry if is_same_key else None, compacted)
            last, last_entry = row, entry
        position = last + b"\x00"
        if backend.pending_operations > OPERATIONS_PER_FLUSH:
            backend.flush_sync()
    if last:
        _migrate_row(backend, last, last_entry, None, compacted)
        backend.flush_sync()


def _migrate_row(
    backend: "Backend", row: bytes, entry: bytes, successor: bytes | None, compacted: bytes
) -> None:
    if successor is None:
        successor = _newest_entry(backend, entry)
    if successor is not None and successor >= compacted:
        link(backend, successor[:REVISION_BYTES], entry, depth_of(backend, entry) + 1)
    backend.delete(_HISTORY, row)


def _newest_entry(backend: "Backend", entry: bytes) -> bytes | None:
    """Return the newest index entry of the key that an older `entry` belongs to.

    The key is read from the older entry's record. Return None if that record was compacted, because all links
    to it were then compacted too.
    """
    revision = entry[:REVISION_BYTES]
    data = backend.get(_KEY, revision + TOMBSTONE_MARK if len(entry) == TOMBSTONE_BYTES else revision)
    return None if data is None else backend.get(_INDEX, key_of(data))
