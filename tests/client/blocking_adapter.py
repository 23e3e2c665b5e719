"""Adapter with which tests call an `AsyncClient` like a `Client`, so that one test covers both."""

import inspect
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio
    from collections.abc import AsyncIterator, Iterator


class BlockingAdapter:
    """Wraps an object of the asyncio client and runs the coroutines of its methods until they finish.

    The event loop runs only during calls. Renewed leases and watches need it between calls, so they have
    their own asyncio tests.
    """

    def __init__(self, inner: Any, runner: asyncio.Runner) -> None:
        self._inner = inner
        self._runner = runner

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._inner, name)
        if not callable(attribute):
            return attribute

        def call(*args: Any, **kwargs: Any) -> Any:
            return self._to_blocking(attribute(*args, **kwargs))

        return call

    def _to_blocking(self, result: Any) -> Any:
        if inspect.iscoroutine(result):
            return self._runner.run(result)
        if hasattr(result, "__anext__"):
            return self._iterate(result)
        if isinstance(result, type(self._inner)):
            return BlockingAdapter(result, self._runner)
        return result

    def _iterate(self, iterator: AsyncIterator[Any]) -> Iterator[Any]:
        async def next_item() -> Any:
            return await anext(iterator)

        while True:
            try:
                yield self._runner.run(next_item())
            except StopAsyncIteration:
                return
