"""Checksums that detect a damaged database. LMDB has none of its own.

Each record of the KEY bucket has a CRC-32C in the SUMS bucket, under the same key. It is computed from the
bytes in memory when the record is written, and compared whenever the record is read. It is not part of the
value, because earlier releases must be able to use the file. They neither add nor remove checksums, so after
such a release has written, a missing or orphaned checksum is not damage (see `Seal.is_complete`).

The small buckets change in place, so each has one *digest* instead: the sum of `row_sum` over its rows. A
write subtracts the row that it replaces. If that row was damaged, the digest stays wrong, so overwriting a
row does not hide the damage.
"""

from typing import TYPE_CHECKING, Final

from google_crc32c import extend, value

from etcdpy.proto.wire.integers import read_u32

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.storage.backend.long_keys import Row

DIGEST_MASK: Final = (1 << 48) - 1
# Compiled code calls a `Final` without looking it up.
_crc: Final = value

# The flush computes the checksums of further records again. Freeing longer lists would block the event loop.
APPLIED_SUMS_MAX: Final = 16_384


class AppliedSums:
    """The checksums that were computed when the records of a batch were applied, in the order of revisions.

    The flush stores these, which saves computing them twice, and notices a record that changes in memory.
    """

    def __init__(self) -> None:
        self._records: list[bytes] = []
        self._numbers: list[int] = []
        self._taken = 0

    def add(self, data: bytes) -> int:
        """Return the checksum of the next record."""
        number: int = _crc(data)
        if len(self._records) < APPLIED_SUMS_MAX:
            self._records.append(data)
            self._numbers.append(number)
        return number

    def take(self, data: bytes) -> int:
        """Return the checksum of a record that is written. It is computed if another one was expected."""
        place = self._taken
        if place < len(self._records) and self._records[place] is data:
            self._taken = place + 1
            return self._numbers[place]
        return record_crc(data)


def record_crc(data: bytes) -> int:
    number: int = _crc(data)
    return number


def record_sum(data: bytes) -> bytes:
    """Return the checksum of a record, as it is stored in SUMS."""
    return record_crc(data).to_bytes(4, "big")


def _matches(data: bytes, stored_sum: bytes) -> bool:
    number: int = _crc(data)
    return len(stored_sum) == 4 and read_u32(stored_sum, 0) == number


def row_sum(key: bytes, data: bytes) -> int:
    """Return what a row contributes to the digest of its bucket."""
    number: int = extend(extend(len(key), key), data)
    return number


def digest_of(rows: Iterable[Row], digest: int = 0) -> int:
    """Add rows to a digest."""
    for key, data in rows:
        digest += row_sum(key, data)
    return digest & DIGEST_MASK


def is_intact(data: bytes | None, stored_sum: bytes | None, is_complete: bool) -> bool:
    """Whether a record matches its stored checksum. None stands for a missing row."""
    if data is None or stored_sum is None:
        return not is_complete or data is stored_sum
    return _matches(data, stored_sum)


def first_damaged(records: list[Row], sums: list[Row]) -> bytes | None:
    """Compare a range of KEY with the same range of a complete SUMS. Return the first key that differs."""
    count = min(len(records), len(sums))
    for number in range(count):
        key, data = records[number]
        summed_key, stored_sum = sums[number]
        if key != summed_key or not _matches(data, stored_sum):
            return min(key, summed_key)
    rest = records[count:] or sums[count:]
    return rest[0][0] if rest else None
