"""Errors of the backend, and their translation from LMDB's exceptions.

Packages that use the backend do not import `lmdb`. Internal bugs raise `AssertionError` instead.
"""

import errno
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import lmdb

from etcdpy.foundation.systems.limits import address_limit_bytes
from etcdpy.storage.backend.volume import volume_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

# A failed write is reported as a full disk if less than this is free, because one batch can be this large.
FREE_BYTES_MIN: Final = 64 << 20

_FULL: Final = (lmdb.MapFullError, lmdb.TxnFullError, lmdb.DiskError)
_DAMAGED: Final = (
    lmdb.CorruptedError,
    lmdb.InvalidError,
    lmdb.PageNotFoundError,
    lmdb.PanicError,
    lmdb.VersionMismatchError,
    lmdb.IncompatibleError,
    lmdb.CursorFullError,  # a cycle of pages
    lmdb.PageFullError,
    lmdb.BadTxnError,  # raised by every read after a damaged page was read
)


class BackendError(Exception):
    """The database could not be read or written."""


class BackendFull(BackendError):
    """The disk is full, or the database has filled its memory map."""


class VolumeFull(BackendFull):
    """The disk is full. Unlike other backend errors, this one is recoverable without a restart."""


class MapTooSmall(BackendFull):
    """A write needs a larger map, and can be repeated after `Database.grow`."""


class BackendCorrupt(BackendError):
    """The file is damaged or is not an etcdpy database."""


class DamagedRecord(BackendCorrupt):
    """A record does not match its checksum, or is missing. `record` is its key in the KEY bucket."""

    def __init__(self, record: bytes) -> None:
        super().__init__(f"the record at revision {int.from_bytes(record[:8], 'big')} is damaged")
        self.record = record


# What a read of a damaged database can raise. Pass the error to `Backend.explain` before reading again.
READ_ERRORS: Final[tuple[type[Exception], ...]] = (BackendCorrupt, lmdb.Error)


class BackendLocked(BackendError):
    """Another member or tool has opened the file."""


class BackendClosed(BackendError):
    """The database was closed, or replaced by a snapshot from the leader."""


def damaged(path: Path, reason: str) -> BackendCorrupt:
    """Return the error for a damaged file."""
    return BackendCorrupt(f"{path} is damaged: {reason}")


def translate(error: lmdb.Error, path: Path) -> BackendError:
    """Convert an LMDB exception to a `BackendError`."""
    if isinstance(error, _DAMAGED):
        return damaged(path, str(error))
    if is_out_of_address_space(error):
        return BackendFull(f"{path} does not fit within the address space limit, ulimit -v ({error})")
    if lacks_shared_maps(error):
        return BackendError(
            f"{path}: its file system has no shared memory maps, which the database needs. "
            "Use another disk, or mount this one without direct I/O"
        )
    # LMDB reports a short write as an I/O error, so the free space is checked too.
    if isinstance(error, _FULL):
        kind = VolumeFull if isinstance(error, lmdb.DiskError) else BackendFull
        return kind(f"{path.parent}: no space for the database ({error})")
    if not _has_free_space(path.parent):
        return VolumeFull(f"{path.parent}: no space for the database (no space left on device)")
    return BackendError(f"{path}: {error}")


def lacks_shared_maps(error: lmdb.Error) -> bool:
    """Return whether `mmap` has refused the file system. py-lmdb gives only the text of the error."""
    return str(error).endswith(os.strerror(errno.ENODEV))


def is_out_of_address_space(error: lmdb.Error) -> bool:
    """Return whether the error means that the memory map is full while `ulimit -v` is in effect."""
    return isinstance(error, lmdb.MapFullError) and address_limit_bytes() is not None


@contextmanager
def explained(path: Path) -> Iterator[None]:
    """Convert LMDB exceptions raised in a `with` block to `BackendError`.

    Use this around whole phases, such as startup. Wrapping each read would slow reads down.
    """
    try:
        yield
    except lmdb.Error as error:
        raise translate(error, path) from error


def _has_free_space(directory: Path) -> bool:
    """Return whether at least `FREE_BYTES_MIN` are free on the disk."""
    volume = volume_of(directory)
    return volume is None or volume.available_bytes >= FREE_BYTES_MIN
