"""Limits the rate of repairs, because a disk or memory that keeps failing needs a person."""

from collections.abc import Callable
from contextlib import suppress
lazy from pathlib import Path

from etcdpy.foundation.durations import NANOSECONDS
from etcdpy.storage import wal

# The file in the WAL directory that lists the Unix times of the recent repairs.
REPAIRS_NAME = "repairs"
REPAIRS_MAX = 3
PERIOD_S = 24 * 3600


class RepairLog:
    """The times of a member's recent repairs. They survive restarts, and deleting the file forgets them."""

    def __init__(self, files: wal.Files, wal_dir: Path, unix_ns: Callable[[], int]) -> None:
        self._files = files
        self._unix_ns = unix_ns
        self._words: list[bytes] = []
        self.path = wal_dir / REPAIRS_NAME

    def recent(self) -> list[int]:
        """Return the times of the repairs in the last `PERIOD_S`. An error leaves the last known ones."""
        with suppress(OSError):
            self._read()
        now = self._unix_ns() // NANOSECONDS
        return [int(word) for word in self._words if word.isdigit() and abs(now - int(word)) < PERIOD_S]

    def add(self) -> None:
        """Record a repair. Raises OSError."""
        self._read()  # otherwise a failed read would erase the earlier repairs
        times = [*self.recent(), self._unix_ns() // NANOSECONDS]
        wal.replace_file(self._files, self.path, "".join(f"{time}\n" for time in times).encode())

    def _read(self) -> None:
        try:
            self._words = self._files.read(self.path).split()
        except FileNotFoundError:
            self._words = []
