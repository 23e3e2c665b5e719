"""Free space on the file system that holds a directory, and a small reserve for when it fills up."""

import tempfile
from threading import Lock
from typing import Any, Final, NamedTuple
lazy from pathlib import Path

from etcdpy.foundation.systems.files import volume_bytes

# Size of the reserve. Unless flushes are large, it lasts from the disk filling up until the NOSPACE alarm.
SPARE_BYTES: Final = 1 << 20


class Volume(NamedTuple):
    """A file system. `available_bytes` is the free space available to unprivileged processes."""

    device: int
    size_bytes: int
    available_bytes: int


def volume_of(directory: Path) -> Volume | None:
    """Return a directory's volume, or None if the directory is gone or the volume's counts make no sense."""
    try:
        device = directory.stat().st_dev
        size_bytes, available_bytes = volume_bytes(directory)
    except OSError:
        return None
    if not size_bytes or available_bytes > size_bytes:
        return None
    return Volume(device, size_bytes, available_bytes)


class Spare:
    """Disk space reserved in an anonymous file, so a crash cannot leak it. Any thread may release it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: Any = None
        self._lock = Lock()

    def take(self) -> None:
        """Reserve `SPARE_BYTES` of disk space, or as much as is available."""
        with self._lock:
            if self._file is None:
                try:
                    self._file = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115
                    self._file.write(bytes(SPARE_BYTES))
                except OSError:
                    return

    def release(self) -> bool:
        """Free the reserved space. Return False if none was reserved."""
        with self._lock:
            file, self._file = self._file, None
        if file is not None:
            file.close()
        return file is not None
