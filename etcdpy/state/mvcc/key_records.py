"""Read the records of one key in revision order, at a cost that follows its versions.

The links of a key lead backwards (see `key_index`), and a key can have millions of them. So the walk jumps to
the oldest wanted revision, and keeps the revisions that it has passed on a stack. From each of those, it
later descends in the same way. That reads a link about twice, and the stack stays small.

Links and index entries have no checksum, and a damaged one could hide records, also by leading to an older
record of the same key. So each of them must have the key and the numbers of its record.
"""

from collections.abc import Iterator
from typing import Final

from etcdpy.state.mvcc.index_borders import find_entry
from etcdpy.state.mvcc.key_index import (
    BAD_ENTRY,
    TOMBSTONE_BYTES,
    Row,
    decode_live_entry,
    describes,
    entry_before,
    is_entry,
    record_key,
    split_link,
)
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, main_of
from etcdpy.state.mvcc.values import check_key
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket

_KEY: Final = Bucket.KEY.value
_LINKS: Final = Bucket.LINKS.value
# After a revision, this sorts behind the rest of any entry.
_AFTER_ENTRIES: Final = b"\xff"


def key_records(
    backend: Backend, key: bytes, start: bytes, end: bytes, compact_revision: int, all_records: Iterator[Row]
) -> Iterator[Row]:
    """Yield a key's records in [start, end), which must lie after the compaction. Writes may interleave.

    Args:
        all_records: those of all keys. They are yielded instead if the key's oldest wanted one is in doubt.
    """
    newest = find_entry(backend, key)
    if newest is None:
        return
    if not _is_entry_of(backend, key, newest, compact_revision):
        yield from all_records
        return
    if newest < start:
        return
    previous: Row | None = None
    for revision, replaced in _ascend(backend, newest[:REVISION_BYTES], start):
        if previous is not None:
            if not describes(replaced, previous[0], previous[1]):
                raise BackendCorrupt(BAD_ENTRY)
        elif not (
            _is_entry_of(backend, key, replaced, compact_revision)
            if replaced
            else _is_first(backend, newest, revision)
        ):
            yield from all_records
            return
        if revision >= end:
            return
        previous = _read_record(backend, key, revision)
        yield previous


def _ascend(backend: Backend, newest: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield each linked revision from `start` to `newest`, with the entry that it replaced, or b""."""
    stack = [newest]
    while stack:
        revision = stack[-1]
        replaced, jump = split_link(backend.get(_LINKS, revision) or b"")
        earlier = jump if jump >= start else replaced[:REVISION_BYTES]
        if earlier >= revision:  # otherwise the loop might never end
            raise BackendCorrupt(BAD_ENTRY)
        if earlier >= start:
            stack.append(earlier)
        else:
            yield stack.pop(), replaced
            start = revision + b"\0"


def _read_record(backend: Backend, key: bytes, revision: bytes) -> Row:
    for record in (revision, revision + TOMBSTONE_MARK):  # a jump does not say which of them it leads to
        data = backend.get(_KEY, record)
        if data is not None:
            return record, check_key(data, key)
    raise BackendCorrupt(BAD_ENTRY)


def _is_first(backend: Backend, newest: bytes, revision: bytes) -> bool:
    """Return whether a revision rightly has no link. A key that is created again has the version 1 too."""
    entry = entry_before(backend, newest, revision + _AFTER_ENTRIES) or b""
    return len(entry) > TOMBSTONE_BYTES and is_entry(entry) and decode_live_entry(entry)[3] == 1


def _is_entry_of(backend: Backend, key: bytes, entry: bytes, compact_revision: int) -> bool:
    """Return whether an entry describes a record of the key, or a tombstone that may have been removed."""
    is_tombstone = len(entry) == TOMBSTONE_BYTES
    record = entry if is_tombstone else entry[:REVISION_BYTES]
    data = backend.unchecked_record(record)
    if data is None:
        return is_tombstone and main_of(entry) <= compact_revision
    return record_key(data) == key and describes(entry, record, data)
