"""Keeps large data out of the pauses of Python's garbage collector, and stored exceptions out of cycles.

To find reference cycles, a full collection visits every container and each of its items, while nothing else
runs. With two million leases that takes longer than an election timeout. Data that is never part of a cycle
needs no visits, because reference counting frees it.
"""

import gc
from collections.abc import Callable
from functools import cache
lazy import ctypes


def untracked[T](container: T) -> T:
    """Hide a container or an instance from the collector, and return it. A cycle through it would leak."""
    if gc.is_tracked(container):  # for an object without the collector's header, the call would crash
        _untrack_function()(container)
    return container


def drop_tracebacks(error: BaseException) -> None:
    """Prepare a raised exception for being stored. Its tracebacks refer to frames that hold its owner."""
    error.__traceback__ = None
    error.__context__ = None
    error.__cause__ = None


@cache
def _untrack_function() -> Callable[[object], None]:
    return ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
