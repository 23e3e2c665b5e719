"""Find a key's entry at an old revision, and prove that no flipped bit has led to a wrong one.

A damaged link leads into the links of another key, or nowhere. So it is enough to check where a walk ends.

A tombstone has no room for a checksum. If its revision has been raised, the walk goes astray in the same way.
If it has been lowered, the key seems deleted too early. The true tombstone is then among the few records
whose revision has one more bit.
"""

from functools import partial
from typing import Final

from etcdpy.state.mvcc.index_borders import check_row, find_entry, has_tombstone_form
from etcdpy.state.mvcc.key_index import (
    BAD_ENTRY,
    TOMBSTONE_BYTES,
    check_entry,
    follow_links,
    has_checksum,
    live_depth,
    record_key,
    replaced_record,
    split_link,
)
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, encode_main, main_of
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, Reader
from etcdpy.storage.backend.reader import AFTER

_KEY: Final = Bucket.KEY.value
_LINKS: Final = Bucket.LINKS.value


def live_entry_before(backend: Backend, key: bytes, bound: bytes, now: bytes) -> bytes | None:
    """Return a key's entry just before the encoded revision `bound`, or None if it was not live.

    Args:
        now: `Store.next_revision`.
    """
    entry = find_entry(backend, key)
    if entry is not None and bound != now:
        if entry >= bound:
            entry = walk_back(backend, key, entry, bound)[0]
        elif len(entry) == TOMBSTONE_BYTES:
            check_not_lowered(backend, key, entry, bound, now)
    return None if entry is None or len(entry) == TOMBSTONE_BYTES else entry


def walk_back(backend: Backend, key: bytes, newest: bytes, bound: bytes) -> tuple[bytes | None, int]:
    """From an entry that is too new, return the last one before `bound`, and the number of links read.

    No record that a read before `bound` needs, and no later one, may have been removed by a compaction.
    """
    entry, links, last = follow_links(backend, newest, bound)
    revision = last[:REVISION_BYTES]
    live = None if entry is None or len(entry) == TOMBSTONE_BYTES else entry
    if live is not None:
        check_entry(backend, key, live)
    else:
        check_later(backend, key, last)
        if entry is not None:
            check_row(backend, key, entry)
            check_not_lowered(backend, key, entry, bound, revision)
    # Unless the depths are consecutive, a renamed link may be missing, or may have been found instead.
    if live_depth(last) != live_depth(live or b"") + 1:
        row = backend.find(_LINKS, revision, partial(_check_other_link, key, revision))
        if (None if row is None else split_link(row)[0]) != entry:
            raise BackendCorrupt(BAD_ENTRY)
    return entry, links


def version_before(
    backend: Backend, key: bytes, later: bytes, bound: bytes, compact_revision: int
) -> bytes | None:
    """Like `walk_back`, for a caller that also needs the revision of a tombstone to be right."""
    entry = walk_back(backend, key, later, bound)[0]
    if entry is not None:
        check_deletion(backend, key, entry, bound, compact_revision)
    return entry


def check_deletion(backend: Backend, key: bytes, entry: bytes, end: bytes, compact_revision: int) -> None:
    """Raise BackendCorrupt if a key's last entry before `end` is a tombstone with a wrong revision."""
    if len(entry) == TOMBSTONE_BYTES:
        if main_of(entry) > compact_revision:
            check_later(backend, key, entry)
        check_not_lowered(backend, key, entry, entry, end)


def check_later(backend: Backend, key: bytes, entry: bytes) -> None:
    """Raise BackendCorrupt unless an entry or a jump, which no compaction has reached, is that of the key."""
    if len(entry) > TOMBSTONE_BYTES:
        check_entry(backend, key, entry)
        return
    data = backend.get(_KEY, entry) or backend.get(_KEY, entry + TOMBSTONE_MARK)
    if not data or record_key(data) != key:
        raise BackendCorrupt(BAD_ENTRY)


def check_later_tombstones(backend: Backend, keys: list[bytes], tombstones: list[bytes]) -> None:
    """Like `check_later` for each key. A range's deletion has adjacent records, which are read at once."""
    first = tombstones[0]
    last = tombstones[-1]
    records: list[bytes] = []
    if first < last and main_of(first) == main_of(last):
        records = backend.value_page(_KEY, first, last + AFTER, len(keys))[0]
    for place, key in enumerate(keys):
        if place >= len(records) or record_key(records[place]) != key:
            check_later(backend, key, tombstones[place])


def check_not_lowered(backend: Backend, key: bytes, tombstone: bytes, start: bytes, end: bytes) -> None:
    """Raise BackendCorrupt if a flipped bit has moved a tombstone down from the revisions in [start, end).

    The tombstone must be the key's last entry before `end`. A recent `start` needs hardly any lookups.
    """
    if not has_tombstone_form(tombstone):
        raise BackendCorrupt(BAD_ENTRY)
    main = main_of(tombstone)
    last = main_of(end)
    bit = 1 << max(main_of(start) - main - 1, 0).bit_length()
    while main + bit <= last:
        if not main & bit:
            record = encode_main(main + bit) + tombstone[8:]
            if record < end and record_key(backend.unchecked_record(record) or b"") == key:
                raise BackendCorrupt(BAD_ENTRY)
        bit <<= 1


def _check_other_link(key: bytes, revision: bytes, view: Reader, name: bytes, row: bytes) -> None:
    """Raise BackendCorrupt if a link has an entry of the key from before its first revision."""
    entry = split_link(row)[0]
    if len(name) != REVISION_BYTES:
        raise BackendCorrupt(BAD_ENTRY)
    if entry < revision and (
        has_checksum(key, entry) or record_key(view.unchecked_record(replaced_record(entry)) or b"") == key
    ):
        raise BackendCorrupt(BAD_ENTRY)
