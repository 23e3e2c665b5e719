"""Keep the short ranges that the check of a write has read, until the write is applied.

A single member evaluates range compares before it proposes a Txn, so that damage fails only the request.
Unless another write comes between, applying the Txn would read and check the same rows again.
"""

from typing import Final

from etcdpy.state.mvcc.key_index import KeyMeta

# Further ranges are read again. This is enough for about 2,000 ranges of two short keys.
BYTES_MAX: Final = 2 << 20
# Memory overhead per range, and per key in it.
_ITEM_BYTES: Final = 300

Metas = list[tuple[bytes, KeyMeta]]


class CheckedRanges:
    """The live keys of some ranges, all at one revision."""

    def __init__(self) -> None:
        self._revision = 0
        self._ranges: dict[tuple[bytes, bytes | None], Metas] = {}
        self._bytes = 0

    def add(self, revision: int, start: bytes, end: bytes | None, metas: Metas) -> None:
        """Keep the keys of [start, end) if there is room. Ranges of another revision are dropped."""
        if revision != self._revision:
            self._revision = revision
            self._ranges = {}
            self._bytes = 0
        self._bytes += len(start) + len(end or b"") + _ITEM_BYTES
        for key, _ in metas:
            self._bytes += len(key) + _ITEM_BYTES
        if self._bytes <= BYTES_MAX:
            self._ranges[start, end] = metas

    def take(self, revision: int, start: bytes, end: bytes | None) -> Metas | None:
        """Remove and return the keys of [start, end) at a revision, or None if they are not known."""
        if revision != self._revision or not self._ranges:
            return None
        metas = self._ranges.pop((start, end), None)
        if not self._ranges:  # a Txn whose compares fail leaves the revision as it is
            self._bytes = 0
        return metas
