"""Asks whether a path exists, and lists directories, without hiding errors.

`Path.exists`, `Path.glob` and the functions of `os.path` answer "no" for every error. A caller that cannot
look at a database would take it for missing, and create an empty one. Here, only the system's answer that
there is no such file means absent. Any other error is raised as an `OSError` with its path.
"""

import errno
import os
import stat
from fnmatch import fnmatchcase
from typing import IO, Final
lazy from pathlib import Path

SMALL_FILE_BYTES_MAX: Final = 16 << 20


def status_of(path: Path | str, *, follows_links: bool = True) -> os.stat_result | None:
    """Return the status of a file or directory, or None if there is none."""
    try:
        return os.stat(path, follow_symlinks=follows_links)
    except FileNotFoundError, NotADirectoryError:
        return None


def is_present(path: Path | str) -> bool:
    return status_of(path) is not None


def is_taken(path: Path | str) -> bool:
    """Whether anything has this name, even a link whose target is missing."""
    return status_of(path, follows_links=False) is not None


def is_directory(path: Path | str) -> bool:
    status = status_of(path)
    return status is not None and stat.S_ISDIR(status.st_mode)


def is_file(path: Path | str) -> bool:
    status = status_of(path)
    return status is not None and stat.S_ISREG(status.st_mode)


def is_link(path: Path | str) -> bool:
    status = status_of(path, follows_links=False)
    return status is not None and stat.S_ISLNK(status.st_mode)


def size_of(path: Path) -> int:
    """Return the length of a file, or 0 if there is none."""
    status = status_of(path)
    return 0 if status is None else status.st_size


def read_file(path: Path) -> bytes:
    """Return the content of a file. Unlike `Path.read_bytes`, this also names the file if a read fails."""
    try:
        return path.read_bytes()
    except OSError as error:
        error.filename = str(path)
        raise


def read_small_file(file: IO[bytes]) -> bytes:
    """Read settings, a key or a password. Raises OSError for a device, a database or the like."""
    data = file.read(SMALL_FILE_BYTES_MAX + 1)
    if len(data) > SMALL_FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"larger than {SMALL_FILE_BYTES_MAX >> 20} MiB", file.name)
    return data


def list_directory(directory: Path, pattern: str = "*") -> list[Path]:
    """Return the sorted entries whose names match a shell pattern. A missing directory has none."""
    try:
        names = os.listdir(directory)
    except FileNotFoundError, NotADirectoryError:
        return []
    return [directory / name for name in sorted(names) if fnmatchcase(name, pattern)]


def list_tree(directory: Path) -> list[Path]:
    """Return everything below a directory, parents first. Links to directories are not followed."""
    found = []
    for path in list_directory(directory):
        found.append(path)
        if not is_link(path):
            found += list_tree(path)
    return found
