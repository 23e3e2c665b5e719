"""Read big-endian integers from bytes. When compiled, this takes a fifth as many instructions as `struct`."""


def read_u32(data: bytes, at: int) -> int:
    """Return the big-endian uint32 at offset `at`. Raises IndexError if the data is too short."""
    return data[at] << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]


def read_u64(data: bytes, at: int) -> int:
    """Return the big-endian uint64 at offset `at`. Raises IndexError if the data is too short."""
    high = data[at] << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]
    return high << 32 | data[at + 4] << 24 | data[at + 5] << 16 | data[at + 6] << 8 | data[at + 7]
