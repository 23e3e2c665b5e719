"""Notice a row whose key has changed on the disk, by looking at the keys around it.

LMDB's search ends between two rows that it has compared with its key. If it misses a row that was written,
one of those two is damaged. Either it is that row under another name, or it has sent the search the wrong
way, and is then out of order with its other neighbour.
"""

from typing import Any

from etcdpy.storage.backend.buckets import NAMES, Bucket
from etcdpy.storage.backend.errors import BackendCorrupt
from etcdpy.storage.backend.long_keys import Row


def check_gap(cursor: Any, bucket: int, key: bytes) -> list[Row]:
    """Check the order of the rows around a missing key. Return those that may be its own row, renamed."""
    suspects: list[Row] = []
    if cursor.set_range(key):
        after: bytes = cursor.key()
        if after <= key:
            raise out_of_order(bucket)
        if _may_be_renamed(after, key):
            suspects.append((after, cursor.value()))
        check_next(cursor, bucket, after)
        has_before = cursor.prev()
    else:
        has_before = cursor.last()
    if has_before:
        before: bytes = cursor.key()
        if _may_be_renamed(before, key):
            suspects.append((before, cursor.value()))
        if before >= key or (cursor.prev() and cursor.key() >= before):
            raise out_of_order(bucket)
    return suspects


def check_next(cursor: Any, bucket: int, key: bytes) -> None:
    """Check that the next row has a higher key than the cursor's row, at which the cursor stays."""
    if not cursor.next():
        cursor.last()
    elif cursor.key() <= key:
        raise out_of_order(bucket)
    else:
        cursor.prev()


def _may_be_renamed(stored: bytes, key: bytes) -> bool:
    """Return whether one changed byte, or one flipped bit of the length, turns `key` into `stored`."""
    flipped = len(stored) ^ len(key)
    if flipped:
        return not flipped & (flipped - 1) and (stored.startswith(key) or key.startswith(stored))
    for place in range(len(key)):
        if stored[place] != key[place]:
            return stored[place + 1 :] == key[place + 1 :]
    return True


def out_of_order(bucket: int) -> BackendCorrupt:
    """Return the error for a row in the wrong place. A scan in pages might otherwise never end."""
    return BackendCorrupt(f"the bucket {NAMES[Bucket(bucket)].decode()} is out of order")
