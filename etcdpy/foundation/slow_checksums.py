"""Detects that `google-crc32c` runs without its C extension, which slows down reading and writing data."""

from __future__ import annotations

from typing import Final

SLOW_CHECKSUMS: Final = (
    "google-crc32c runs without its C extension, so reading and writing data is very slow; "
    "install its wheel, or build it with the crc32c library (docs/install.md in etcdpy's source)"
)


def has_slow_checksums() -> bool:
    """Return whether checksums are computed in Python."""
    import google_crc32c  # most commands of `etcdpyctl` need no checksums

    return bool(google_crc32c.implementation != "c")
