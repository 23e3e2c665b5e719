"""Common setup for server processes: the event loop, stop signals and systemd readiness notification."""

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from etcdpy.config.logs.line_queue import flush_all, queue_standard_error
from etcdpy.foundation.systems.signals import die_by, on_stop_signal
from etcdpy.foundation.systems.sockets import new_event_loop
lazy from etcdpy.config.logs.logger import Logger

# The signals that stop a server, with the names that Go writes to the log.
SIGNAL_NAMES = {signal.SIGINT: "interrupt", signal.SIGTERM: "terminated"}
# How long an exiting process waits for its threads. A thread may hang in a DNS lookup, for example.
THREADS_WAIT_S = 3.0


def run[T](program: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a new event loop (uvloop, if it is installed).

    If a thread is still hanging after the coroutine finishes, force the process to exit. Use the signal or
    exit status that the coroutine returned, or status 1 if it returned neither.
    """
    queue_standard_error()
    result: T | None = None
    watchdog = threading.Timer(THREADS_WAIT_S, lambda: _exit_now(result))
    try:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            try:
                result = runner.run(program)
                if isinstance(result, signal.Signals):
                    signal.signal(result, signal.SIG_DFL)  # only the main thread may set handlers
                return result
            finally:
                with suppress(RuntimeError):  # not enough memory to start a thread
                    watchdog.start()
    finally:
        watchdog.cancel()


def _exit_now(result: object) -> None:
    flush_all()
    if isinstance(result, signal.Signals):
        die_by(result)
        result = 0  # PID 1 survives the signal
    os._exit(result if isinstance(result, int) else 1)


def stop_signal() -> asyncio.Future[signal.Signals]:
    """Return a future that resolves with the first SIGINT or SIGTERM received."""
    loop = asyncio.get_running_loop()
    received: asyncio.Future[signal.Signals] = loop.create_future()

    def on_signal(which: signal.Signals) -> None:
        if not received.done():
            received.set_result(which)

    on_stop_signal(loop, on_signal)
    return received


def end_by(which: signal.Signals) -> int:
    """Re-raise a signal after a graceful shutdown, so that the parent sees why this process exited.

    PID 1 in a container is not killed by the signal. In that case, return the exit code to use.
    """
    flush_all()
    signal.signal(which, signal.SIG_DFL)
    die_by(which)
    return 0


def notify_init(log: Logger) -> None:
    """Notify systemd that the server is ready. Units with `Type=notify`, such as Debian's, wait for this."""
    log.info("notifying init daemon")
    if path := os.environ.get("NOTIFY_SOCKET", ""):
        # Sending blocks while systemd's queue is full.
        threading.Thread(target=_notify, args=(path, log), name="etcdpy-notify", daemon=True).start()
    else:
        _notify(path, log)


def _notify(path: str, log: Logger) -> None:
    try:
        if path:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices:
                # A leading @ represents the NUL byte of an abstract socket address.
                notices.connect("\0" + path[1:] if path.startswith("@") else path)
                notices.send(b"READY=1")
    except OSError as error:
        log.error("failed to notify systemd for readiness", error=str(error))
    else:
        log.info("successfully notified init daemon")
