"""Asynchronous `fdatasync` with Linux AIO (`io_submit`), without a thread.

A thread that has synced a file must reacquire the GIL before it can report completion, which takes up to half
a millisecond under load. Each thread switch also costs time. `io_submit(2)` with `IOCB_CMD_FDSYNC` hands the
sync to a kernel worker instead. On completion, the kernel signals an eventfd that the event loop monitors.
The system calls are made by number, because we cannot rely on an AIO library being installed.

AIO may be unavailable: on other operating systems, in a sandbox, or on a file system that lacks this command.
In that case `open_kernel_sync` returns None or `start` returns False.
"""

import ctypes
import errno
import os
import platform
import struct
from collections.abc import Callable
from typing import Final, NamedTuple

from etcdpy.foundation.systems import linux_syscall

type AddReader = Callable[[int, Callable[[], None]], None]
type RemoveReader = Callable[[int], bool]


class _Syscalls(NamedTuple):
    """The AIO system call numbers of one CPU architecture."""

    setup: int
    destroy: int
    submit: int
    getevents: int


# System call numbers by architecture, from the kernel's syscall tables.
_SYSCALLS: Final = {"x86_64": _Syscalls(206, 207, 209, 208), "aarch64": _Syscalls(0, 1, 2, 4)}

# struct iocb of linux/aio_abi.h: data, key, rw_flags, opcode, priority, descriptor, buffer, bytes, offset,
# reserved, flags, eventfd. Both supported architectures are little-endian.
_IOCB: Final = struct.Struct("<QIIHhIQQqQII")
_FDSYNC: Final = 3
_NOTIFY_EVENTFD: Final = 1
# struct io_event: data, object, result, second result.
_EVENT: Final = struct.Struct("<QQqq")
_ZERO: Final = ctypes.c_long(0)
_ONE: Final = ctypes.c_long(1)


class KernelSync:
    """Runs one asynchronous sync at a time. Created by `open_kernel_sync`."""

    def __init__(
        self, numbers: _Syscalls, context: ctypes.c_ulong, add_reader: AddReader, remove_reader: RemoveReader
    ) -> None:
        self._numbers = numbers
        self._context = context
        self._remove_reader = remove_reader
        self._eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._iocb = ctypes.create_string_buffer(_IOCB.size)
        self._iocbs = (ctypes.c_void_p * 1)(ctypes.addressof(self._iocb))
        self._event = ctypes.create_string_buffer(_EVENT.size)
        self._done: Callable[[OSError | None], None] | None = None
        add_reader(self._eventfd, self._on_event)

    def start(self, descriptor: int, done: Callable[[OSError | None], None]) -> bool:
        """Start syncing a file. Return False if the kernel does not support an AIO sync for it.

        If the sync starts, `done` is called once on the event loop, with the error if the sync failed.
        """
        assert self._done is None, "one sync at a time"
        _IOCB.pack_into(
            self._iocb, 0, 0, 0, 0, _FDSYNC, 0, descriptor, 0, 0, 0, 0, _NOTIFY_EVENTFD, self._eventfd
        )
        if _syscall(self._numbers.submit, self._context, _ONE, self._iocbs) != 1:
            return False
        self._done = done
        return True

    def finish(self) -> None:
        """Wait for the sync in progress, if any, and call its `done` callback."""
        self._collect(_ONE)

    def close(self) -> None:
        """Wait for the sync in progress and release all resources."""
        self.finish()
        self._remove_reader(self._eventfd)
        os.close(self._eventfd)
        _syscall(self._numbers.destroy, self._context)

    def _on_event(self) -> None:
        try:
            os.eventfd_read(self._eventfd)
        except BlockingIOError:
            return  # `finish` has already collected the result
        self._collect(_ZERO)

    def _collect(self, at_least: ctypes.c_long) -> None:
        """Fetch the result of the sync and call `done`. If `at_least` is 1, block until the sync finishes."""
        done = self._done
        if done is None:
            return
        while True:
            found: int = _syscall(self._numbers.getevents, self._context, at_least, _ONE, self._event, None)
            if found >= 0 or ctypes.get_errno() != errno.EINTR:
                break
        if found == 0:
            return
        self._done = None
        result = _EVENT.unpack(self._event)[2] if found == 1 else -ctypes.get_errno()
        done(OSError(-result, os.strerror(-result)) if result < 0 else None)


def open_kernel_sync(add_reader: AddReader, remove_reader: RemoveReader) -> KernelSync | None:
    """Return a `KernelSync`, or None if the system does not support AIO."""
    numbers = _SYSCALLS.get(platform.machine()) if _syscall is not None else None
    # `machine` describes the kernel. For a 32-bit Python on it, the same numbers mean other calls.
    if numbers is None or ctypes.sizeof(ctypes.c_void_p) != 8:
        return None
    context = ctypes.c_ulong(0)
    if _syscall(numbers.setup, ctypes.c_uint(1), ctypes.byref(context)) != 0:
        return None
    return KernelSync(numbers, context, add_reader, remove_reader)


# It holds the GIL. Only `finish` makes a blocking call, and only when there is no other work.
_syscall = linux_syscall()
