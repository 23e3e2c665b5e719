"""Writes audit lines in a thread, so that a full or hung output never delays a request.

Unlike `LineQueue`, a full queue drops the newest lines, and a failed write is repeated. Otherwise a flood of
requests could erase the lines about what came before it. Only the event loop adds lines, so this queue needs
no lock either.
"""

import contextlib
import os
import stat
import threading
from collections import deque
from pathlib import Path
from typing import Final

from etcdpy.config.flags import AUDIT_STREAMS
from etcdpy.config.logs import outputs
from etcdpy.config.logs.outputs import Output, RotatedFile, Rotation, open_to_append, take_batch
from etcdpy.foundation.paths import is_file, is_present
from etcdpy.foundation.systems.files import ATOMIC_PIPE_BYTES, HAS_MODES, NO_TERMINAL, posix_files

FILE_BATCH_BYTES: Final = 1 << 16
# The thread waits this long for further lines, so that it takes the GIL once for many of them.
GATHER_S: Final = 0.05
RETRY_S: Final = 0.5
CLOSE_S_MAX: Final = 1.0


class AuditFile(RotatedFile):
    """A rotated file that has only whole lines, and is created again if it was moved or removed.

    Attributes:
        was_public: whether all users had access to the file. Any other mode is the operator's, and is kept.
    """

    def __init__(self, path: Path, rotation: Rotation) -> None:
        super().__init__(path, rotation)
        assert self._descriptor is not None, path
        self.was_public = HAS_MODES and bool(os.fstat(self._descriptor).st_mode & stat.S_IRWXO)
        if self.was_public:
            with contextlib.suppress(OSError):  # another user owns the file, or the volume has no modes
                posix_files.fchmod(self._descriptor, 0o600)
        # After a power cut, the last line may be incomplete.
        self._is_torn = False
        self._start_of_write = 0
        with contextlib.suppress(OSError), path.open("rb") as file:
            file.seek(-1, os.SEEK_END)
            self._is_torn = file.read(1) != b"\n"

    def write(self, line: bytes) -> bool:
        try:
            self.reopen_if_gone()
        except OSError:
            return False
        data = b"\n" + line if self._is_torn else line
        if super().write(data):
            self._is_torn = False
            return True
        # `_bytes` already includes the data. Remove the part that was written, because all is written again.
        self._bytes -= len(data)
        assert self._descriptor is not None, self._path
        with contextlib.suppress(OSError):
            os.ftruncate(self._descriptor, self._start_of_write)
        return False

    def _append(self, line: bytes) -> bool:
        assert self._descriptor is not None, self._path
        self._start_of_write = os.lseek(self._descriptor, 0, os.SEEK_END)
        return super()._append(line)

    def _rotate(self) -> None:
        assert self._descriptor is not None, self._path
        previous = os.fstat(self._descriptor)
        super()._rotate()
        self._inherit_mode(previous)

    def _inherit_mode(self, previous: os.stat_result) -> None:
        """Give a new file the mode of its predecessor, unless that would let another group in.

        The group is not changed, because the systemd unit kills a process that calls chown.
        """
        assert self._descriptor is not None, self._path
        with contextlib.suppress(OSError):
            if os.fstat(self._descriptor).st_gid == previous.st_gid:
                posix_files.fchmod(self._descriptor, 0o600 | previous.st_mode & stat.S_IRWXG)

    def reopen_if_gone(self) -> None:
        """Open the path again if it no longer leads to the open file. Raises OSError."""
        assert self._descriptor is not None, self._path
        opened = os.fstat(self._descriptor)
        with contextlib.suppress(FileNotFoundError):
            if os.path.samestat(opened, self._path.stat()):
                self._bytes = min(self._bytes, opened.st_size)  # logrotate may have emptied it
                return
        is_new = not is_present(self._path)
        replaced, self._descriptor = self._descriptor, open_to_append(self._path)
        os.close(replaced)
        if is_new:
            self._inherit_mode(opened)
        self._bytes = os.fstat(self._descriptor).st_size
        self._is_torn = False


class _Stream:
    """A standard stream, a named pipe or a device. It owns its descriptor."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._unwritten = b""

    def write(self, line: bytes) -> bool:
        """Write data, or after a failure the rest of the same data."""
        self._unwritten = outputs.write_until_error(self._descriptor, self._unwritten or line)
        return not self._unwritten

    def close(self) -> None:
        os.close(self._descriptor)


def open_output(name: str, rotation: Rotation) -> tuple[Output, int]:
    """Return the output and the size of its writes. Raises OSError."""
    if name in AUDIT_STREAMS:
        return _Stream(os.dup(AUDIT_STREAMS[name])), ATOMIC_PIPE_BYTES
    path = Path(name)
    if not is_present(path) or is_file(path):
        return AuditFile(path.resolve(), rotation), FILE_BATCH_BYTES  # a link must not be rotated away
    # A pipe that is open for reading too needs no reader yet.
    access = os.O_RDWR if stat.S_ISFIFO(path.stat().st_mode) else os.O_WRONLY
    return _Stream(posix_files.open(path, access | NO_TERMINAL)), ATOMIC_PIPE_BYTES


class Writer:
    """The thread that empties the queue. Each counter is changed by only one thread, so there is no lock.

    Attributes:
        queue: the lines that are not written yet. After adding one, call `wake` if `is_idle`.
        written_bytes: the total length of the written lines.
        is_failing: whether the last write has failed.
    """

    def __init__(self, output: Output, batch_bytes: int) -> None:
        self.queue: deque[str] = deque()
        self.written_lines = 0
        self.written_bytes = 0
        self.is_idle = True
        self.is_failing = False
        self._output = output
        self._batch_bytes = batch_bytes
        self._woken = threading.Event()
        self._closing = threading.Event()
        self._worker = threading.Thread(target=self._run, name="etcdpy-audit", daemon=True)
        self._worker.start()

    def wake(self) -> None:
        """Make the thread write the queued lines. Even without any, it reopens a file that was moved."""
        self.is_idle = False
        self._woken.set()

    def close(self) -> None:
        """Wait briefly for the queued lines. This blocks."""
        self._closing.set()
        self.wake()
        self._worker.join(CLOSE_S_MAX)

    def _run(self) -> None:
        is_last = False
        while not is_last:
            self._woken.wait()
            is_last = self._closing.wait(GATHER_S)
            self._woken.clear()
            self.is_idle = True  # before the queue is read, so that no line is missed
            is_last = is_last or self._closing.is_set()
            if not self.queue and not is_last and isinstance(self._output, AuditFile):
                with contextlib.suppress(OSError):  # the next write tries again, and reports a failure
                    self._output.reopen_if_gone()
            self._write_queued()
        self._output.close()

    def _write_queued(self) -> None:
        left = len(self.queue)
        while left > 0:
            lines, size = take_batch(self.queue, self._batch_bytes)
            left -= len(lines)
            data = "".join(lines).encode()
            while not self._output.write(data):
                self.is_failing = True
                if self._closing.is_set():
                    return
                self._closing.wait(RETRY_S)
            self.is_failing = False
            self.written_lines += len(lines)
            self.written_bytes += size
