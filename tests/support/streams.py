"""A server for tests on asyncio streams. It closes all connections when it stops."""

import asyncio
import contextlib
from typing import TYPE_CHECKING

from etcdpy.net.http1.listening import close_listeners

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


class StreamServer:
    """Calls `handle_connection` for each connection, and closes the connection afterwards."""

    def __init__(
        self, handle_connection: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
    ) -> None:
        self._handle_connection = handle_connection
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> str:
        """Start to listen, and return the URL."""
        self._listener = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return f"http://127.0.0.1:{self._listener.sockets[0].getsockname()[1]}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        with contextlib.suppress(asyncio.CancelledError, asyncio.IncompleteReadError, ConnectionError):
            await self._handle_connection(reader, writer)
        writer.close()
        self._tasks.discard(task)

    async def stop(self) -> None:
        """Close the listener and all connections."""
        await close_listeners([self._listener])
        # The event loop accepts the last connection in its next iteration, and starts its task in the second.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks)
        await asyncio.sleep(0)  # the sockets are closed in the next iteration
