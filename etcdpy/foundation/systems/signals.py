"""The signals that end a process, and how a server handles them.

Windows has only two that another program can cause, Ctrl-C and Ctrl-Break. Both count as SIGINT, as in Go.
"""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final
lazy from asyncio import AbstractEventLoop

if sys.platform == "win32":
    ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
    RARE_ENDING_SIGNALS: Final = ()

    def on_stop_signal(loop: AbstractEventLoop, callback: Callable[[signal.Signals], None]) -> None:
        def receive(number: int, _frame: object) -> None:
            if not loop.is_closed():
                which = signal.SIGTERM if number == signal.SIGTERM else signal.SIGINT
                loop.call_soon_threadsafe(callback, which)

        for number in ENDING_SIGNALS:
            signal.signal(number, receive)

    def on_hangup(loop: AbstractEventLoop, callback: Callable[[], None]) -> None:
        """Do nothing, because there is no SIGHUP."""

    @contextmanager
    def hangups_ignored() -> Iterator[None]:
        yield

    def die_by(which: signal.Signals) -> None:
        """Do nothing: a parent sees only an exit code, and any but 0 would look like a failure."""

else:
    ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    # These end the process too, unless the program uses them for something else.
    RARE_ENDING_SIGNALS: Final = (signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM)

    def on_stop_signal(loop: AbstractEventLoop, callback: Callable[[signal.Signals], None]) -> None:
        """Make the loop call `callback` with each SIGINT and SIGTERM."""
        for which in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(which, callback, which)

    def on_hangup(loop: AbstractEventLoop, callback: Callable[[], None]) -> None:
        """Make the loop call `callback` after each SIGHUP."""
        loop.add_signal_handler(signal.SIGHUP, callback)

    @contextmanager
    def hangups_ignored() -> Iterator[None]:
        """Ignore SIGHUP during the block. Only the main thread may do that."""
        previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
        try:
            yield
        finally:
            signal.signal(signal.SIGHUP, previous)

    def die_by(which: signal.Signals) -> None:
        """End this process by a signal that has no handler. PID 1 survives that."""
        os.kill(os.getpid(), which)
