"""File system interface, so that tests and the simulator can substitute a simulated disk.

A crash may lose any unsynced writes, in any order, in whole 512-byte sectors: each sector is either fully
written or unchanged. Renames, new files and removals may be lost until the directory is fsynced. A simulated
disk should model exactly these losses.
"""

import errno
import os
from typing import Final, Protocol
lazy from pathlib import Path

from etcdpy.foundation.fsync import sync_data, sync_path
from etcdpy.foundation.paths import is_directory, read_file
from etcdpy.foundation.systems.files import posix_files, reserve
from etcdpy.foundation.systems.locks import try_range_lock

SECTOR_BYTES: Final = 512


class Files(Protocol):
    """File system operations. They raise `OSError`."""

    def open(self, path: Path, *, create: bool = False) -> int:
        """Open a file for reading and writing. With `create`, a missing file is created with mode 0600."""

    def close(self, descriptor: int) -> None: ...

    def lock(self, descriptor: int) -> bool:
        """Lock the file exclusively until it is closed. Return False if it is locked already."""

    def pwrite(self, descriptor: int, data: bytes | memoryview, offset: int) -> int: ...

    def truncate(self, descriptor: int, length: int) -> None: ...

    def preallocate(self, descriptor: int, length: int) -> None:
        """Extend the file to this length with zeros, and reserve the space if the file system can."""

    def fdatasync(self, descriptor: int) -> None: ...

    def read(self, path: Path) -> bytes: ...

    def read_at(self, path: Path, offset: int, size: int) -> bytes:
        """Return `size` bytes starting at `offset`, or fewer at the end of the file."""

    def rename(self, source: Path, target: Path) -> None: ...

    def remove(self, path: Path) -> None: ...

    def make_directory(self, path: Path) -> None:
        """Create a directory (mode 0700) and any missing parents, and fsync them. No-op if it exists."""

    def is_directory(self, path: Path) -> bool: ...

    def list_directory(self, path: Path) -> list[str]:
        """Return the sorted names in the directory, or an empty list if it does not exist."""

    def sync_directory(self, path: Path) -> None: ...


class RealFiles:
    """The real file system. `unsafe_no_fsync` disables all fsyncs, like etcd's flag of that name."""

    def __init__(self, *, unsafe_no_fsync: bool = False) -> None:
        self._syncs = not unsafe_no_fsync

    def open(self, path: Path, *, create: bool = False) -> int:
        return posix_files.open(path, os.O_RDWR | (os.O_CREAT if create else 0), 0o600)

    def close(self, descriptor: int) -> None:
        os.close(descriptor)

    def lock(self, descriptor: int) -> bool:
        return try_range_lock(descriptor)

    def pwrite(self, descriptor: int, data: bytes | memoryview, offset: int) -> int:
        return posix_files.pwrite(descriptor, data, offset)

    def truncate(self, descriptor: int, length: int) -> None:
        posix_files.ftruncate(descriptor, length)

    def preallocate(self, descriptor: int, length: int) -> None:
        if os.fstat(descriptor).st_size < length and not reserve(descriptor, length):
            posix_files.ftruncate(descriptor, length)

    def fdatasync(self, descriptor: int) -> None:
        if self._syncs:
            sync_data(descriptor)

    def read(self, path: Path) -> bytes:
        return read_file(path)

    def read_at(self, path: Path, offset: int, size: int) -> bytes:
        # The log may delete a segment while another thread reads it.
        with open(path, "rb", buffering=0, opener=posix_files.open) as file:
            # Cap the read at the file size, so that a corrupt length field cannot cause a huge allocation.
            left = max(os.fstat(file.fileno()).st_size - offset, 0)
            return posix_files.pread(file.fileno(), min(size, left), offset)

    def rename(self, source: Path, target: Path) -> None:
        posix_files.rename(source, target)

    def remove(self, path: Path) -> None:
        posix_files.unlink(path)

    def make_directory(self, path: Path) -> None:
        if is_directory(path):
            return
        self.make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(path.parent)

    def is_directory(self, path: Path) -> bool:
        return is_directory(path)

    def list_directory(self, path: Path) -> list[str]:
        try:
            return sorted(os.listdir(path))
        except FileNotFoundError:
            return []

    def sync_directory(self, path: Path) -> None:
        if self._syncs:
            sync_path(path)


def write_file(files: Files, path: Path, data: bytes) -> None:
    """Create or overwrite a file, and fsync its content."""
    descriptor = files.open(path, create=True)
    try:
        files.truncate(descriptor, 0)
        write_all(files, descriptor, data, 0)
        files.fdatasync(descriptor)
    finally:
        files.close(descriptor)


def replace_file(files: Files, path: Path, data: bytes) -> None:
    """Atomically replace a small file and fsync it. A crash leaves either the old or the new content."""
    staging = path.with_name(path.name + ".tmp")
    write_file(files, staging, data)
    files.rename(staging, path)
    files.sync_directory(path.parent)


def remove_file(files: Files, path: Path) -> bool:
    """Remove a file durably. Return whether it existed."""
    if path.name not in files.list_directory(path.parent):
        return False
    files.remove(path)
    files.sync_directory(path.parent)
    return True


def write_all(files: Files, descriptor: int, data: bytes, offset: int) -> None:
    """Write all of `data`. After a short write, keep writing, so that the cause raises an `OSError`."""
    written = files.pwrite(descriptor, data, offset)
    while written < len(data):
        step = files.pwrite(descriptor, memoryview(data)[written:], offset + written)
        if step <= 0:
            raise OSError(errno.EIO, "the disk accepts no more data and reports no error")
        written += step
