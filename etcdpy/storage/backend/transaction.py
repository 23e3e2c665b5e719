"""One LMDB write transaction, which also updates the derived data.

That is the checksums of records, the digests of the small buckets (`seal`) and the quota's size (`tally`).
"""

from typing import TYPE_CHECKING, Any, Final, Self

import lmdb

from etcdpy.storage.backend.buckets import DIGESTED, Bucket
from etcdpy.storage.backend.checksums import DIGEST_MASK, AppliedSums, row_sum
from etcdpy.storage.backend.errors import damaged
from etcdpy.storage.backend.long_keys import CHUNK, Row, delete_long, put_long, tail_key
from etcdpy.storage.backend.seal import COMPLETE
from etcdpy.storage.backend.tally import record_bytes

if TYPE_CHECKING:
    from etcdpy.storage.backend.environment import Database

_KEY: Final = Bucket.KEY.value
_SUMS: Final = Bucket.SUMS.value


class Transaction:
    """A context manager that commits its writes, unless the block raises. Raises lmdb.Error."""

    def __init__(self, database: Database, sums: AppliedSums | None = None) -> None:
        self._database = database
        self._sums = sums
        self._tally = database.tally.copy()
        self._seal = database.seal.copy()
        self._txn: Any = database.env.begin(write=True)
        is_continued = False
        try:
            is_continued = database.is_continued_by(self._txn)
        finally:
            if not is_continued:
                self._txn.abort()  # closing the file would wait for it forever
        if not is_continued:
            raise damaged(database.path, "it has lost its latest changes")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_exception: object) -> None:
        try:
            if kind is None:
                self._tally.store(self._txn, self._database.buckets)
                self._seal.store(self._txn)
                self._txn.commit()
                self._database.tally = self._tally
                self._database.seal = self._seal
        finally:
            self._txn.abort()  # does nothing after a commit

    def write(self, bucket: int, values: dict[bytes, bytes | None], keys: list[bytes]) -> None:
        """Write the changes for `keys`, which must be sorted."""
        if bucket == _KEY:
            self._write_records(values, keys)
            return
        if bucket in DIGESTED:
            self._update_digest(bucket, values, keys)
        elif bucket == _SUMS and COMPLETE in values:
            self._seal.is_complete = True
        _write_keys(self._txn, bucket, self._database.buckets[bucket], self._database.tails, values, keys)

    def append(self, bucket: int, rows: list[Row], sums: list[Row] | None = None) -> None:
        """Write sorted rows. See `Backend.append`."""
        if bucket in DIGESTED or any([len(key) > CHUNK for key, _ in rows]):  # noqa: C419  # faster compiled
            self.write(bucket, dict(rows), [key for key, _ in rows])
        elif bucket == _KEY:
            if sums is None:
                put_records(self._txn, self._database.buckets, rows)
            else:
                put_rows(self._txn, self._database.buckets[_KEY], rows)
                put_rows(self._txn, self._database.buckets[_SUMS], sums)
            self._tally.add_rows(rows)
        else:
            put_rows(self._txn, self._database.buckets[bucket], rows)

    def _update_digest(self, bucket: int, values: dict[bytes, bytes | None], keys: list[bytes]) -> None:
        txn = self._txn
        database = self._database
        digest = self._seal.digests[bucket]
        for key in keys:
            if len(key) <= CHUNK:
                old = txn.get(key, None, database.buckets[bucket])
            else:
                old = txn.get(tail_key(bucket, key), None, database.tails)
            new = values[key]
            digest += (0 if new is None else row_sum(key, new)) - (0 if old is None else row_sum(key, old))
        self._seal.digests[bucket] = digest & DIGEST_MASK

    def _write_records(self, values: dict[bytes, bytes | None], keys: list[bytes]) -> None:
        """Write changes to the KEY bucket. Existing records are never overwritten."""
        txn = self._txn
        buckets = self._database.buckets
        removed_bytes = 0
        rows: list[Row] = []
        for key in keys:
            value = values[key]
            if len(key) > CHUNK:
                assert value is None, f"a revision of {len(key)} bytes"
                continue
            if value is not None:
                rows.append((key, value))
                continue
            txn.delete(key, b"", buckets[_SUMS])
            if (removed := txn.pop(key, buckets[_KEY])) is not None:
                removed_bytes += record_bytes(len(key) + len(removed))
        self._tally.remove(removed_bytes)
        if rows:
            put_records(txn, buckets, rows, self._sums)
            self._tally.add_rows(rows)


def put_records(
    txn: lmdb.Transaction, buckets: list[Any], rows: list[Row], sums: AppliedSums | None = None
) -> None:
    """Write sorted records and their checksums."""
    put_rows(txn, buckets[_KEY], rows)
    sums = AppliedSums() if sums is None else sums
    put_rows(txn, buckets[_SUMS], [(key, sums.take(data).to_bytes(4, "big")) for key, data in rows])


def _write_keys(
    txn: lmdb.Transaction,
    bucket: int,
    db: Any,
    tails: Any,
    values: dict[bytes, bytes | None],
    keys: list[bytes],
) -> None:
    rows: list[tuple[bytes, bytes]] = []
    for key in keys:
        value = values[key]
        if len(key) > CHUNK:
            if value is None:
                delete_long(txn, bucket, db, tails, key)
            else:
                put_long(txn, bucket, db, tails, key, value)
        elif value is None:
            txn.delete(key, b"", db)
        else:
            rows.append((key, value))
    if rows:
        put_rows(txn, db, rows)


def put_rows(txn: lmdb.Transaction, db: Any, rows: list[tuple[bytes, bytes]]) -> None:
    """Write sorted rows. If they all sort after the existing rows, append them, which packs pages fully."""
    with txn.cursor(db) as cursor:
        ascending = not cursor.last() or rows[0][0] > bytes(cursor.key())
        consumed, added = cursor.putmulti(rows, append=ascending)
        assert consumed == len(rows), f"wrote {consumed} ({added} new) of {len(rows)} rows"
        if ascending and added != consumed:  # LMDB skips a row that it cannot append
            raise lmdb.CorruptedError("the keys of a table are out of order")
