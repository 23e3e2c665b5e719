"""Makes standard error a terminal, so that a command shows its progress."""

import contextlib
import os
import pty
import termios
import threading


@contextlib.contextmanager
def terminal(columns=0):
    """Make standard error a terminal. Yield it, and a buffer that is complete after the block."""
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
        with open(writing, "w") as file, contextlib.redirect_stderr(file):
            yield file, received
    finally:
        reader.join()
        os.close(reading)
