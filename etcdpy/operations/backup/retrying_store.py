"""A store that retries reads during an outage. Only the tools use it; members retry in their next round."""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.escaping import printable
from etcdpy.operations.backup.errors import UnavailableError
lazy from etcdpy.operations.backup.store import Store, Upload

RETRY_S: Final = 120.0
PAUSE_S_MIN: Final = 0.1
PAUSE_S_MAX: Final = 2.0
NOTICE_S: Final = 30.0


class RetryingStore:
    """A `Store` that retries each read and listing for `retry_s` after its first UnavailableError.

    It prints a warning on standard error while it retries.
    """

    def __init__(self, store: Store, retry_s: float = RETRY_S) -> None:
        self.url = store.url
        self.is_remote = store.is_remote
        self._store = store
        self._retry_s = retry_s
        self._notice_lock = threading.Lock()
        self._next_notice_at = time.monotonic()

    def create(self, name: str, data: bytes) -> bool:
        return self._store.create(name, data)

    def upload(self, name: str) -> Upload:
        return self._store.upload(name)

    def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        return self._retry(lambda: self._store.read(name, start, length))

    def files(self, folder: str, after: str = "") -> Iterator[str]:
        return iter(self._retry(lambda: list(self._store.files(folder, after))))

    def sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        return iter(self._retry(lambda: list(self._store.sizes(folder, after))))

    def folders(self) -> list[str]:
        return self._retry(self._store.folders)

    def delete(self, name: str) -> None:
        self._store.delete(name)

    def _retry[T](self, request: Callable[[], T]) -> T:
        deadline = None
        pause_s = PAUSE_S_MIN
        while True:
            try:
                return request()
            except UnavailableError as error:
                if self._retry_s <= 0:
                    raise
                now = time.monotonic()
                deadline = now + self._retry_s if deadline is None else deadline
                if now >= deadline:
                    problem = f"{error}; gave up after {duration_text(self._retry_s)}"
                    raise UnavailableError(problem) from error
                self._notify(error, now)
                time.sleep(min(pause_s, deadline - now))
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _notify(self, error: UnavailableError, now: float) -> None:
        with self._notice_lock:
            if now >= self._next_notice_at:
                self._next_notice_at = now + NOTICE_S
                limit = duration_text(self._retry_s)
                sys.stderr.write(f"Warning: {printable(str(error))}; retrying for up to {limit}\n")
