"""Creates and removes the temporary directory in which a replay builds its database.

The database holds all cluster data unencrypted, so only the owner can read the directory. The directory is
removed at the end, even after an error or a signal, but `kill -9` or a power loss leaves it behind. Each
replay therefore locks its own directory, and first removes unlocked directories that earlier replays left in
the same place.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from etcdpy.foundation.interruption import DeferredSignals
from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.foundation.systems.locks import lock
from etcdpy.storage.backend.volume import volume_of

PREFIX: Final = "etcdpy-replay-"
# Cleanup requires both the prefix and this suffix, because a user's directory may have the prefix alone.
SUFFIX: Final = ".workspace.tmp"
# `/tmp` is often small or in memory, and `/var/tmp` is missing in some containers.
USUAL_PLACES: Final = (Path("/var/tmp"), Path("/tmp"))


@contextmanager
def workspace(parent: Path | None = None) -> Iterator[Path]:
    """Yield a new directory in `parent`, and remove it afterwards.

    Args:
        parent: by default `TMPDIR`, or else whichever of `/var/tmp` and `/tmp` has more free space.

    Raises:
        OSError: the directory cannot be created.
    """
    parent = parent or _default_parent()
    _remove_abandoned(parent)
    with DeferredSignals() as signals:
        directory, descriptor = _create_locked(parent)
        try:
            with signals.interruptible():
                yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)
            os.close(descriptor)


def _default_parent() -> Path:
    if chosen := os.environ.get("TMPDIR"):
        return Path(chosen)
    writable = [path for path in USUAL_PLACES if os.access(path, os.W_OK | os.X_OK)]
    return max(writable, key=_free_bytes, default=Path())


def _free_bytes(directory: Path) -> int:
    volume = volume_of(directory)
    return 0 if volume is None else volume.available_bytes


def _create_locked(parent: Path) -> tuple[Path, int]:
    """Create a directory, and return it along with the file descriptor that holds its lock.

    Retries if another replay removes the directory before it is locked.
    """
    while True:
        directory = Path(tempfile.mkdtemp(prefix=PREFIX, suffix=SUFFIX, dir=parent))
        with suppress(FileNotFoundError):
            descriptor = os.open(directory, os.O_RDONLY)
            with suppress(OSError):  # NFS may lack locks; `_remove_abandoned` then skips the directory
                lock(descriptor, is_shared=False, waits=True)
            if is_present(directory):
                return directory, descriptor
            os.close(descriptor)


def _remove_abandoned(parent: Path) -> None:
    """Remove the directories that this user's terminated replays left behind."""
    try:
        directories = list_directory(parent, f"{PREFIX}*{SUFFIX}")
    except PermissionError:  # some systems let users write to /tmp, but not list it
        return
    for directory in directories:
        with suppress(OSError):
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                if os.fstat(descriptor).st_uid == os.geteuid():
                    lock(descriptor, is_shared=False, waits=False)
                    shutil.rmtree(directory)
            finally:
                os.close(descriptor)
