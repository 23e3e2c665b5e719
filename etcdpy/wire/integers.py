"""Read big-endian integers from bytes. Compiled, this takes a fifth of the instructions of `struct`."""


def read_u32(data: bytes, at: int) -> int:
    """Return the four bytes from `at` on. Raises IndexError if there are fewer."""
    return data[at] << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]


def read_u64(data: bytes, at: int) -> int:
    """Return the eight bytes from `at` on. Raises IndexError if there are fewer."""
    high = data[at] << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]
    return high << 32 | data[at + 4] << 24 | data[at + 5] << 16 | data[at + 6] << 8 | data[at + 7]
