"""Size and free space of the file system that has a directory."""

import os
from pathlib import Path
from typing import NamedTuple


class Volume(NamedTuple):
    """A file system. `available_bytes` is what a process without privileges can still write."""

    device: int
    size_bytes: int
    available_bytes: int


def volume_of(directory: Path) -> Volume | None:
    """Return the volume of a directory, or None if it was removed or its file system reports no size."""
    try:
        device, stat = directory.stat().st_dev, os.statvfs(directory)
    except OSError:
        return None
    if not stat.f_blocks:
        return None
    return Volume(device, stat.f_blocks * stat.f_frsize, stat.f_bavail * stat.f_frsize)
