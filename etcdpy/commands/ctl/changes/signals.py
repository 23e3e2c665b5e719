"""Defers signals while a command writes, so that it can still say what it has changed."""

import os
import signal
from collections.abc import Callable, Container, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Final, Protocol

# Windows has only the first two, and SIGBREAK.
_NAMES: Final = ("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGBREAK")
_SEE_HISTORY: Final = "`etcdpyctl history` shows what was written"


class Stoppable(Protocol):
    """Work that checks a flag between its steps."""

    is_stopping: bool


def stopping_on_signals(writer: Stoppable, advice: str = _SEE_HISTORY) -> AbstractContextManager[None]:
    """Set `writer.is_stopping` when a signal arrives. A repeated signal ends the process with `advice`."""
    received: set[int] = set()

    def stop(number: int, _frame: object) -> None:
        # A terminal and its shell can each send SIGHUP.
        if number in received and signal.Signals(number).name != "SIGHUP":
            with suppress(OSError):
                os.write(2, f"\nError: interrupted again, so the outcome is unknown; {advice}\n".encode())
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        received.add(number)
        writer.is_stopping = True

    return handling_signals(_NAMES, stop)


@contextmanager
def handling_signals(names: Container[str], handler: Callable[[int, object], None]) -> Iterator[None]:
    """Install a handler for the named signals during the block."""
    # A signal that is ignored, as under nohup, stays ignored.
    previous = {
        number: signal.signal(number, handler)
        for number in signal.Signals
        if number.name in names and signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, old_handler in previous.items():
            signal.signal(number, old_handler)
