"""Turns off the garbage collector, which would hide a reference cycle whenever it happens to run."""

import gc
from contextlib import contextmanager


@contextmanager
def without_collector():
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
