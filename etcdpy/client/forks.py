"""Separates a child process from the clients of its parent after `fork()`.

The child inherits objects and sockets, but no threads. Each client therefore drops its connections, streams,
watches and leases there, and opens new connections at its next call. What was dropped is never closed or
freed, because grpcio would then write to sockets that the parent still uses.

grpcio does not survive every fork. In such a child it would hang or crash, so `before_channel` raises.
"""

from __future__ import annotations

import logging
import os
import threading
import warnings
from dataclasses import dataclass, field
from typing import Any, Final, Protocol
from weakref import WeakSet

import grpc

from etcdpy.client.errors import ForkError

# Older versions hang or crash in the child if the parent has ever used `grpc.aio`, even with blocking calls.
_AIO_FORK_VERSION_MIN: Final = (1, 86)
_FALSE: Final = ("0", "false", "f", "no", "n")
_ADVICE: Final = 'fork before the first call, or start the process with the "spawn" method'


class Resettable(Protocol):
    """An object with state that only the process that created it can use."""

    def after_fork(self) -> None:
        """Drop that state without sending anything. Called in the child."""
        ...


@dataclass(slots=True)
class _Process:
    """How this process and its ancestors have used grpcio."""

    pid: int = field(default_factory=os.getpid)
    has_used_grpc: bool = False
    has_used_aio: bool = False
    has_inherited_aio: bool = False
    refusal: str = ""
    """Why grpcio cannot be used at all; empty if it can."""


_process: Final = _Process()
_objects: Final[WeakSet[Resettable]] = WeakSet()
_locks: Final[WeakSet[Any]] = WeakSet()
running_calls: Final[set[object]] = set()
"""The streaming calls in progress, kept up to date by the transports."""
connected_aio: Final[WeakSet[object]] = WeakSet()
"""The asyncio transports that have channels."""


def register(resettable: Resettable) -> None:
    """Have `after_fork` of this object called in every child."""
    _objects.add(resettable)


def new_lock() -> threading.RLock:
    """Return a reentrant lock that is free in a child, even if a thread of the parent held it."""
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
    """Raise ForkError unless this is the process that has started a call."""
    if pid != os.getpid():
        raise ForkError("the call belongs to the parent process")


def cancel_call(call: Any, pid: int) -> None:
    """Cancel a streaming call, if this is the process that has started it."""
    reset_if_forked()
    if pid == os.getpid():
        # A tracing interceptor may return a generator. Closing it frees the call, which cancels it.
        (call.cancel if hasattr(call, "cancel") else call.close)()
        running_calls.discard(call)


def abandon(*objects: object) -> None:
    """Keep objects from ever being finalized, even when the interpreter exits."""
    for one in objects:
        import ctypes  # only children need it

        ctypes.pythonapi.Py_IncRef(ctypes.py_object(one))


def reset_if_forked() -> None:
    """Reset all clients if this is a new child.

    `os.fork` calls this. Clients call it too, because servers such as uWSGI fork without Python's hooks.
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
    """Return why grpcio has not survived the fork; empty if it has."""
    if not _process.has_used_grpc:
        return ""
    if os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower() in _FALSE:
        return "grpcio does not work after fork(), because GRPC_ENABLE_FORK_SUPPORT is off"
    version = tuple(int(part) for part in grpc.__version__.split(".")[:2])
    if version < _AIO_FORK_VERSION_MIN and _process.has_used_aio:
        return f"grpcio {grpc.__version__} does not work after fork() if the parent has used grpc.aio"
    return ""


def _warn_before_fork() -> None:
    """Warn if grpcio's epoll threads can abort the child, which happens before any code of ours runs."""
    if not connected_aio or os.environ.get("GRPC_POLL_STRATEGY") == "poll":
        return
    text = (
        "fork() while an AsyncClient is connected: grpcio can abort the child process; start it with the "
        '"spawn" method, as in ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn"))'
    )
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=2)
    except RuntimeWarning:  # a filter has turned it into an error, which a fork handler cannot raise
        logging.getLogger("etcdpy.client").warning(text)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_warn_before_fork, after_in_child=reset_if_forked)
