"""The file system that has a directory: its free space, and a part of it that is kept for emergencies."""

import os
import tempfile
from pathlib import Path
from threading import Lock
from typing import Any, Final, NamedTuple

# Enough for the flushes between a full volume and the alarm that stops the writes, unless these are large.
SPARE_BYTES: Final = 1 << 20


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


class Spare:
    """Space in a file without a name, which not even a crash leaves behind. Any thread may release it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: Any = None
        self._lock = Lock()

    def take(self) -> None:
        """Occupy the space, or as much of it as there is."""
        with self._lock:
            if self._file is None:
                try:
                    self._file = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115
                    self._file.write(bytes(SPARE_BYTES))
                except OSError:
                    return

    def release(self) -> bool:
        """Free the space. Return False if it was not occupied."""
        with self._lock:
            file, self._file = self._file, None
        if file is not None:
            file.close()
        return file is not None
