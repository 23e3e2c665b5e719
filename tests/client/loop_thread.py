"""Runs an `AsyncClient` on an event loop in another thread, so that one test covers both clients.

Unlike with `BlockingAdapter`, the loop also runs between calls, which views and registrations need.
"""

import asyncio
import contextlib
import inspect
import threading

from etcdpy.client import AsyncClient, Client
from etcdpy.client.sync_async import AsyncMixin


class OnLoop:
    """Wraps an object of the asyncio client. Its methods run on the loop, and block until they finish."""

    def __init__(self, inner, loop):
        self.inner, self._loop = inner, loop

    def __getattr__(self, name):
        attribute = getattr(self.inner, name)
        if not callable(attribute):
            return attribute
        return lambda *args, **kwargs: self._run(lambda: attribute(*args, **kwargs))

    def _run(self, call):
        async def run():
            result = call()
            return await result if inspect.isawaitable(result) else result

        result = asyncio.run_coroutine_threadsafe(run(), self._loop).result()
        if inspect.ismethod(result):
            return lambda: self._run(result)
        return OnLoop(result, self._loop) if isinstance(result, AsyncMixin) else result

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *error):
        self.__aexit__(*error)

    def __getitem__(self, key):
        return self.inner[key]

    def __iter__(self):
        with contextlib.suppress(StopAsyncIteration):
            while True:
                yield self.__anext__()


def unwrapped(view):
    """Return the view itself, which any thread may read."""
    return view.inner if isinstance(view, OnLoop) else view


@contextlib.contextmanager
def connector(kind):
    """Yield a function that connects a "sync" or an "asyncio" client. All are closed at the end."""
    with contextlib.ExitStack() as stack:
        if kind == "sync":
            yield lambda *args, **kwargs: stack.enter_context(Client(*args, **kwargs))
            return
        loop = asyncio.new_event_loop()
        thread = threading.Thread(target=_run_and_close, args=(loop,), daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(loop.call_soon_threadsafe, loop.stop)
        yield lambda *args, **kwargs: stack.enter_context(OnLoop(AsyncClient(*args, **kwargs), loop))


def _run_and_close(loop):
    """Run a loop until it is stopped. Then end what is left on it, such as the tasks of grpcio."""
    with asyncio.Runner(loop_factory=lambda: loop):
        loop.run_forever()
