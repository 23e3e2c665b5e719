"""Lets a coroutine await an operation of the member, which reports its result to a callback."""

import asyncio
from collections.abc import Callable


async def result_of[T](start: Callable[[Callable[[T], None]], None]) -> T:
    """Start an operation, and return the value that it passes to its callback."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

    def done(result: T) -> None:
        if not future.done():  # the waiting task may have been cancelled
            future.set_result(result)

    start(done)
    return await future
