"""Keep a member's database file in the page cache and, with `--memory-mlock`, lock it in memory.

This continues as flushes grow the file, and as defragmentations and received snapshots replace it.
"""

from collections.abc import Callable

from etcdpy.storage.backend.mapping import Mapping
from etcdpy.storage.backend.warming import Warmer
lazy from etcdpy.storage.backend.environment import Database


class Residency:
    """Keeps one database file at a time in the page cache, and optionally locks it in memory.

    Args:
        cache_bytes: larger files are not preloaded into the page cache.
        on_lock_error: called once per file that cannot be locked completely. The locked part stays locked.
    """

    def __init__(self, cache_bytes: int, on_lock_error: Callable[[OSError], None], *, lock: bool) -> None:
        self._cache_bytes = cache_bytes
        self._on_lock_error = on_lock_error
        self._lock = lock
        self._is_locking = False
        self._database: Database | None = None
        self._mapping: Mapping | None = None
        self._warmer: Warmer | None = None

    def follow(self, database: Database) -> None:
        """Switch to `database` if it is a new file, and extend the memory lock to its current size."""
        try:
            if database is not self._database:
                self._switch_to(database)
            database.is_cold = database.size_bytes > self._cache_bytes
            if self._is_locking and self._mapping is not None:
                self._mapping.lock(database.size_bytes)
        except OSError as error:
            if self._is_locking:
                self._is_locking = False
                self._on_lock_error(error)

    def wait_until_warm(self, timeout_s: float) -> None:
        if self._warmer is not None:
            self._warmer.wait(timeout_s)

    def _switch_to(self, database: Database) -> None:
        # Open views may keep the old file mapped. Unlock it, so that it stops counting against `ulimit -l`.
        if self._database is not None and self._mapping is not None:
            self._database.while_open(self._mapping.unlock)
        self._database = database
        self._mapping = None
        self._warmer = None
        self._is_locking = self._lock
        self._mapping = Mapping(database.path)
        self._warmer = Warmer(database.descriptor, self._mapping, self._cache_bytes)
        database.before_close = self._warmer.stop
        database.on_scan = self._warmer.set_scanning
