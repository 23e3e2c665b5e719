"""The range of the keys with a prefix, for clients and the server."""

from typing import Final

# The special `range_end` that selects all keys from the start key onward.
UNBOUNDED: Final = b"\0"


def prefix_end(start: bytes) -> bytes:
    """Return the first key after all keys with this prefix, or `UNBOUNDED` if there is none."""
    kept = start.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else UNBOUNDED
