"""Prove that the index hides no key from a lookup or a scan.

The keys of INDEX have no checksums. A flipped bit renames a row, and can mislead the search for other rows.
The key then seems absent, so a lock that is held would be granted again.

The backend checks the order of the rows where a search ends (`row_order`). That leaves a row that is still in
order under its new name. Each entry names a record, which repeats the key. So a miss reads the record of a
neighbour whose key is nearly the missing one, and a scan those of the rows on both sides of its range.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.key_values import key_of
from etcdpy.state.mvcc.key_index import BAD_ENTRY, TOMBSTONE_BYTES
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, DamagedRecord, Reader
from etcdpy.storage.backend.long_keys import CHUNK, tail_key

if TYPE_CHECKING:
    from etcdpy.storage.backend.layers import Layers

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value


def find_entry(rows: Layers | Reader, key: bytes) -> bytes | None:
    """Return a key's index entry, which may be a tombstone. Raises BackendCorrupt if it may be hidden."""
    entry = rows.find(_INDEX, key, check_row)
    if entry is not None and len(entry) == TOMBSTONE_BYTES:
        check_row(rows, key, entry, False)
    return entry


def live_entry(backend: Backend, key: bytes) -> bytes | None:
    """Return what `Backend.get` finds for a live key, or None. Raises BackendCorrupt if that is wrong."""
    entry = backend.get(_INDEX, key)
    if entry is not None and len(entry) != TOMBSTONE_BYTES:
        return entry
    # `find` may begin its search at a leaf, and so get past a damaged branch that has misled `get`.
    found = find_entry(backend, key)
    if found is not None and len(found) != TOMBSTONE_BYTES:
        raise BackendCorrupt(BAD_ENTRY)
    return None


def check_row(view: Layers | Reader, row_key: bytes, entry: bytes, is_tail: bool) -> None:
    """Raise BackendCorrupt unless a stored row has the key of its record. This is a `RowCheck`."""
    if not entry and len(row_key) > CHUNK:  # the mark of long keys
        return
    is_tombstone = len(entry) == TOMBSTONE_BYTES
    record = entry if is_tombstone else entry[:REVISION_BYTES]
    data = view.unchecked_record(record)
    if data is None:
        # A compaction removes a tombstone before its row, and `tails` also has the rows of other buckets.
        if is_tombstone or is_tail:
            return
    elif _has_key(data, row_key, is_tail):
        return
    try:
        view.get(_KEY, record)
    except DamagedRecord:
        return  # one damaged record excuses the row
    raise BackendCorrupt(BAD_ENTRY)


def _has_key(data: bytes, row_key: bytes, is_tail: bool) -> bool:
    try:
        key = key_of(data)
    except IndexError, ValueError:
        return False
    return len(key) > CHUNK and tail_key(_INDEX, key) == row_key if is_tail else key == row_key
