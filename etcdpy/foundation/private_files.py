"""Creates files that only their owner can read, such as snapshots with all keys and password hashes."""

import os


def open_private(path: str, flags: int) -> int:
    """The `opener` of `open` for such a file."""
    return os.open(path, flags, 0o600)
