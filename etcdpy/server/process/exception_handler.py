"""Handles uncaught exceptions, Python warnings and failed memory allocations.

Exceptions and warnings are written to the member's log. If the process stays out of memory, it exits.
Otherwise every callback would fail, and a member that looks alive but serves no requests is worse than a
member that is down. No data is lost, because every acknowledged write is in the WAL.
"""

import logging
import os
import warnings
from typing import Any
lazy from asyncio import AbstractEventLoop

lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.server.member.member import Member

# Emergency memory reserve. It is released when an allocation fails, to leave enough memory for closing the
# connection and logging. `bytes` does not touch the pages, so the reserve only costs address space.
RESERVE_BYTES = 4 << 20
# The process exits if it cannot allocate this many bytes.
NEEDED_BYTES = 8 << 20
# Time allowed for closing the connection that sent the oversized request, and for freeing its buffers.
CLOSING_S = 0.05
EXIT_FAILURE = 1


class ExceptionHandler:
    """The event loop's exception handler.

    Attributes:
        member: the member to tell if an exception, for example in a client RPC, indicates database damage.
    """

    def __init__(self, log: Logger) -> None:
        self.member: Member | None = None
        self._log = log
        self._reserve: bytes | None = bytes(RESERVE_BYTES)

    def __call__(self, loop: AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log an uncaught exception. The event loop closes the connection that raised it."""
        error: Exception | None = context.get("exception")
        if context["message"] == "Fatal error on SSL protocol" and "the handler is closed" in str(error):
            return  # how uvloop reports a connection that was closed just as its TLS handshake ended
        if not isinstance(error, MemoryError):
            member = self.member
            is_damage = (
                member is not None
                and error is not None
                and (member.report_damage(error) or member.fail_if_damaged(error))
            )
            if not is_damage:
                self._log.error(context["message"], error=error)
        elif self._reserve is None:
            self.exit_if_out_of_memory(RESERVE_BYTES // 4)
        else:
            self._reserve = None
            loop.call_later(CLOSING_S, self._restore_reserve)
            self._log.warn("not enough memory for a request; closing its connection")

    def _restore_reserve(self) -> None:
        """Allocate the memory reserve again, or exit if there is still too little memory."""
        self.exit_if_out_of_memory()
        self._reserve = bytes(RESERVE_BYTES)

    def exit_if_out_of_memory(self, needed_bytes: int = NEEDED_BYTES) -> None:
        """Exit immediately if memory cannot be allocated, since a graceful shutdown also needs memory."""
        try:
            bytes(needed_bytes)
        except MemoryError:
            self._reserve = None
            try:
                self._log.fatal(
                    "out of memory: the member ends. All acknowledged writes are in the WAL. Give the "
                    "process more memory, then restart it"
                )
            finally:
                os._exit(EXIT_FAILURE)


class _LogHandler(logging.Handler):
    """Writes records from Python's `logging` module to a member's log."""

    def __init__(self, log: Logger) -> None:
        super().__init__(logging.WARNING)
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        log = self._log.named(record.name)
        write = log.error if record.levelno >= logging.ERROR else log.warn
        error = record.exc_info[1] if record.exc_info else None
        write(record.getMessage(), **({} if error is None else {"error": error}))


def capture_python_logs(log: Logger) -> None:
    """Send Python warnings and `logging` records to `log` instead of printing them to stderr."""

    def show(message: Warning | str, category: type[Warning], *_: object, **__: object) -> None:
        log.warn(str(message), category=category.__name__)

    warnings.showwarning = show
    logging.getLogger().addHandler(_LogHandler(log))
