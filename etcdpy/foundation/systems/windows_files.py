"""The file functions of `os` that Windows lacks or does differently. See `files.posix_files`."""

import sys
from collections.abc import Callable, Iterator
lazy from pathlib import Path

assert sys.platform == "win32"

import _winapi
import ctypes
import errno
import msvcrt
import os
import time
from contextlib import contextmanager
from ctypes import wintypes
from typing import Final

_ACCESS: Final = {
    os.O_RDONLY: _winapi.GENERIC_READ,
    os.O_WRONLY: _winapi.GENERIC_WRITE,
    os.O_RDWR: _winapi.GENERIC_READ | _winapi.GENERIC_WRITE,
}
# CREATE_NEW, OPEN_ALWAYS and OPEN_EXISTING.
_DISPOSITIONS: Final = {os.O_CREAT | os.O_EXCL: 1, os.O_CREAT: 4, 0: 3}
_SHARE_ALL: Final = 7  # reading, writing and deleting
_BACKUP_SEMANTICS: Final = 0x02000000  # needed to open a directory
_INVALID_HANDLE: Final = wintypes.HANDLE(-1).value
_END_OF_FILE_INFO: Final = 6
_FAIL_IMMEDIATELY: Final = 1
_EXCLUSIVE: Final = 2
# A lock makes reads and writes of its bytes fail for others, so it covers no data. bbolt locks this byte too.
_LAST_OFFSET: Final = (1 << 64) - 1
_TRANSFER_BYTES_MAX: Final = 1 << 30

_ERROR_ACCESS_DENIED: Final = 5
_ERROR_CRC: Final = 23
_ERROR_SHARING_VIOLATION: Final = 32
_ERROR_LOCK_VIOLATION: Final = 33
_ERROR_HANDLE_EOF: Final = 38
_ERROR_IO_DEVICE: Final = 1117

# Virus scanners and indexers open new files for a moment, and so make a rename or a deletion fail.
_IN_USE_S_MAX: Final = 2.0
_RETRY_S: Final = 0.02

_kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel32.CreateFileW.restype = wintypes.HANDLE
_kernel32.CreateMutexW.restype = wintypes.HANDLE


class _Overlapped(ctypes.Structure):
    """OVERLAPPED, which also gives a synchronous call its position in the file."""

    _fields_ = (
        ("status", ctypes.c_void_p),
        ("transferred", ctypes.c_void_p),
        ("offset", ctypes.c_uint64),
        ("event", wintypes.HANDLE),
    )


def open(path: Path | str, flags: int, mode: int = 0o777) -> int:
    """Open a file or a directory. Unlike `os.open`, translate no line ends, and allow a rename or a deletion.

    `mode` is ignored: a new file inherits the permissions of its directory.
    """
    assert not flags & os.O_TRUNC, path
    handle = _kernel32.CreateFileW(
        os.fspath(path),
        wintypes.DWORD(_ACCESS[flags & (os.O_WRONLY | os.O_RDWR)]),
        _SHARE_ALL,
        None,
        _DISPOSITIONS[flags & (os.O_CREAT | os.O_EXCL)],
        0 if flags & os.O_CREAT else _BACKUP_SEMANTICS,
        None,
    )
    if handle == _INVALID_HANDLE:
        error = _last_error()
        error.filename = os.fspath(path)
        raise error
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT | flags & os.O_APPEND)
    except OSError:
        _winapi.CloseHandle(handle)
        raise


def pread(descriptor: int, size: int, offset: int) -> bytes:
    """Read at an offset. `ReadFile` moves the file's position, on which a file object may rely."""
    data = ctypes.create_string_buffer(min(size, _TRANSFER_BYTES_MAX))
    done = wintypes.DWORD()
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    is_read = _kernel32.ReadFile(_handle(descriptor), data, len(data), ctypes.byref(done), _at(offset))
    os.lseek(descriptor, position, os.SEEK_SET)
    if not is_read and ctypes.get_last_error() != _ERROR_HANDLE_EOF:
        raise _last_error()
    return ctypes.string_at(data, done.value)


def pwrite(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Write at an offset. This moves the file's position, so do not mix it with `write`."""
    done = wintypes.DWORD()
    size = min(len(data), _TRANSFER_BYTES_MAX)
    if not _kernel32.WriteFile(_handle(descriptor), bytes(data), size, ctypes.byref(done), _at(offset)):
        raise _last_error()
    return done.value


def ftruncate(descriptor: int, length: int) -> None:
    """Set the length of a file. `os.ftruncate` would extend it by writing zeros, 4 KiB at a time."""
    end = ctypes.c_int64(length)
    set_information = _kernel32.SetFileInformationByHandle
    if not set_information(_handle(descriptor), _END_OF_FILE_INFO, ctypes.byref(end), ctypes.sizeof(end)):
        raise _last_error()


def fchmod(descriptor: int, mode: int) -> None:
    """Do nothing, because files have no modes here."""


def rename(source: Path, target: Path) -> None:
    """Rename a file, even if the target exists."""
    _retry_while_in_use(lambda: os.replace(source, target))


def unlink(path: Path) -> None:
    _retry_while_in_use(lambda: os.unlink(path))


def lock(descriptor: int, *, is_shared: bool, waits: bool) -> None:
    """Lock a file until it is closed. Raises BlockingIOError like `flock`."""
    flags = (0 if is_shared else _EXCLUSIVE) | (0 if waits else _FAIL_IMMEDIATELY)
    if not _kernel32.LockFileEx(_handle(descriptor), flags, 0, 1, 0, _at(_LAST_OFFSET)):
        if ctypes.get_last_error() == _ERROR_LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
        raise _last_error()


def unlock(descriptor: int) -> None:
    if not _kernel32.UnlockFileEx(_handle(descriptor), 0, 1, 0, _at(_LAST_OFFSET)):
        raise _last_error()


@contextmanager
def claim_name(name: str) -> Iterator[bool]:
    """Hold a named mutex during the block. Yield False if another holder has the same name."""
    handle = _kernel32.CreateMutexW(None, False, name)
    if not handle:
        raise _last_error()
    try:
        yield ctypes.get_last_error() != _winapi.ERROR_ALREADY_EXISTS
    finally:
        _winapi.CloseHandle(handle)


def _retry_while_in_use(action: Callable[[], None]) -> None:
    deadline = time.monotonic() + _IN_USE_S_MAX
    while True:
        try:
            return action()
        except OSError as error:
            is_in_use = error.winerror in (_ERROR_ACCESS_DENIED, _ERROR_SHARING_VIOLATION)
            if not is_in_use or time.monotonic() >= deadline:
                raise
        time.sleep(_RETRY_S)


def _handle(descriptor: int) -> wintypes.HANDLE:
    return wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))


def _at(offset: int) -> object:
    return ctypes.byref(_Overlapped(offset=offset))


def _last_error() -> OSError:
    """Return the error of the last call. Python would give a bad sector the number of a denied access."""
    code = ctypes.get_last_error()
    if code in (_ERROR_CRC, _ERROR_IO_DEVICE):
        return OSError(errno.EIO, ctypes.FormatError(code))
    return ctypes.WinError(code)
