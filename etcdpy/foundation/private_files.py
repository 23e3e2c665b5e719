"""Creates files that only their owner can read, such as snapshots with all keys and password hashes."""

import os
from contextlib import suppress
lazy from pathlib import Path

from etcdpy.foundation.paths import is_file
lazy from etcdpy.foundation.fsync import sync_file, sync_name


def open_private(path: str, flags: int) -> int:
    """The `opener` of `open` for such a file. A file that it overwrites is restricted too."""
    if flags & os.O_TRUNC and is_file(path):
        with suppress(OSError):  # some file systems have no modes
            os.chmod(path, 0o600)
    return os.open(path, flags, 0o600)


def replace_file(path: Path, data: bytes, mode: int, owner: int | None = None) -> None:
    """Replace a file atomically and durably. It is never more open than `mode`.

    Args:
        owner: the user who gets the file. The umask, which is not that user's, then has no effect.
    """
    temporary = path.with_name(path.name + ".tmp")
    temporary.unlink(missing_ok=True)
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(data)
        file.flush()
        if owner is not None:
            os.fchmod(file.fileno(), mode)
            os.fchown(file.fileno(), owner, -1)
        sync_file(file.fileno())
    temporary.replace(path)
    sync_name(path)
