"""Lets a command remove its unfinished files before it exits on Ctrl-C, `kill` or a terminal hangup."""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Self

from etcdpy.foundation.systems.signals import ENDING_SIGNALS, RARE_ENDING_SIGNALS

__all__ = ["DeferredSignals"]


class Interrupted(KeyboardInterrupt):
    """Raised when a signal arrives. The signal is delivered again when the `DeferredSignals` block exits."""


class DeferredSignals:
    """Context manager that defers termination signals until the block exits."""

    def __init__(self) -> None:
        self._previous: dict[int, Any] = {}
        self._received = 0
        self._may_raise = False

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            unused = [number for number in RARE_ENDING_SIGNALS if signal.getsignal(number) == signal.SIG_DFL]
            for number in (*ENDING_SIGNALS, *unused):
                # A signal that is already ignored, as under nohup, stays ignored.
                if signal.getsignal(number) not in (signal.SIG_IGN, None):
                    self._previous[number] = signal.signal(number, self._receive)
        return self

    def __exit__(self, *_exception: object) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)
        if self._received:
            signal.raise_signal(self._received)

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """Raise `Interrupted` inside the block when the first signal arrives.

        Compiled code is interrupted only when it calls into Python.
        """
        self._may_raise = True
        try:
            if self._received:
                raise Interrupted
            yield
        finally:
            self._may_raise = False

    def _receive(self, number: int, _frame: object) -> None:
        self._received = self._received or number
        if self._may_raise:
            self._may_raise = False
            raise Interrupted
