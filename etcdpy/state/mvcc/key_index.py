"""The key index, which finds the newest revision of each key, and from there the older ones.

INDEX maps each key that has any revision left to its newest *entry*. An entry is the revision followed by
create_revision, version, any lease, a checksum and a depth, or followed by `t` for a tombstone. Puts, counts
and reads at the current revision need nothing else, and a range of n keys is n adjacent rows.

The checksum covers the key and the entry, and saves comparing them with the record. Releases up to 0.10.0
take it for the high bits of the depth, which they do not need. So their entries have no checksum or a stale
one, and only the record can prove that an entry is damaged.

LINKS maps a revision to the entry that it replaced. Its rows are appended in revision order; a table ordered
by key would instead copy one page for each put. A compaction drops all rows up to its revision, because no
read at or after that revision needs them.

The links of a key form a skip list. Its revisions are numbered by *depth*: 1, 2, 3, ... The row of an even
depth d also stores a *jump* to the revision of depth d & (d - 1), which is d without its lowest set bit,
unless that is 0. A lookup takes the jump if it does not overshoot, and otherwise goes back one step, so it
needs about log(n)^2 reads for n versions. Finding the jump for a new revision takes one read per trailing
zero bit of its depth: one on average, and none up to depth 4. After a compaction, links may point to removed
revisions, but only a lookup below the compacted revision would follow them.

ATTACHMENTS lists the keys of each lease, so that a member can start without scanning all keys.
"""

from binascii import crc_hqx
from dataclasses import dataclass
from struct import Struct
from typing import TYPE_CHECKING, Final, Protocol

from librt.strings import BytesWriter

from etcdpy.proto.wire.integers import read_u32, read_u64
from etcdpy.proto.wire.key_values import (
    SHORT_KEY_BYTES_MAX,
    decode_numbers,
    encode_key_value,
    has_numbers,
    has_version,
    key_of,
    write_key_field,
)
from etcdpy.proto.wire.responses import kv_fields
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, encode_main, main_of
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, DamagedRecord, Reader

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.storage.backend.layers import Layers

# An entry's length identifies its kind. A live entry ends with DEPTH_BYTES for the checksum and the depth.
# Earlier releases leave them out if the depth equals the version.
TOMBSTONE_BYTES: Final = REVISION_BYTES + 1
LIVE_BYTES: Final = REVISION_BYTES + 16
LEASED_BYTES: Final = LIVE_BYTES + 8
DEPTH_BYTES: Final = 4
# A key can have more versions than fit into two bytes. Jumps depend only on the low bits, so a depth wraps.
_DEPTH_MASK: Final = 0xFFFF
# The largest prime of 16 bits. No flipped bit changes a number by a multiple of it.
_MODULUS: Final = 65521
_ENTRY_BYTES: Final = (
    TOMBSTONE_BYTES,
    LIVE_BYTES,
    LIVE_BYTES + DEPTH_BYTES,
    LEASED_BYTES,
    LEASED_BYTES + DEPTH_BYTES,
)
# Lengths of LINKS rows that have a jump (an entry plus a revision). No plain entry has any of these lengths.
_WITH_JUMP: Final = frozenset(size + REVISION_BYTES for size in _ENTRY_BYTES)
assert _WITH_JUMP.isdisjoint(_ENTRY_BYTES), _WITH_JUMP

_pack_live: Final = Struct(f">{REVISION_BYTES}sQQI").pack
_pack_leased: Final = Struct(f">{REVISION_BYTES}sQQqI").pack
_BYTES: Final = [number.to_bytes(1, "big") for number in range(256)]
_DEPTHS: Final = [number.to_bytes(2, "big") for number in range(256)]
_VERSIONS: Final = [number.to_bytes(8, "big") for number in range(256)]
_crc: Final = crc_hqx
_LEASE: Final = Struct(">q")

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value
_LINKS: Final = Bucket.LINKS.value
_ATTACHMENTS: Final = Bucket.ATTACHMENTS.value

BAD_ENTRY: Final = "an index entry does not match its record"

Row = tuple[bytes, bytes]


class Rows(Protocol):
    """The read methods that index lookups need, provided by both `Backend` and a `Reader` view."""

    def get(self, bucket: int, key: bytes) -> bytes | None: ...

    def items(self, bucket: int, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]: ...

    def pieces(
        self, bucket: int, start: bytes, end: bytes | None, first_rows: int = 0
    ) -> Iterator[list[Row]]: ...


@dataclass(slots=True, init=False)
class KeyMeta:
    """Everything about a live key except its value."""

    create_revision: int
    mod_revision: int
    version: int
    lease: int

    def __init__(self, create_revision: int, mod_revision: int, version: int, lease: int) -> None:
        self.create_revision = create_revision
        self.mod_revision = mod_revision
        self.version = version
        self.lease = lease


class CheckedEntry:
    """A key's index entry that has passed its check, or b"" if there is none.

    Attributes:
        key_sum, numbers: the results of `sum_of_key` and `decode_live_entry`, or zeros if they are not known.
    """

    __slots__ = ("entry", "key_sum", "numbers")

    def __init__(self, entry: bytes, key: bytes = b"") -> None:
        self.entry = entry
        self.key_sum: int = _crc(key, 0) if len(key) > 0 else 0
        self.numbers = (0, 0, 0, 0)


# Entries.


def sum_of_key(key: bytes) -> int:
    """Return what a key contributes to the checksums of its entries."""
    return _crc(key, 0)


def _trailer(
    key_sum: int, revision: bytes, create_revision: int, version: int, lease: int, depth: int
) -> int:
    """Return the last four bytes of an entry. A CRC of the numbers would make each put 2 % slower."""
    # The factors are arbitrary. They keep changes of two numbers from cancelling each other.
    numbers = 40503 * read_u64(revision, 0) + revision[8] + 30011 * read_u64(revision, 9)
    numbers += 21089 * create_revision + 12853 * version + 7919 * depth + lease
    return (key_sum ^ numbers % _MODULUS) << 16 | depth


def encode_entry(
    key_sum: int,
    revision: bytes,
    create_revision: int,
    version: int,
    lease: int,
    depth: int,
    created: bytes = b"",
) -> bytes:
    """Encode the index entry of a live key.

    Args:
        key_sum: from `sum_of_key`.
        created: the eight bytes of `create_revision`, if they are at hand. Joining is faster than packing.
    """
    depth &= _DEPTH_MASK
    trailer = _trailer(key_sum, revision, create_revision, version, lease, depth)
    if lease:
        return _pack_leased(revision, create_revision, version, lease, trailer)
    if len(created) == 0 or version > 255 or depth > 255:
        return _pack_live(revision, create_revision, version, trailer)
    high = _BYTES[trailer >> 24]
    low = _BYTES[trailer >> 16 & 255]
    return b"%b%b%b%b%b%b" % (revision, created, _VERSIONS[version], high, low, _DEPTHS[depth])


def decode_live_entry(entry: bytes) -> tuple[int, int, int, int]:
    """Return create_revision, version, lease and depth of a live key. Raises BackendCorrupt."""
    size = len(entry)
    has_depth = size in (LIVE_BYTES + DEPTH_BYTES, LEASED_BYTES + DEPTH_BYTES)
    if not has_depth and size not in (LIVE_BYTES, LEASED_BYTES):
        raise BackendCorrupt(BAD_ENTRY)
    version = read_u64(entry, REVISION_BYTES + 8)
    lease = _LEASE.unpack_from(entry, LIVE_BYTES)[0] if size >= LEASED_BYTES else 0
    depth = entry[size - 2] << 8 | entry[size - 1] if has_depth else version
    return read_u64(entry, REVISION_BYTES), version, lease, depth


def has_checksum(key: bytes, entry: bytes) -> bool:
    """Whether a row is a live entry of this key with a matching checksum. False does not prove damage."""
    if len(entry) not in (LIVE_BYTES + DEPTH_BYTES, LEASED_BYTES + DEPTH_BYTES):
        return False
    create_revision, version, lease, depth = decode_live_entry(entry)
    trailer = _trailer(sum_of_key(key), entry, create_revision, version, lease, depth)
    return trailer == read_u32(entry, len(entry) - DEPTH_BYTES)


def checked_numbers(
    rows: Layers | Reader, key: bytes, key_sum: int, entry: bytes
) -> tuple[int, int, int, int]:
    """Like `decode_live_entry`, but raise BackendCorrupt if the row has changed since it was written."""
    create_revision, version, lease, depth = decode_live_entry(entry)
    trailer = _trailer(key_sum, entry, create_revision, version, lease, depth)
    has_changed = trailer != read_u32(entry, len(entry) - DEPTH_BYTES)
    if has_changed and not _has_record(rows, key, entry, create_revision, version, lease):
        raise BackendCorrupt(BAD_ENTRY)
    return create_revision, version, lease, depth


def check_entry(rows: Layers | Reader, key: bytes, entry: bytes) -> None:
    """Raise BackendCorrupt if the row of a live key has changed since it was written."""
    checked_numbers(rows, key, sum_of_key(key), entry)


def decode_meta(entry: bytes) -> KeyMeta:
    """Decode the entry of a live key."""
    create_revision, version, lease, _ = decode_live_entry(entry)
    return KeyMeta(create_revision, main_of(entry), version, lease)


def encode_without_value(rows: Layers, key: bytes, entry: bytes, with_lease: bool = False) -> bytes:
    """Check an entry, and encode it for a `keys_only` request. As in etcd 3.7, that omits the lease."""
    create_revision, version, lease, _ = checked_numbers(rows, key, sum_of_key(key), entry)
    return encode_key_value(key, create_revision, main_of(entry), version, b"", lease if with_lease else 0)


def join_without_values(
    rows: Layers, keys: list[bytes], entries: list[bytes], bytes_max: int
) -> tuple[bytes, int]:
    """Like `encode_without_value` for entries, until `bytes_max` is reached.

    Return them as the joined fields of a RangeResponse, and their number.
    """
    out = BytesWriter()
    count = 0
    for entry in entries:
        key = keys[count]
        if len(key) <= SHORT_KEY_BYTES_MAX:
            create_revision, version, _, _ = checked_numbers(rows, key, _crc(key, 0), entry)
            write_key_field(out, key, create_revision, read_u64(entry, 0), version)
        else:
            out.write(b"".join(kv_fields([encode_without_value(rows, key, entry)])))
        count += 1
        if len(out) >= bytes_max:
            break
    return out.getvalue(), count


def is_entry(entry: bytes) -> bool:
    """Whether a row has the length of an entry. A damaged one may not."""
    size = len(entry)
    return size in (LIVE_BYTES + DEPTH_BYTES, TOMBSTONE_BYTES) or size in _ENTRY_BYTES


def record_key(data: bytes) -> bytes:
    """Return the key of a record that may be damaged, or b"" if it has none."""
    try:
        return key_of(data)
    except IndexError, ValueError:
        return b""


def describes(entry: bytes, record: bytes, data: bytes) -> bool:
    """Whether an entry has the revisions, the version and the lease of a record. Either may be damaged."""
    if len(entry) == TOMBSTONE_BYTES:
        return entry == record
    if not is_entry(entry) or entry[:REVISION_BYTES] != record:
        return False
    try:
        stored = decode_numbers(data)
    except IndexError, ValueError:
        return False
    create_revision, version, lease, _ = decode_live_entry(entry)
    return stored == (create_revision, version, lease)


def clearly_describes(entry: bytes, key: bytes, data: bytes) -> bool:
    """Fast path of `describes` for a live entry, which also compares the key. False proves nothing."""
    if len(entry) == TOMBSTONE_BYTES or not is_entry(entry):
        return False
    create_revision, version, lease, _ = decode_live_entry(entry)
    try:
        return has_numbers(data, key, create_revision, version, lease)
    except IndexError, OverflowError, ValueError:
        return False


def check_version(entry: bytes, data: bytes) -> None:
    """Raise BackendCorrupt if a live entry's revision has led to the record of another version."""
    try:
        if len(entry) >= LIVE_BYTES:
            version = read_u32(entry, LIVE_BYTES - 4)  # a larger one takes the slow path
            # Unless the key has been deleted before, its depth is its version, which no other record has.
            size = len(entry)
            is_first_life = size in (LIVE_BYTES, LEASED_BYTES) or (
                entry[size - 2] << 8 | entry[size - 1] == version
            )
            if is_first_life and (version == 1 or has_version(data, version)):
                return
            create_revision, version, lease, _ = decode_live_entry(entry)
            if has_numbers(data, key_of(data), create_revision, version, lease):
                return
    except IndexError, OverflowError, ValueError:
        pass
    if not describes(entry, entry[:REVISION_BYTES], data):
        raise BackendCorrupt(BAD_ENTRY)


def is_true(backend: Backend, key: bytes, entry: bytes) -> bool:
    """Whether a live key's entry has the numbers of its record. One damaged record excuses the entry."""
    if not is_entry(entry):
        return False
    create_revision, version, lease, _ = decode_live_entry(entry)
    return _has_record(backend, key, entry, create_revision, version, lease)


def checked_meta(backend: Backend, key: bytes, entry: bytes | None) -> KeyMeta | None:
    """Decode a key's entry, or return None if it is not live. Raises BackendCorrupt if the entry is wrong."""
    if entry is None or len(entry) == TOMBSTONE_BYTES:
        return None
    if is_entry(entry):
        meta = decode_meta(entry)
        if _has_record(backend, key, entry, meta.create_revision, meta.version, meta.lease):
            return meta
    raise BackendCorrupt(BAD_ENTRY)


def _has_record(
    backend: Layers | Reader, key: bytes, entry: bytes, create_revision: int, version: int, lease: int
) -> bool:
    record = entry[:REVISION_BYTES]
    data = backend.unchecked_record(record)  # equal numbers make the checksum unnecessary
    try:
        if data is not None and has_numbers(data, key, create_revision, version, lease):
            return True
    except IndexError, OverflowError, ValueError:
        pass
    try:
        data = backend.get(_KEY, record)
    except DamagedRecord:
        return True
    return data is not None and record_key(data) == key and describes(entry, record, data)


def forget(backend: Backend, key: bytes, revision: bytes) -> None:
    """Remove a key from the index if its newest revision is the compacted tombstone at `revision`."""
    if backend.get(_INDEX, key) == revision + TOMBSTONE_MARK:
        backend.delete(_INDEX, key)


# Links.


def link(backend: Backend, revision: bytes, replaced: bytes, depth: int) -> None:
    """Store the link from a new revision at `depth` to the index entry that it replaces."""
    backend.put(_LINKS, revision, replaced if depth & 1 else replaced + _find_jump(backend, depth, replaced))


def read_for_write(rows: Rows, key: bytes, entry: bytes) -> None:
    """Make the lookups in LINKS and ATTACHMENTS that replacing a key's entry may need."""
    depth = depth_of(rows, entry) + 1
    if not depth & 1:
        _find_jump(rows, depth, entry)
    if len(entry) >= LEASED_BYTES:
        rows.get(_ATTACHMENTS, entry[LIVE_BYTES:LEASED_BYTES] + key)


def replaced_record(row: bytes) -> bytes:
    """Given a LINKS row, return the replaced record's key in the KEY bucket."""
    is_tombstone = len(row) == TOMBSTONE_BYTES or len(row) == TOMBSTONE_BYTES + REVISION_BYTES
    return row[: TOMBSTONE_BYTES if is_tombstone else REVISION_BYTES]


def split_link(row: bytes) -> tuple[bytes, bytes]:
    """Given a LINKS row, return the replaced entry and the jump, which is b"" if there is none."""
    return (row[:-REVISION_BYTES], row[-REVISION_BYTES:]) if len(row) in _WITH_JUMP else (row, b"")


def depth_of(rows: Rows, entry: bytes) -> int:
    """Return the number of known revisions that a key had up to and including this entry."""
    tombstones = 0
    while len(entry) == TOMBSTONE_BYTES:  # an imported file may lack the put between two of them
        tombstones += 1
        replaced = replaced_entry(rows, entry)
        if replaced is None:
            return tombstones
        entry = replaced
    return tombstones + decode_live_entry(entry)[3]


def live_depth(entry: bytes) -> int:
    """Return the depth of a live entry, and 0 for anything else."""
    return decode_live_entry(entry)[3] if len(entry) > TOMBSTONE_BYTES and is_entry(entry) else 0


def _find_jump(rows: Rows, depth: int, replaced: bytes) -> bytes:
    """Return the skip-list jump target for a link at `depth`, or b"" if it is missing or compacted."""
    target = depth & (depth - 1)
    if not target:
        return b""
    revision = replaced[:REVISION_BYTES]
    place = depth - 1
    while place != target:
        row = rows.get(_LINKS, revision)
        if row is None:
            return b""
        if place & 1:
            revision = row[:REVISION_BYTES]
        elif len(row) in _WITH_JUMP:
            revision = row[-REVISION_BYTES:]
        else:
            return b""
        place &= place - 1
    return revision


def replaced_entry(rows: Rows, entry: bytes) -> bytes | None:
    """Return the entry that `entry` replaced, or None if there was none or the link has been compacted."""
    revision = entry[:REVISION_BYTES]
    row = rows.get(_LINKS, revision)
    if row is not None and row >= revision:  # otherwise a caller's loop might never end
        raise BackendCorrupt(BAD_ENTRY)
    return row[:-REVISION_BYTES] if row is not None and len(row) in _WITH_JUMP else row


def entry_at(rows: Rows, newest: bytes, revision: int) -> bytes | None:
    """Return the newest entry of a key at `revision`, which may be a tombstone."""
    return entry_before(rows, newest, encode_main(revision + 1))


def entry_before(rows: Rows, newest: bytes, bound: bytes) -> bytes | None:
    """Return a key's newest entry with an encoded revision below `bound`, or None if there is none."""
    return newest if newest < bound else follow_links(rows, newest, bound)[0]


def follow_links(rows: Rows, newest: bytes, bound: bytes) -> tuple[bytes | None, int, bytes]:
    """Like `entry_before`, but also return the number of links read, and the last entry or jump passed."""
    entry = newest
    last = b""
    links = 0
    while entry >= bound:
        last = entry
        revision = entry[:REVISION_BYTES]
        row = rows.get(_LINKS, revision)
        links += 1
        if row is None:
            return None, links, last
        entry = row
        if len(row) in _WITH_JUMP:
            jump = row[-REVISION_BYTES:]
            entry = jump if jump >= bound else row[:-REVISION_BYTES]
        if entry >= revision:  # otherwise the loop might never end
            raise BackendCorrupt(f"the link at revision {main_of(revision)} does not lead to an earlier one")
    return entry, links, last


# Keys by lease.


def is_attached(backend: Backend, key: bytes, lease: int) -> bool:
    """Return whether a key is in ATTACHMENTS. An import omits keys whose lease does not exist."""
    return backend.get(_ATTACHMENTS, _LEASE.pack(lease) + key) is not None


def move_attachment(backend: Backend, key: bytes, lease_before: int, lease: int) -> None:
    """Move a key from one lease to another in ATTACHMENTS; 0 is no lease."""
    if lease_before:
        backend.delete(_ATTACHMENTS, _LEASE.pack(lease_before) + key)
    if lease:
        backend.put(_ATTACHMENTS, _LEASE.pack(lease) + key, b"")


def attachment_bounds(lease: int) -> tuple[bytes, bytes | None]:
    """Return the key range of a lease's rows in ATTACHMENTS. The start is the prefix of all these rows."""
    start = _LEASE.pack(lease)
    following = int.from_bytes(start, "big") + 1
    return start, None if following >> 64 else following.to_bytes(len(start), "big")


def attachments(backend: Backend, rows_max: int) -> Iterator[tuple[int, bytes]]:
    """Yield all (lease, key) pairs. The iteration may be interleaved with other work."""
    start: bytes | None = b""
    while start is not None:
        rows, start = backend.page(_ATTACHMENTS, start, None, rows_max)
        for row, _ in rows:
            yield _LEASE.unpack_from(row)[0], row[8:]
