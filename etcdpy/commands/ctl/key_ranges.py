"""Values for the `range_end` field of `etcdpyctl` requests: unbounded, or the end of a prefix."""

from __future__ import annotations

from typing import Final

from etcdpy.client import keys

__all__ = ["UNBOUNDED", "prefix_end"]

UNBOUNDED: Final = b"\0"


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after all keys that start with `prefix`, or `UNBOUNDED` if there is none."""
    return keys.prefix(prefix).end
