"""Runs blocking work in daemon threads. Unlike in a pool, hung work delays no other work and no exit."""

import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial


def start[T](work: Callable[..., T], *arguments: object, name: str = "etcdpy-work") -> Future[T]:
    """Call a function in a new thread. The future cannot be cancelled.

    Raises RuntimeError if no thread can start.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    arguments = (future, partial(work, *arguments))
    threading.Thread(target=complete, args=arguments, name=name, daemon=True).start()
    return future


def complete[T](future: Future[T], work: Callable[[], T]) -> None:
    """Call a function, and pass its result or its exception to a future."""
    try:
        future.set_result(work())
    except BaseException as error:  # noqa: BLE001  # also the panic of a Rust library; `result` raises it
        future.set_exception(error)
        del future  # the traceback refers to this frame, which would close a reference cycle


def map_at_once[Item, T](work: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
    """Call a function for all items in parallel, and return the results in the order of the items."""
    futures = [start(work, item) for item in items]
    return [future.result() for future in futures]
