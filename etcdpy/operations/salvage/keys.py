"""Chooses the newest intact record of each key, and names the keys whose newest record is lost.

Only the newest record matters, because the new member begins with a compaction. For a lost record, the index
has the key and the revisions, `sums` has the checksum, and `links` has the record that it replaced. Any value
from the log or from a spare page that gives this checksum is the lost one.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from typing import Final, NamedTuple
lazy from sqlite3 import Connection

from google_crc32c import value as crc_of

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.salvage.log import LAST, Log, operations_of
from etcdpy.operations.salvage.pages import END, Node
from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.operations.salvage.shapes import fits, is_revision, parse
from etcdpy.operations.salvage.unverified import check_unverified
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.key_values import encode_deleted, encode_key_value
from etcdpy.proto.wire.kv_requests import DecodedPut
from etcdpy.state.mvcc.key_index import decode_live_entry, describes, record_key
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, is_tombstone, main_of
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.long_keys import CHUNK
lazy from etcdpy.operations.salvage.tables import Tables

# No primary key is the row's own key alone, because a flipped bit can give two rows the same key.
_SCHEMA: Final = """
CREATE TABLE sums (revision, crc, is_tombstone, PRIMARY KEY (revision, crc)) WITHOUT ROWID;
CREATE TABLE entries (key, entry, is_used, PRIMARY KEY (key, entry)) WITHOUT ROWID;
CREATE TABLE links (revision, replaced, PRIMARY KEY (revision, replaced)) WITHOUT ROWID;
CREATE INDEX links_by_replaced ON links (replaced);
CREATE TABLE copies (
    key, revision, is_used, offset, size, crc, is_tombstone, is_verified,
    PRIMARY KEY (key, revision, is_used, offset)
) WITHOUT ROWID;
CREATE INDEX copies_by_revision ON copies (revision);
CREATE TABLE rejected (key, crc, offset, size, PRIMARY KEY (key, crc)) WITHOUT ROWID;
CREATE TABLE damaged (revision PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE named (revision PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE kept (key PRIMARY KEY, revision, offset, size, crc, data, lease);
CREATE INDEX kept_by_revision ON kept (revision);
CREATE TABLE wanted (key PRIMARY KEY, entry, crc) WITHOUT ROWID;
CREATE TABLE placeholders (key PRIMARY KEY, revision, lost_revision, older_revision) WITHOUT ROWID;
"""
_MISSING: Final = """
SELECT revision
FROM (SELECT revision FROM sums UNION SELECT revision FROM links UNION SELECT * FROM damaged ORDER BY 1) m
WHERE NOT EXISTS (SELECT 1 FROM copies WHERE revision = m.revision)
AND NOT EXISTS (SELECT 1 FROM links WHERE replaced = m.revision)
AND NOT EXISTS (SELECT 1 FROM named WHERE revision = m.revision)
ORDER BY revision
"""


class _Copy(NamedTuple):
    """A well-formed record that does not contradict its checksum."""

    key: bytes
    revision: bytes
    is_used: bool
    offset: int
    size: int
    crc: int
    is_tombstone: bool
    is_verified: bool


class Keys:
    """The keys of a damaged database.

    A key whose value is lost gets a *placeholder*: a record with the right revisions, version and lease.
    Log entries that do not read its value then have their original outcome.

    Attributes:
        revision: the last revision of the database.
        unverified: the number of chosen records that have no checksum.
        rebuilt: the number of lost records that were rebuilt.
    """

    def __init__(self, scratch: Connection, tables: Tables, report: SalvageReport) -> None:
        self._scratch = scratch
        self._tables = tables
        self._report = report
        scratch.executescript(_SCHEMA)
        seal = tables.catalog.seal
        self._has_all_sums = seal is not None and seal.is_complete
        self.revision = 0
        self.unverified = 0
        self.rebuilt = 0

    def choose(self, log: Log) -> None:
        """Choose the record of each key, and report the losses."""
        self._load_evidence()
        self._load_records()
        rows = map(_Copy._make, self._scratch.execute("SELECT * FROM copies ORDER BY 1 DESC, 2 DESC, 3 DESC"))
        for key, copies in groupby(rows, lambda copy: copy.key):
            if key:
                self._choose_record(key, copies)
        for key, entry in self._scratch.execute("SELECT key, entry FROM entries"):
            self._check_entry(key, entry)
        self._rebuild_from_log(log)
        if self.unverified:
            applied = log.requests(self._tables.catalog.position or LAST)
            check_unverified(self._scratch, self._read, applied, self._report)
        self._add_placeholders()
        self._name_missing()
        self._report_gaps()

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records of the live keys in the order of their revisions."""
        previous = b""
        query = "SELECT key, revision, offset, size, crc, data FROM kept WHERE size ORDER BY revision"
        for key, revision, offset, size, crc, data in self._scratch.execute(query):
            if revision == previous:  # two keys claim one revision, so one of them is damaged
                self._report.add(key, Fate.LOST, f"its record at revision {main_of(revision)} is damaged")
                continue
            previous = revision
            yield revision, data or self._read(offset, size, crc)

    def verified_records(self) -> Iterator[tuple[bytes, int]]:
        """Yield the row key and the checksum of each record that is in use and matches its checksum."""
        query = "SELECT revision, is_tombstone, crc FROM copies WHERE is_used AND is_verified"
        for revision, is_deleted, crc in self._scratch.execute(query):
            yield revision + TOMBSTONE_MARK * is_deleted, crc

    def keys_after(self, revision: bytes) -> Iterator[bytes]:
        """Yield the keys that any page has a put of, from an encoded revision on."""
        query = "SELECT key FROM copies WHERE revision >= ? AND size AND NOT is_tombstone"
        return (row[0] for row in self._scratch.execute(query, (revision,)))

    def is_indexed(self, key: bytes) -> bool:
        """Return whether the index shows a key's last change, or that it does not exist."""
        row = self._scratch.execute("SELECT 1 FROM entries WHERE key = ? AND is_used", (key,)).fetchone()
        return row is not None or key[: CHUNK + 1] not in self._tables.gaps[Bucket.INDEX]

    def leases(self) -> set[int]:
        return {row[0] for row in self._scratch.execute("SELECT lease FROM kept WHERE lease")}

    def keys_of_leases(self, leases: set[int]) -> Iterator[tuple[bytes, int]]:
        rows = self._scratch.execute("SELECT key, lease FROM kept WHERE lease")
        return (row for row in rows if row[1] in leases)

    # Loading.

    def _rows(self, bucket: Bucket) -> Iterator[tuple[Node, bool]]:
        """Yield the rows of a table that may be in use, and whether they are known to be."""
        tables = self._tables
        for node in chain(tables.reached(bucket), tables.adopted(bucket)):
            yield node, not tables.is_mixed
        if bucket is Bucket.KEY or not tables.knows_free_pages:
            for node in chain.from_iterable(tables.spare(bucket)):
                if bucket is Bucket.KEY or node.key in tables.gaps[bucket]:
                    yield node, False

    def _load_evidence(self) -> None:
        def rows(bucket: Bucket) -> Iterator[tuple[bytes, bytes, bool]]:
            found = ((node.key, node.value, is_used) for node, is_used in self._rows(bucket))
            return (row for row in found if row[1] and fits(bucket, row[0], row[1]))

        insert = self._scratch.executemany
        insert(
            "INSERT OR IGNORE INTO sums VALUES (?, ?, ?)",
            (
                (key[:REVISION_BYTES], int.from_bytes(crc), is_tombstone(key))
                for key, crc, _ in rows(Bucket.SUMS)
            ),
        )
        insert("INSERT OR IGNORE INTO entries VALUES (?, ?, ?)", rows(Bucket.INDEX))
        insert(
            "INSERT OR IGNORE INTO links VALUES (?, ?)",
            ((key[:REVISION_BYTES], link[:REVISION_BYTES]) for key, link, _ in rows(Bucket.LINKS)),
        )

    def _load_records(self) -> None:
        for node, is_used in self._rows(Bucket.KEY):
            self._load_record(node, is_used)
        for number in self._tables.damaged_record_pages:
            for node in self._tables.pages.carve_records(number):
                self._load_record(node, False)
        for number in self._tables.large_values:
            for node in self._tables.pages.carve_large_record(number):
                self._load_record(node, False)

    def _load_record(self, node: Node, is_used: bool) -> None:
        revision = node.key[:REVISION_BYTES]
        key = record_key(node.value)
        crc = crc_of(node.value)
        sums = [
            row[0] for row in self._scratch.execute("SELECT crc FROM sums WHERE revision = ?", (revision,))
        ]
        is_verified = crc in sums or (
            node.is_sound and any(_is_one_byte(crc ^ checksum) for checksum in sums)
        )
        if _is_well_formed(node) and (is_verified or (node.is_sound and not sums)):
            copy = _Copy(
                key, revision, is_used, node.offset, len(node.value), crc, is_tombstone(node.key), is_verified
            )
            self._scratch.execute("INSERT OR IGNORE INTO copies VALUES (?, ?, ?, ?, ?, ?, ?, ?)", copy)
            if not key and is_used and (is_verified or self._lacks_sum(revision)):
                self.revision = max(self.revision, main_of(revision))  # the empty record of a restore
        elif is_used and is_revision(node.key) and (sums or self._lacks_sum(revision)):
            self._scratch.execute("INSERT OR IGNORE INTO damaged VALUES (?)", (revision,))
        if not is_verified:  # its value may be intact under a damaged revision
            row = (key, crc, node.offset, len(node.value))
            self._scratch.execute("INSERT OR IGNORE INTO rejected VALUES (?, ?, ?, ?)", row)

    def _lacks_sum(self, revision: bytes) -> bool:
        """Return whether a record that is in use may have no checksum at this revision."""
        return not self._has_all_sums or revision in self._tables.gaps[Bucket.SUMS]

    def _read(self, offset: int, size: int, crc: int) -> bytes:
        data = self._tables.pages.read(offset, size)
        if crc_of(data) != crc:
            raise CommandError(
                f"two reads of the database differ at offset {offset}: copy the directory to another disk, "
                "and salvage the copy"
            )
        return data

    # Choosing.

    def _choose_record(self, key: bytes, copies: Iterable[_Copy]) -> None:
        """Keep the newest copy that is not a leftover of an earlier state."""
        query = "SELECT entry FROM entries WHERE key = ? AND is_used"
        entries = [row[0] for row in self._scratch.execute(query, (key,))]
        newest = max(entries, default=b"")
        for copy in copies:
            data = self._read(copy.offset, copy.size, copy.crc)
            record = copy.revision + TOMBSTONE_MARK * copy.is_tombstone
            is_indexed = any(describes(entry, record, data) for entry in entries)
            # If the index has a later revision, `_check_entry` decides whether that one is lost.
            if not (is_indexed or (copy.is_used and (copy.is_verified or record < newest[:REVISION_BYTES]))):
                if self._is_leftover(copy):
                    continue
                reason = f"nothing confirms that revision {main_of(record)} is its last change"
                self._report.add(key, Fate.UNCERTAIN, reason)
            self.unverified += not copy.is_verified
            self._keep(key, record, data, copy.offset)
            return

    def _is_leftover(self, copy: _Copy) -> bool:
        """Return whether a record that the index does not confirm was removed, or never committed."""
        is_index_whole = copy.key[: CHUNK + 1] not in self._tables.gaps[Bucket.INDEX]
        if copy.is_used:
            return is_index_whole and not self._lacks_sum(copy.revision)
        if is_index_whole or copy.revision not in self._tables.gaps[Bucket.KEY]:
            return True
        return not copy.is_verified and (self._tables.knows_free_pages or not self._lacks_sum(copy.revision))

    def _keep(self, key: bytes, record: bytes, data: bytes, offset: int | None = None) -> None:
        """Make a record the newest of its key. Its data is stored only if it is not in the file."""
        size = 0
        lease = 0
        if not is_tombstone(record):
            size = len(data)
            lease = KeyValue.FromString(data).lease
        row = (key, record[:REVISION_BYTES], offset, size, crc_of(data), None if offset else data, lease)
        self._scratch.execute("INSERT OR REPLACE INTO kept VALUES (?, ?, ?, ?, ?, ?, ?)", row)
        self.revision = max(self.revision, main_of(record))

    def _kept_revision(self, key: bytes) -> bytes:
        row = self._scratch.execute("SELECT revision FROM kept WHERE key = ?", (key,)).fetchone()
        return b"" if row is None else bytes(row[0])

    def _check_entry(self, key: bytes, entry: bytes) -> None:
        """If an index entry names a lost record, rebuild that record or note that it is wanted."""
        revision = entry[:REVISION_BYTES]
        execute = self._scratch.execute
        if revision <= self._kept_revision(key):
            return
        query = "SELECT max(is_verified) FROM copies WHERE revision = ? AND key != ?"
        is_other_verified = execute(query, (revision, key)).fetchone()[0]
        sums = [row[0] for row in execute("SELECT crc FROM sums WHERE revision = ?", (revision,))]
        has_existed = bool(sums) or (self._lacks_sum(revision) and self._is_unread(revision))
        if is_other_verified or not (has_existed or (is_other_verified == 0 and self._lacks_sum(revision))):
            return  # the index is wrong
        execute("INSERT OR IGNORE INTO named VALUES (?)", (revision,))
        execute("DELETE FROM wanted WHERE key = ?", (key,))
        if len(entry) == REVISION_BYTES + 1:
            self._keep_deleted(key, revision, sums)
            return
        for crc, offset, size in execute("SELECT crc, offset, size FROM rejected WHERE key = ?", (key,)):
            if crc in sums:
                self._keep(key, revision, self._read(offset, size, crc), offset)
                return
        execute("INSERT INTO wanted VALUES (?, ?, ?)", (key, entry, sums[0] if sums else None))

    def _is_unread(self, revision: bytes) -> bool:
        """Return whether a record at this revision could have been missed or rejected."""
        is_damaged = self._scratch.execute("SELECT 1 FROM damaged WHERE revision = ?", (revision,)).fetchone()
        return is_damaged is not None or revision in self._tables.gaps[Bucket.KEY]

    def _keep_deleted(self, key: bytes, revision: bytes, sums: list[int]) -> None:
        data = encode_deleted(key)
        self._keep(key, revision + TOMBSTONE_MARK, data)
        if crc_of(data) in sums:
            self.rebuilt += 1
        else:
            reason = (
                f"it stays deleted, but the record of its deletion at revision {main_of(revision)} is lost"
            )
            self._report.add(key, Fate.UNCERTAIN, reason)

    def _rebuild_from_log(self, log: Log) -> None:
        execute = self._scratch.execute
        if execute("SELECT 1 FROM wanted WHERE crc IS NOT NULL").fetchone() is None:
            return
        for put in _puts(log):
            row = execute("SELECT entry, crc FROM wanted WHERE key = ?", (put.key,)).fetchone()
            if row is not None and crc_of(data := _record_of(put.key, row[0], put.value)) == row[1]:
                self._keep(put.key, row[0][:REVISION_BYTES], data)
                execute("DELETE FROM wanted WHERE key = ?", (put.key,))
                self.rebuilt += 1

    def _add_placeholders(self) -> None:
        execute = self._scratch.execute
        for key, entry in execute("SELECT key, entry FROM wanted"):
            query = "SELECT offset, size, crc, data FROM kept WHERE key = ? AND size"
            row = execute(query, (key,)).fetchone()
            older = KeyValue() if row is None else KeyValue.FromString(row[3] or self._read(*row[:3]))
            self._keep(key, entry[:REVISION_BYTES], _record_of(key, entry, older.value))
            lost = main_of(entry)
            execute("INSERT INTO placeholders VALUES (?, ?, ?, ?)", (key, lost, lost, older.mod_revision))

    # Losses that the index does not name.

    def _name_missing(self) -> None:
        """Report the lost records that nothing is known to have replaced."""
        for (revision,) in self._scratch.execute(_MISSING):
            if not self._is_unread(revision):
                continue  # the checksum or the link is wrong
            main = main_of(revision)
            self.revision = max(self.revision, main)
            query = "SELECT crc, is_tombstone FROM sums WHERE revision = ?"
            sums = self._scratch.execute(query, (revision,)).fetchall()
            if sums == [(crc_of(b""), False)]:  # the empty record of a restore
                continue
            key = self._follow_links(revision)
            if not key:
                self._report.add_unnamed(main, main)
            elif revision <= (kept := self._kept_revision(key)):
                continue
            elif sums and sums[0][1]:
                self._keep_deleted(key, revision, [sums[0][0]])
            else:
                reason = f"its change or deletion at revision {main} is lost; it is as at {main_of(kept)}"
                self._report.add(key, Fate.OLDER, reason)

    def _follow_links(self, revision: bytes) -> bytes:
        """Return the key of the nearest intact record that a lost one has replaced, or b""."""
        execute = self._scratch.execute
        query = "SELECT replaced FROM links WHERE revision = ? AND replaced < revision"
        while link := execute(query, (revision,)).fetchone():
            revision = link[0]
            if row := execute("SELECT key FROM copies WHERE revision = ?", (revision,)).fetchone():
                return bytes(row[0])
        return b""

    def _report_gaps(self) -> None:
        """Report the unreadable records that neither the index nor the checksums can list."""
        gaps = self._tables.gaps
        if not gaps[Bucket.INDEX] or (self._has_all_sums and not gaps[Bucket.SUMS]):
            return
        for low, high in gaps[Bucket.KEY].ranges:
            self._report.add_unnamed(max(main_of(low), 1), 0 if high == END else main_of(high))


def _is_one_byte(difference: int) -> bool:
    """Return whether two checksums differ in one byte. A changed record does that once in four million."""
    return difference.to_bytes(4).count(0) == 3


def _is_well_formed(node: Node) -> bool:
    if not is_revision(node.key):
        return False
    if not node.value:
        return not is_tombstone(node.key)
    record = parse(KeyValue, node.value)
    if record is None or not record.key:
        return False
    if is_tombstone(node.key):
        return not record.version
    return 0 < record.create_revision <= record.mod_revision == main_of(node.key) and record.version > 0


def _record_of(key: bytes, entry: bytes, value: bytes) -> bytes:
    """Return the record that a live index entry describes."""
    create_revision, version, lease, _ = decode_live_entry(entry)
    main = main_of(entry)
    # A damaged entry must still give a valid record.
    return encode_key_value(key, min(create_revision, main), main, min(version, main << 8), value, lease)


def _puts(log: Log) -> Iterator[DecodedPut]:
    for _, request, _ in log.requests():
        yield from (operation for operation in operations_of(request) if isinstance(operation, DecodedPut))
