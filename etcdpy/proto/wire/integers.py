"""Read big-endian integers from bytes. When compiled, this takes far fewer instructions than `struct`.

librt's functions return native integers, which overflow in compiled arithmetic. These return `int`.
"""

from typing import TYPE_CHECKING

from librt.strings import read_u32_be, read_u64_be

if TYPE_CHECKING:
    from mypy_extensions import i64


def read_u32(data: bytes, at: i64) -> int:
    """Return the big-endian uint32 at offset `at`. Raises IndexError if the data is too short."""
    return read_u32_be(data, at)


def read_u64(data: bytes, at: i64) -> int:
    """Return the big-endian uint64 at offset `at`. Raises IndexError if the data is too short."""
    return read_u64_be(data, at)
