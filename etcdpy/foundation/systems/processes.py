"""Starts, stops and pauses child processes.

Unix does this with signals. On Windows, a program is often several processes: a launcher such as a virtual
environment's python.exe or cmd.exe, and the real one. A job object holds them together.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Any, Final, Protocol

from etcdpy.foundation.systems.programs import command_line

# Whether a Python process can fork servers safely, and have the kernel kill them when it dies.
CAN_FORK_SERVERS: Final[bool] = sys.platform == "linux"
HAS_NETWORK_NAMESPACES: Final[bool] = sys.platform == "linux"
# Whether a parent can keep a TCP port bound for its server, without an effect on that server's clients.
CAN_HOLD_TCP_PORT: Final[bool] = sys.platform == "linux"
# Whether LMDB uses named semaphores, which outlive a killed process.
LEAVES_SEMAPHORES: Final[bool] = sys.platform not in ("linux", "win32")


class Process(Protocol):
    """A process from `start_server`, or a stand-in for it on Unix."""

    def send_signal(self, which: signal.Signals, /) -> None: ...


if sys.platform == "win32":
    from etcdpy.foundation.systems.jobs import Job

    STOP_REQUEST: Final = "Ctrl-Break"

    def start_command(words: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a user's command on our terminal. `options` are those of `Popen`. Raises OSError."""
        return Job(command_line(words), is_server=False, **options)

    def start_server(words: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a process that `request_stop`, `pause` and `resume` can control. Raises OSError."""
        return Job(command_line(words), is_server=True, **options)

    def request_stop(process: Process) -> None:
        """Make a server begin its clean shutdown."""
        assert isinstance(process, Job), process
        process.interrupt()

    def pause(process: Process) -> None:
        """Freeze a server."""
        assert isinstance(process, Job), process
        process.suspend()

    def resume(process: Process) -> None:
        """Let a paused server continue."""
        assert isinstance(process, Job), process
        process.resume()

else:
    STOP_REQUEST: Final = "SIGTERM"

    def start_command(words: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a user's command on our terminal. `options` are those of `Popen`. Raises OSError."""
        return subprocess.Popen(command_line(words), **options)

    def start_server(words: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a process that `request_stop`, `pause` and `resume` can control. Raises OSError."""
        return subprocess.Popen(list(map(_encode_word, words)), **options)

    def request_stop(process: Process) -> None:
        """Make a server begin its clean shutdown."""
        process.send_signal(signal.SIGTERM)

    def pause(process: Process) -> None:
        """Freeze a server."""
        process.send_signal(signal.SIGSTOP)

    def resume(process: Process) -> None:
        """Let a paused server continue."""
        process.send_signal(signal.SIGCONT)

    def _encode_word(word: str) -> str | bytes:
        """Use UTF-8, which members expect, for text that the locale cannot encode."""
        try:
            os.fsencode(word)
        except UnicodeEncodeError:
            return word.encode("utf-8", "surrogateescape")
        return word
