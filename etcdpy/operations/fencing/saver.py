"""Writes a member's files of fencing in a thread, because the event loop must not wait for the disk."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, NamedTuple

from etcdpy.operations.fencing import files

if TYPE_CHECKING:
    from etcdpy.config.logs.logger import Logger
    from etcdpy.operations.fencing.files import Notes
    from etcdpy.operations.fencing.sides import Activity, History
    from etcdpy.server.startup.bootstrap import Layout
    from etcdpy.storage import wal


class Stored(NamedTuple):
    """The contents of the files."""

    activity: Activity | None
    notes: Notes | None
    is_set_aside: bool


class Saver:
    """Runs one save at a time. A failure does not stop the member, and the next call tries again."""

    def __init__(self, file_system: wal.Files, layout: Layout, log: Logger, on_disk: Stored) -> None:
        self._file_system = file_system
        self._layout = layout
        self._log = log
        self._on_disk = on_disk
        self._running: asyncio.Task[None] | None = None
        self._has_failed = False

    def save(self, history: History, wanted: Stored) -> None:
        """Begin to store what has changed, unless a save is running."""
        if self._running is None and wanted != self._on_disk:
            self._running = asyncio.create_task(self._run(history, wanted))

    async def wait(self) -> None:
        if self._running is not None:
            await asyncio.wait([self._running])

    async def _run(self, history: History, wanted: Stored) -> None:
        try:
            await asyncio.to_thread(self._write, history, wanted)
        except (OSError, RuntimeError) as error:  # the latter if no thread can be started
            if not self._has_failed:
                self._log.warn("failed to store the time of the last write", error=error)
            self._has_failed = True
        else:
            self._on_disk = wanted
            self._has_failed = False
        finally:
            self._running = None

    def _write(self, history: History, wanted: Stored) -> None:
        wal_dir = self._layout.wal_dir
        if wanted.activity is not None and wanted.activity != self._on_disk.activity:
            files.write_activity(wal_dir, history, wanted.activity)
        if wanted.notes is not None and wanted.notes != self._on_disk.notes:
            files.write_notes(self._file_system, wal_dir, history.cluster_id, wanted.notes)
        if self._on_disk.is_set_aside and not wanted.is_set_aside:
            files.remove_set_aside(self._file_system, self._layout)
