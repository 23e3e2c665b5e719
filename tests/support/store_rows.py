"""Rows of a store without the data that only speeds up look-ups, so that tests can compare two stores."""

import struct
from typing import TYPE_CHECKING, NamedTuple, Protocol

from etcdpy.state.mvcc.key_index import DEPTH_BYTES, LEASED_BYTES, LIVE_BYTES, TOMBSTONE_BYTES
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator

Row = tuple[bytes, bytes]


class Buckets(Protocol):
    """The part of a backend that `comparable` uses."""

    def items(self, bucket: int) -> Iterator[Row]: ...


def plain_entry(row: bytes) -> bytes:
    """Return the entry at the start of a row of INDEX or LINKS, without its depth."""
    for size in (LEASED_BYTES, LIVE_BYTES):
        for jump in (0, REVISION_BYTES):
            if len(row) - jump in (size, size + DEPTH_BYTES):
                return row[:size]
    return row[:TOMBSTONE_BYTES]


def comparable(backend: Buckets) -> dict[Bucket, list[Row]]:
    """Return the records, the newest entries, and the links to records that still exist."""
    records = list(backend.items(Bucket.KEY))
    existing = {row[:REVISION_BYTES] for row, _ in records}
    links = [(row, plain_entry(value)) for row, value in backend.items(Bucket.LINKS)]
    return {
        Bucket.KEY: records,
        Bucket.INDEX: [(key, plain_entry(entry)) for key, entry in backend.items(Bucket.INDEX)],
        Bucket.LINKS: [(row, entry) for row, entry in links if entry[:REVISION_BYTES] in existing],
    }


class Revision(NamedTuple):
    """The revision of one change: `main` numbers the transaction, `sub` the change within it."""

    main: int
    sub: int = 0


def decode_revision(data: bytes) -> Revision:
    """Decode the revision at the start of a record's key or an index entry."""
    return Revision(*struct.unpack_from(">QxQ", data))
