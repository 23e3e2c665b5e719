"""Keys and key ranges: a prefix, an interval, or all keys from a start key.

Keys are bytes; strings are encoded as UTF-8.
"""

from dataclasses import dataclass
from typing import Final

from etcdpy.foundation.key_prefixes import UNBOUNDED as UNBOUNDED
from etcdpy.foundation.key_prefixes import prefix_end as prefix_end

Key = str | bytes

# The lowest key. A request must not have an empty key.
FIRST_KEY: Final = b"\0"
_BYTES_LIKE: Final = (bytes, bytearray, memoryview)


@dataclass(frozen=True, slots=True)
class KeyRange:
    """The keys from `start` (inclusive) to `end` (exclusive). A single zero byte as `end` means no limit.

    Created by `prefix`, `between` and `from_key`.
    """

    start: bytes
    end: bytes


Keys = Key | KeyRange


def prefix(start: Key) -> KeyRange:
    """Return the range of all keys with this prefix; an empty prefix means every key.

    >>> prefix("app/")
    KeyRange(start=b'app/', end=b'app0')
    """
    first = as_bytes(start)
    return KeyRange(first or FIRST_KEY, prefix_end(first))


def between(start: Key, end: Key) -> KeyRange:
    """Return the range of keys from `start` (inclusive) to `end` (exclusive)."""
    return KeyRange(as_bytes(start), as_bytes(end))


def from_key(start: Key) -> KeyRange:
    """Return the range that covers this key and all keys after it."""
    return KeyRange(as_bytes(start) or FIRST_KEY, UNBOUNDED)


def as_bytes(key: Key) -> bytes:
    """Return a key or a value as bytes. Raises TypeError."""
    given: object = key
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, _BYTES_LIKE):
        return bytes(given)
    raise TypeError(f"keys and values are str or bytes, not {type(given).__name__}")


def bounds(keys: Keys) -> tuple[bytes, bytes]:
    """Return the `key` and `range_end` fields for a request."""
    return (keys.start, keys.end) if isinstance(keys, KeyRange) else (as_bytes(keys), b"")
