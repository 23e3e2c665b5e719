"""Detaches a child process from its parent's clients after `fork()`.

The child inherits objects and sockets, but no threads. In the child, each client therefore drops its
connections, streams, watches and leases, and opens new connections on its next RPC. The dropped objects are
never closed or freed, because grpcio would then write to sockets that the parent still uses.

grpcio does not survive every fork. Where it would hang or crash in the child, `before_channel` raises.
"""

import logging
import os
import threading
import warnings
from dataclasses import dataclass, field
from typing import Any, Final, Protocol
from weakref import WeakSet
lazy import ctypes

from etcdpy.client.errors import ForkError

_FALSE: Final = ("0", "false", "f", "no", "n")
_ADVICE: Final = 'fork before the first call, or start the process with the "spawn" method'


class Resettable(Protocol):
    """An object whose state is usable only in the process that created it."""

    def after_fork(self) -> None:
        """Drop the parent's state without sending anything. Called in the child."""
        ...


@dataclass(slots=True)
class _Process:
    """How this process and its ancestors have used grpcio."""

    pid: int = field(default_factory=os.getpid)
    has_used_grpc: bool = False
    has_used_aio: bool = False
    has_inherited_aio: bool = False
    refusal: str = ""
    """Why grpcio cannot be used in this process; empty if it can be used."""


_process: Final = _Process()
_objects: Final[WeakSet[Resettable]] = WeakSet()
_locks: Final[WeakSet[Any]] = WeakSet()
running_calls: Final[set[object]] = set()
"""The streaming RPCs in progress. The transports maintain this set."""
connected_aio: Final[WeakSet[object]] = WeakSet()
"""The asyncio transports that have channels."""


def register(resettable: Resettable) -> None:
    """Register an object whose `after_fork` is called in every child process."""
    _objects.add(resettable)


def new_lock() -> threading.RLock:
    """Return a reentrant lock that is unlocked in a forked child, even if a parent thread held it."""
    lock = threading.RLock()
    _locks.add(lock)
    return lock


def before_channel(*, is_async: bool) -> None:
    """Record that a channel is about to be opened. Raises ForkError if it would not work."""
    reset_if_forked()
    if _process.refusal:
        raise ForkError(f"{_process.refusal}; {_ADVICE}")
    if is_async and _process.has_inherited_aio:
        raise ForkError(f"grpc.aio does not work after fork() if the parent has used it; {_ADVICE}")
    _process.has_used_grpc = True
    _process.has_used_aio |= is_async


def check_owner(pid: int) -> None:
    """Raise ForkError unless the current process is `pid`, which started the RPC."""
    if pid != os.getpid():
        raise ForkError("the call belongs to the parent process")


def cancel_call(call: Any, pid: int) -> None:
    """Cancel a streaming RPC, unless it was started by another process."""
    reset_if_forked()
    if pid == os.getpid():
        # A tracing interceptor may return a generator. Closing the generator frees the RPC, which cancels it.
        (call.cancel if hasattr(call, "cancel") else call.close)()
        running_calls.discard(call)


def abandon(*objects: object) -> None:
    """Keep objects from ever being finalized, even when the interpreter exits."""
    for inherited in objects:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))


def reset_if_forked() -> None:
    """Reset all clients if this process has just been forked.

    `os.fork` calls this function. Clients also call it, because servers such as uWSGI fork without running
    Python's hooks.
    """
    if _process.pid == os.getpid():
        return
    _process.pid = os.getpid()
    _process.refusal = _process.refusal or _find_refusal()
    _process.has_inherited_aio = _process.has_used_aio
    abandon(*running_calls)
    running_calls.clear()
    connected_aio.clear()
    for lock in list(_locks):
        lock._at_fork_reinit()  # as the standard library does for its own locks
    for resettable in list(_objects):
        resettable.after_fork()


def _find_refusal() -> str:
    """Return why grpcio is unusable after the fork, or an empty string if it is usable."""
    if not _process.has_used_grpc:
        return ""
    if os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower() in _FALSE:
        return "grpcio does not work after fork(), because GRPC_ENABLE_FORK_SUPPORT is off"
    return ""


def _warn_before_fork() -> None:
    """Warn in the parent if grpcio's epoll threads could abort the child before any of our code runs."""
    if not connected_aio or os.environ.get("GRPC_POLL_STRATEGY") == "poll":
        return
    text = (
        "fork() while an AsyncClient is connected: grpcio can abort the child process; start it with the "
        '"spawn" method, as in ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn"))'
    )
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=2)
    except RuntimeWarning:  # a warnings filter raised it as an error, but a fork handler must not raise
        logging.getLogger("etcdpy.client").warning(text)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_warn_before_fork, after_in_child=reset_if_forked)
