"""Defers signals while a command writes, so that it can still say what it has changed."""

from __future__ import annotations

import os
import signal
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.commands.ctl.changes.writer import PlanWriter

# Windows has only the first two, and SIGBREAK.
_NAMES: Final = ("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGBREAK")
_ABORTED: Final = (
    b"\nError: interrupted again, so the outcome is unknown; `etcdpyctl history` shows what was written\n"
)


@contextmanager
def stopping_on_signals(writer: PlanWriter) -> Iterator[None]:
    """Set `writer.is_stopping` when a signal arrives. A repeated signal ends the process."""
    received: set[int] = set()

    def stop(number: int, _frame: object) -> None:
        # A terminal and its shell can each send SIGHUP.
        if number in received and signal.Signals(number).name != "SIGHUP":
            with suppress(OSError):
                os.write(2, _ABORTED)
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        received.add(number)
        writer.is_stopping = True

    numbers = (getattr(signal, name) for name in _NAMES if hasattr(signal, name))
    # A signal that is ignored, as under nohup, stays ignored.
    previous = {
        number: signal.signal(number, stop)
        for number in numbers
        if signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
