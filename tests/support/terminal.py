"""Makes standard error a terminal, so that a command shows its progress."""

import contextlib
import os
import pty
import termios
import threading
from unittest.mock import patch

from etcdpy.operations.invocation import progress


@contextlib.contextmanager
def terminal(columns=0, delay_s=0.0):
    """Make standard error a terminal. Yield it, and a buffer that is complete after the block.

    In this process, progress is shown after `delay_s`.
    """
    reading, writing = pty.openpty()
    termios.tcsetwinsize(writing, (24, columns))
    received = bytearray()

    def read():
        with contextlib.suppress(OSError):  # Linux reports the end as an error
            while data := os.read(reading, 4096):
                received.extend(data)

    reader = threading.Thread(target=read)
    reader.start()
    try:
        with (
            open(writing, "w") as file,
            contextlib.redirect_stderr(file),
            patch.object(progress, "DELAY_S", delay_s),
            patch.object(progress.Progress, "is_wanted", new=True),
        ):
            yield file, received
    finally:
        reader.join()
        os.close(reading)
