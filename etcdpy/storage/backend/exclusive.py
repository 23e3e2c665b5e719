"""Make changes for which nobody may use the database file: enlarge its map, or close it for a rename.

Only Windows needs them. Either change ends all LMDB transactions, so it runs on the event loop, after the
last view is closed and while the committer is idle. Views last for one hash at most, and do not wait for a
flush. No fetch starts meanwhile, because overlapping fetches could keep a view open forever.
"""

from collections.abc import Callable
from functools import partial

from etcdpy.storage.backend.errors import BackendError
lazy from etcdpy.storage.backend.backend import Backend
lazy from etcdpy.storage.backend.committer import Committer, Done


class ExclusiveChanges:
    """The changes that wait for a backend's file. Like `Defragmenter`, it does not refer to the backend."""

    def __init__(self, committer: Committer | None) -> None:
        self._committer = committer
        self.waiting: list[tuple[Callable[[], None], Done]] = []

    def add(self, backend: Backend, change: Callable[[], None], done: Done) -> None:
        """Run `change` now or later, unless the backend fails. `done` follows at once, and may open views."""
        self.waiting.append((change, done))
        self._run(backend)

    def run_soon(self, backend: Backend) -> None:
        """Look at the waiting changes again. Any thread may call this."""
        if self._committer is not None and self.waiting:
            self._committer.call_soon(partial(self._run, backend))

    def _run(self, backend: Backend) -> None:
        while self.waiting:
            database = backend.database
            error = backend.failure
            if error is None and not database.pause_views(partial(self.run_soon, backend)):
                if self._committer is not None:
                    return
                error = BackendError(f"{backend.path} cannot be replaced while it is being read")
            change, done = self.waiting.pop(0)
            try:
                if error is None:
                    if self._committer is not None:
                        self._committer.drain()
                    change()
            except BackendError as failure:
                error = failure
            finally:
                database.resume_views()
            done(error)
