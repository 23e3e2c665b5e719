"""Stores the databases that other members upload with their snapshots."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager

lazy from etcdpy.raft.messages import Snapshot
lazy from etcdpy.server.interfaces.extension import Extension
lazy from etcdpy.server.snapshots import IncomingFile, ReceivedDatabases


class SnapshotUploads:
    """Receives snapshot uploads. Each sender may have one upload, and only one conversion runs at a time."""

    def __init__(self, received: ReceivedDatabases, extension: type[Extension]) -> None:
        self._received = received
        self._extension = extension
        self._uploads: dict[int, asyncio.Task[object]] = {}  # keyed by sender id
        self._lock = asyncio.Lock()
        self._converting: set[IncomingFile] = set()  # includes files that are waiting for the lock

    async def store(
        self, sender: int, head: Snapshot, database: AsyncIterator[bytes], records_page: int | None
    ) -> int:
        """Receive a database, convert it and fsync it. Return the number of bytes received."""
        conversion: asyncio.Task[None] | None = None
        with self._received.open_staging(records_page) as file:
            with self._only_upload_of(sender):
                async for chunk in database:
                    file.write(chunk)
                    if conversion is None:
                        if file.can_be_read_early and not self._converting:
                            conversion = self._start_conversion(file, head)
                    elif conversion.done():
                        conversion.result()
            file.end()
            for other in self._converting:
                if not other.is_complete:
                    other.close()  # do not let a slow, incomplete upload delay this complete one
            # Shield the task, so that it keeps the lock: its thread runs on even if the sender disconnects.
            await asyncio.shield(conversion or self._start_conversion(file, head))
        return file.size_bytes

    @contextmanager
    def _only_upload_of(self, sender: int) -> Iterator[None]:
        """Register the current task as the sender's only upload, and cancel the previous upload."""
        task = asyncio.current_task()
        assert task is not None, "not called by a task"
        previous = self._uploads.get(sender)
        if previous is not None:
            previous.cancel()
        self._uploads[sender] = task
        try:
            yield
        finally:
            if self._uploads.get(sender) is task:
                del self._uploads[sender]

    def _start_conversion(self, file: IncomingFile, head: Snapshot) -> asyncio.Task[None]:
        async def convert() -> None:
            async with self._lock:
                await asyncio.to_thread(self._received.convert, file, head, self._extension)

        def ended(task: asyncio.Task[None]) -> None:
            self._converting.remove(file)
            if not task.cancelled():
                task.exception()  # retrieve the exception, or asyncio logs it if the upload failed first

        self._converting.add(file)
        task = asyncio.create_task(convert())
        task.add_done_callback(ended)
        return task
