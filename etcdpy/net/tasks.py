"""Background tasks that belong to a long-lived object.

`asyncio.TaskGroup` does not fit these: it needs a block that encloses them all, and one failure would cancel
the others.
"""

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any


class Tasks(dict[asyncio.Task[Any], None]):
    """Keeps running tasks from being collected. Unlike a set it is ordered, so simulations are repeatable."""

    def start[T](self, loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = loop.create_task(work)
        self[task] = None
        task.add_done_callback(self.pop)
        return task


async def cancel_all(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel tasks, and wait until they have ended. Their errors are dropped."""
    running = list(tasks)
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)
