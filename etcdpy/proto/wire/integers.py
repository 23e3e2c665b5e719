"""Read big-endian integers from bytes. When compiled, this takes far fewer instructions than `struct`.

The `i64` annotations make the compiled shifts single instructions. Results are `int`, which cannot overflow.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mypy_extensions import i64


def read_u32(data: bytes, at: i64) -> int:
    """Return the big-endian uint32 at offset `at`. Raises IndexError if the data is too short."""
    first: i64 = data[at]
    return ((first << 8 | data[at + 1]) << 8 | data[at + 2]) << 8 | data[at + 3]


def read_u64(data: bytes, at: i64) -> int:
    """Return the big-endian uint64 at offset `at`. Raises IndexError if the data is too short."""
    high: i64 = data[at]
    high = ((high << 8 | data[at + 1]) << 8 | data[at + 2]) << 8 | data[at + 3]
    if high:
        return int(high) << 32 | read_u32(data, at + 4)
    return read_u32(data, at + 4)
