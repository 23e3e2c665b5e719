"""A queue and a writer thread for each log output, so that a blocked output cannot stall the event loop.

A full queue drops its oldest lines, because the newest ones explain why a process exited. Lines that are
dropped or cannot be written are counted, and the count is logged when the output works again.
"""

import atexit
import functools
import io
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable

from etcdpy.config.logs.outputs import Output, StreamSink, take_batch

# Queue capacity per output: about 20,000 lines.
QUEUE_BYTES_MAX = 4 << 20
# Lines are written in batches, because the thread has to reacquire the GIL after each write.
WRITE_BYTES_MAX = 1 << 16
# How long an exiting process waits for queued lines to be written.
FLUSH_S_MAX = 1.0

_open_queues: set[LineQueue] = set()


class LineQueue:
    """A sink that never blocks on its output. Thread-safe.

    Attributes:
        dropped_lines: the number of lines that were lost.
        describe_gap: formats the log line that reports how many lines were lost.
    """

    def __init__(self, output: Output) -> None:
        self.dropped_lines = 0
        self.describe_gap: Callable[[int], bytes] = lambda count: b"dropped %d log lines\n" % count
        self._output = output
        self._changed = threading.Condition()  # reentrant: a finalizer may log at any point
        self._lines: deque[bytes] = deque()
        self._size_bytes = 0
        self._reported_lines = 0
        self._is_writing = False
        self._is_closing = False
        self._is_stuck = False
        _open_queues.add(self)
        threading.Thread(target=self._run, name="etcdpy-log", daemon=True).start()

    def write(self, line: bytes) -> None:
        with self._changed:
            while self._lines and self._size_bytes + len(line) > QUEUE_BYTES_MAX:
                self._size_bytes -= len(self._lines.popleft())
                self.dropped_lines += 1
            self._lines.append(line)
            self._size_bytes += len(line)
            self._changed.notify_all()

    def flush(self, timeout_s: float = FLUSH_S_MAX) -> None:
        """Wait until all lines are written. After a timeout, flushing is a no-op until that write ends."""
        with self._changed:
            if not self._is_stuck:
                self._is_stuck = not self._changed.wait_for(
                    lambda: not self._lines and not self._is_writing, timeout_s
                )

    def close(self) -> None:
        """Flush, then let the thread close the output. The queues of the standard streams stay open."""
        self.flush()
        if not isinstance(self._output, StreamSink):
            with self._changed:
                self._is_closing = True
                self._changed.notify_all()

    def _run(self) -> None:
        while True:
            with self._changed:
                self._is_writing = False
                self._is_stuck = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._lines or self._is_closing)
                if not self._lines:
                    break
                self._is_writing = True
            try:
                self._write_next()
            except MemoryError:  # keep the thread alive so that the error can be logged
                time.sleep(FLUSH_S_MAX / 100)
        self._output.close()
        _open_queues.discard(self)

    def _write_next(self) -> None:
        """Write a batch of the oldest lines, preceded by a notice if lines were dropped."""
        with self._changed:
            dropped = self.dropped_lines
            lines, size = take_batch(self._lines, WRITE_BYTES_MAX)
            self._size_bytes -= size
        gap = dropped - self._reported_lines
        if self._output.write((self.describe_gap(gap) if gap else b"") + b"".join(lines)):
            self._reported_lines = dropped
        else:
            with self._changed:
                self.dropped_lines += len(lines)


@functools.cache
def stream_queue(descriptor: int) -> LineQueue:
    """Return the queue of a standard stream. All loggers share it, which keeps their lines in order."""
    return LineQueue(StreamSink(descriptor))


def dropped_lines() -> int:
    """Return the total number of lines dropped by this process's open outputs."""
    return sum(queue.dropped_lines for queue in tuple(_open_queues))


@atexit.register
def flush_all() -> None:
    """Wait briefly for all queues to drain. Call this before an exit that skips `atexit`."""
    deadline = time.monotonic() + FLUSH_S_MAX
    for queue in tuple(_open_queues):
        queue.flush(deadline - time.monotonic())


class _QueuedText(io.TextIOBase):
    """A text stream that writes to the queue of standard error."""

    def write(self, text: str) -> int:
        stream_queue(2).write(text.encode("utf-8", "backslashreplace"))
        return len(text)

    def fileno(self) -> int:
        return 2


def queue_standard_error() -> None:
    """Route Python's `sys.stderr` output, such as tracebacks, through the queue. Skip a redirected stream."""
    if sys.stderr is sys.__stderr__:
        stream_queue(2)  # start the thread now, because threads cannot start during interpreter shutdown
        sys.stderr = _QueuedText()


def _forget_queues() -> None:
    """Discard the queues in a forked child process, where their threads do not exist."""
    _open_queues.clear()
    stream_queue.cache_clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_queues)
