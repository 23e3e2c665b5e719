"""Prove that the index hides no key from a lookup or a scan.

A flipped bit can rename a row of INDEX, and mislead the search for other rows. No checksum is read then.
The key seems absent, so a lock that is held would be granted again.

The backend checks the order of the rows where a search ends (`row_order`). That leaves a row that is still in
order under its new name. So a miss checks a neighbour whose key is nearly the missing one, and a scan the
rows on both sides of each border. An entry without a valid checksum names a record, which repeats the key.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.key_index import BAD_ENTRY, TOMBSTONE_BYTES, Row, check_entry, has_checksum, record_key
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, DamagedRecord, Reader
from etcdpy.storage.backend.row_order import out_of_order

if TYPE_CHECKING:
    from etcdpy.state.mvcc.known_keys import KnownKeys
    from etcdpy.storage.backend.layers import Layers

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value


def find_entry(rows: Layers | Reader, key: bytes, checks_live: bool = True) -> bytes | None:
    """Return a key's index entry, which may be a tombstone. Raises BackendCorrupt if it may be wrong.

    Args:
        checks_live: False if the caller checks the entry of a live key.
    """
    entry = rows.find(_INDEX, key, _CHECK_ROW)
    if entry is not None and len(entry) == TOMBSTONE_BYTES:
        check_row(rows, key, entry)
    elif entry is not None and (checks_live or not entry):
        check_entry(rows, key, entry)
    return entry


def stored_entry(backend: Backend, key: bytes, known: KnownKeys | None = None) -> bytes | None:
    """Like `find_entry`, but faster for a live key, whose entry the caller has to check."""
    entry = backend.get(_INDEX, key)
    if entry is None or len(entry) <= TOMBSTONE_BYTES:
        check_not_live(backend, key, entry, known)
    return entry if entry is not None and len(entry) > 0 else None


def check_not_live(backend: Backend, key: bytes, entry: bytes | None, known: KnownKeys | None) -> None:
    """Raise BackendCorrupt unless `Backend.get` has rightly found a tombstone or nothing."""
    if entry is not None and len(entry) > 0:
        if len(entry) != TOMBSTONE_BYTES:
            raise BackendCorrupt(BAD_ENTRY)
        check_row(backend, key, entry)
    elif entry is None and known is not None and known.lacks(key):
        return
    # `find` may begin its search at a leaf, and so get past a damaged branch that has misled `get`.
    elif find_entry(backend, key) is not None:
        raise BackendCorrupt(BAD_ENTRY)


def checked_rows(backend: Layers, rows: list[Row]) -> tuple[list[bytes], list[bytes]]:
    """Return the keys and the entries of a page. Raises BackendCorrupt if a live key's row is damaged."""
    keys = [row[0] for row in rows]
    entries = [row[1] for row in rows]
    for place in range(1, len(keys)):
        if keys[place] <= keys[place - 1]:
            raise out_of_order(_INDEX)
    check_entries(backend, keys, entries)
    return keys, entries


def check_entries(rows: Layers, keys: list[bytes], entries: list[bytes]) -> None:
    """Raise BackendCorrupt if the row of one of the live keys is damaged."""
    for place in range(len(entries)):
        if len(entries[place]) != TOMBSTONE_BYTES:
            check_entry(rows, keys[place], entries[place])


def check_row(view: Layers | Reader, key: bytes, entry: bytes) -> None:
    """Raise BackendCorrupt unless a stored row has the key that was written. This is a `RowCheck`."""
    if has_checksum(key, entry):
        return
    record = entry if len(entry) == TOMBSTONE_BYTES else entry[:REVISION_BYTES]
    data = view.unchecked_record(record)
    if data is None:
        if has_tombstone_form(entry):  # a compaction may have removed it
            return
    elif record_key(data) == key:
        return
    try:
        view.get(_KEY, record)
    except DamagedRecord:
        return  # one damaged record excuses the row
    raise BackendCorrupt(BAD_ENTRY)


# Compiled code looks a function up each time that it passes one.
_CHECK_ROW: Final = check_row


def has_tombstone_form(entry: bytes) -> bool:
    """Return whether an entry has the form of a tombstone. A damaged length of the key shifts the entry."""
    return entry[8:9] == b"_" and entry[REVISION_BYTES:] == TOMBSTONE_MARK
