"""Keeps the current database file of a member in memory: warmed, and with `--memory-mlock` also locked.

The file grows with flushes, and is replaced by defragmentations and received snapshots.
"""

from collections.abc import Callable

from etcdpy.backend.environment import Database
from etcdpy.backend.mapping import Mapping
from etcdpy.backend.warming import Warmer


class Residency:
    """Warms and locks one file at a time.

    Args:
        cache_bytes: size of the largest file that is warmed.
        on_lock_error: called once for a file that cannot be locked completely. What is locked stays so.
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
        """Continue with this file at its current size."""
        try:
            if database is not self._database:
                self._switch_to(database)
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
        # The old file may stay open for its views. Both together need not fit into the limit.
        if self._database is not None and self._mapping is not None:
            self._database.while_open(self._mapping.unlock)
        self._database, self._mapping, self._warmer = database, None, None
        self._is_locking = self._lock
        self._mapping = Mapping(database.path)
        self._warmer = Warmer(database.descriptor, self._mapping, self._cache_bytes)
        database.before_close = self._warmer.stop
