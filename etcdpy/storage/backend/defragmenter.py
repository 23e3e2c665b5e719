"""Run a backend's defragmentations one at a time. `defragment.Copy` does the copying."""

from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import Final
lazy from pathlib import Path
lazy from threading import Thread

from etcdpy.foundation.systems.files import PINS_MAPPED_FILES
from etcdpy.storage.backend.committer import Committer, Done, ignore
from etcdpy.storage.backend.defragment import Copy
from etcdpy.storage.backend.deletion import start_deletion
from etcdpy.storage.backend.environment import Database, remove_file
from etcdpy.storage.backend.errors import BackendError, explained
from etcdpy.storage.backend.replacement import COPY_SUFFIX, finish_replacement
lazy from etcdpy.storage.backend.backend import Backend
lazy from etcdpy.storage.backend.exclusive import ExclusiveChanges

# Minimum free space that a defragmentation leaves on the volume.
KEEP_FREE_BYTES_MIN: Final = 1 << 18


class Defragmenter:
    """Submits the copy steps to the committer thread, then switches the backend to the finished copy.

    It holds no reference to the backend, so that a replaced backend is freed without a garbage collection.

    Attributes:
        copy: the copy in progress.
    """

    def __init__(
        self, path: Path, map_bytes: int, committer: Committer | None, exclusive: ExclusiveChanges
    ) -> None:
        self.copy: Copy | None = None
        self._copy_path = path.with_name(path.name + COPY_SUFFIX)
        self._map_bytes = map_bytes
        self._committer = committer
        self._exclusive = exclusive
        self._callbacks: list[Done] = []  # the first callback belongs to the defragmentation in progress
        self._started_at = 0.0
        self._deletion: Thread | None = None
        self._keep_free_bytes = KEEP_FREE_BYTES_MIN
        self._is_closed = False
        remove_file(self._copy_path)  # a crash may have left an unfinished copy

    @property
    def is_busy(self) -> bool:
        return bool(self._callbacks)

    def add(self, backend: Backend, done: Done) -> None:
        """Start a defragmentation, or queue it if one is in progress."""
        if backend.failure is not None:
            done(backend.failure)
            return
        self._callbacks.append(done)
        if len(self._callbacks) == 1:
            self._begin_copy(backend)

    def keep_free(self, size_bytes: int) -> None:
        self._keep_free_bytes = max(size_bytes, KEEP_FREE_BYTES_MIN)
        if self.copy is not None:
            self.copy.keep_free_bytes = self._keep_free_bytes

    def cancel(self) -> None:
        """Prevent the copy from replacing the file, and wait for the current copy step to finish."""
        if self.copy is not None:
            self.copy.cancel()
            if self._committer is not None:
                self._committer.drain()

    def close(self) -> None:
        """Remove the unfinished copy, or wait for the old file. The committer thread must have exited."""
        self._is_closed = True
        self.wait_for_old_file()
        if self.copy is not None:
            self.copy.close()

    def wait_for_old_file(self) -> bool:
        """Wait until the last replaced file is freed. Return False if an earlier call has waited for it."""
        thread, self._deletion = self._deletion, None
        if thread is not None:
            thread.join()
        return thread is not None

    def _begin_copy(self, backend: Backend) -> None:
        self._started_at = perf_counter()
        backend.metrics.defragmenting = 1
        copy = Copy(
            backend.database,
            backend.path,
            self._copy_path,
            self._map_bytes,
            backend.defragmented_bytes,
            self._keep_free_bytes,
        )
        self.copy = copy
        if self._committer is not None:
            self._continue(backend, None)
            return
        try:
            while not copy.is_complete:
                copy.step()
        except BackendError as failure:
            self._continue(backend, failure)
        else:
            self._continue(backend, None)

    def _continue(self, backend: Backend, error: BackendError | None) -> None:
        """Start the next step of the copy, or finish the defragmentation."""
        copy = self.copy
        assert copy is not None, "no copy is in progress"
        error = backend.failure or error
        if error is None and not copy.is_complete:
            assert self._committer is not None, "a copy without a committer is complete at once"
            self._committer.submit(copy.step, lambda failure: self._continue(backend, failure))
            return
        if error is None and not copy.is_placed:
            self._exclusive.add(backend, partial(self._swap, backend, copy), partial(self._continue, backend))
            return
        old = backend.switch_to(copy.database) if error is None and not PINS_MAPPED_FILES else None
        if error is not None and not self._is_closed:
            copy.close()
            if copy.is_placed:
                backend.fail(error)
        self.copy = None
        backend.metrics.defragmenting = 0
        backend.metrics.defragments_s.observe(perf_counter() - self._started_at)
        if old is None:
            self._finish(backend, error)
        else:
            self._free(backend, old)

    def _swap(self, backend: Backend, copy: Copy) -> None:
        """Replace the file while it is closed. If that fails, continue with the old one, which is as good."""
        copy.check_is_usable()
        try:
            copy.close_and_replace()
        finally:
            self._reopen(backend)

    def _reopen(self, backend: Backend) -> None:
        try:
            finish_replacement(backend.path)
            backend.path.stat()  # `Database` would create an empty file
            with explained(backend.path):
                backend.switch_to(Database(backend.path, self._map_bytes))
        except (OSError, BackendError) as error:
            failure = BackendError(f"cannot open {backend.path} again ({error}): restart this member")
            backend.fail(failure)
            raise failure from error

    def _free(self, backend: Backend, old: Database) -> None:
        """Free the old file, then finish. The caller and the next copy expect its space to be available."""
        committer = self._committer
        if committer is None:
            old.retire()
            self._finish(backend, None)
            return

        # The committer may still be writing to the old file. It only starts the thread, because freeing
        # gigabytes takes seconds, and flushes must continue.
        report = partial(committer.call_soon, partial(self._finish, backend, None))
        committer.submit(partial(self._start_deletion, old, report), ignore)

    def _start_deletion(self, old: Database, report: Callable[[], object]) -> None:
        self._deletion = start_deletion(partial(_retire, old, report))

    def _finish(self, backend: Backend, error: BackendError | None) -> None:
        done = self._callbacks.pop(0)
        waiting, self._callbacks = self._callbacks, []
        done(error)
        for other in waiting:
            self.add(backend, other)


def _retire(old: Database, report: Callable[[], object]) -> None:
    try:
        old.retire()
    finally:
        report()
