"""Writes a member's Raft log, without making the event loop wait for a sync.

Any sync can take seconds, and keep-alives and reads need no disk. `RaftStorage` therefore turns a `Ready`
into a job, and `LogWriter` runs these jobs in order, in one of two ways:

- While saves follow each other quickly, the event loop copies a small append to the page cache, and the
  kernel syncs it in the background (`server.disk.kernel_sync`). A frozen file system can block that copy.
- A thread runs all other jobs, and every job on a system without such syncs.

Only one job runs at a time, so the log needs no lock. A failed write is permanent: the state on disk is
unknown, so the failure is reported for this job and for all later ones.
"""

import queue
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from etcdpy.proto.raft_pb2 import Snapshot
from etcdpy.raft import codec as raft_codec
from etcdpy.storage.wal import SnapshotFailed, SnapshotRecord, WalError

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.messages import HardState, Ready
    from etcdpy.server.disk.kernel_sync import KernelSync
    from etcdpy.storage.wal import EntryReader, Log, SnapshotFiles
    from etcdpy.storage.wal.metrics import SnapshotFilesMetrics, WalMetrics

    Job = Callable[[], None]
    Done = Callable[[Exception | None], None]

# On a busy disk, writing megabytes can block for tens of milliseconds even without a sync. So the event loop
# itself writes only appends up to this size.
INLINE_BYTES_MAX: Final = 512 << 10
# Even a write to the page cache can block: it changes the file's timestamp, which waits if ext4's journal has
# run into a stalled disk. A sync that has just succeeded shows that the disk works. The event loop therefore
# writes only if the previous job began, and ended, within this time.
RECENT_S: Final = 0.05


class Disk(Protocol):
    """Runs the jobs that write the log. The simulator has its own implementation."""

    def submit(self, job: Job, done: Done) -> bool:
        """Run `job` after all earlier jobs.

        Return True if the job ran synchronously; `done` is then not called. Otherwise `done` is called later
        on the event loop, with the error if the job failed.
        """

    def close(self) -> None:
        """Finish all submitted jobs."""


class LogWrite:
    """A job that appends entries and hard state to the log.

    It can run in one step (`__call__`), or in two with an asynchronous sync between them (`begin`, `end`).

    After a crash, damage in the last append is a harmless torn write, but damage in an earlier one loses
    acknowledged entries. Only a hard state record shows where an append ends. So each append has one, even if
    the state is unchanged.
    """

    __slots__ = ("_entries", "_log", "_state")

    def __init__(self, log: Log, entries: list[tuple[int, bytes]], state: bytes | None) -> None:
        self._log = log
        self._entries = entries
        self._state = state

    def __call__(self) -> None:
        self._log.append(self._entries, self._state or self._log.hard_state, sync=True)

    @property
    def begins_quickly(self) -> bool:
        """Whether `begin` is one small write. Read this only while no other job uses the log."""
        size_bytes = 0
        for _, encoded in self._entries:
            size_bytes += len(encoded)
        return size_bytes <= INLINE_BYTES_MAX and not self._log.is_full

    def begin(self) -> int:
        """Write without syncing. Return the descriptor of the file to sync."""
        self._log.append(self._entries, self._state or self._log.hard_state, sync=False)
        return self._log.begin_sync()

    def sync(self) -> None:
        """Sync what `begin` has written."""
        self._log.sync()

    def end(self, took_s: float, error: OSError | None) -> None:
        """Record the result of the asynchronous sync. Raises `LogFailed` if the sync failed."""
        self._log.end_sync(took_s, error)


def snapshot_record(snapshot: Snapshot) -> SnapshotRecord:
    """Return the WAL record that refers to a snapshot."""
    metadata = snapshot.metadata
    return SnapshotRecord(metadata.index, metadata.term, metadata.conf_state.SerializeToString())


class RaftStorage:
    """The write-ahead log and Raft snapshot files of one member.

    The jobs that it creates may run in another thread, so they only use data captured when they were created.

    Attributes:
        unarchived_index: the first entry that the backup still needs, or 0 if there is no backup.
    """

    def __init__(
        self, log: Log, files: SnapshotFiles, *, snapshots_max: int, first_snapshot_index: int = 0
    ) -> None:
        self.log_metrics: WalMetrics = log.metrics
        self.files_metrics: SnapshotFilesMetrics = files.metrics
        self.snapshot_index = first_snapshot_index
        self.unarchived_index = 0
        self._log = log
        self._files = files
        self._snapshots_max = snapshots_max
        self._unsaved: HardState | None = None
        """A hard state that differs from the saved one only in its commit index. The next job saves it."""

    @property
    def segment_room(self) -> tuple[int, int]:
        """The unused bytes in the current WAL segment, and the disk space the next segment will take."""
        return self._log.segment_room

    def save_job(self, ready: Ready) -> Callable[[], None] | None:
        """Return a job that makes a `Ready` durable, or None if nothing has to be saved.

        If only the commit index changed, it is saved later with the next entries. Raft can recover the commit
        index from the entries, and a separate write would double the work for a single put.
        """
        state = ready.hard_state
        if not ready.entries and not ready.must_sync and ready.snapshot is None:
            self._unsaved = state or self._unsaved
            return None
        state = state or self._unsaved
        self._unsaved = None
        entries = [(entry.index, entry.encoded) for entry in ready.entries]
        encoded = None if state is None else raft_codec.encode_hard_state(state)
        if ready.snapshot is None:
            return LogWrite(self._log, entries, encoded)
        snapshot = Snapshot.FromString(raft_codec.encode_snapshot(ready.snapshot))

        def append() -> None:
            self._log.forget_entries()
            # After a crash, the WAL reader ignores a snapshot that is beyond the saved commit index. So the
            # snapshot takes effect only with this hard state.
            self._log.append(entries, encoded, sync=True)

        return self._snapshot_job(snapshot, append)

    def entry_reader(self) -> EntryReader:
        """Return a reader for saved entries. The reader may be used on the event loop."""
        return self._log.entry_reader()

    def hold_entries(self, index: int) -> None:
        """Retain the WAL segments with entries from `index` on, up to a limit. Pass 0 to release them."""
        self._log.held_index = index

    @property
    def releasing_index(self) -> int:
        """The lowest index at which a snapshot would release a WAL segment, or 0 if there is none."""
        return self._log.releasing_index

    def trim_job(self) -> Callable[[], None] | None:
        """Return a job that removes WAL segments not needed for a restart or backup, or None."""
        log = self._log
        index = self.unarchived_index
        return (lambda: log.trim(index)) if log.can_trim(index) else None

    def snapshot_job(self, snapshot: Snapshot, on_skipped: Callable[[], None]) -> Callable[[], None]:
        """Return a job that saves a Raft snapshot and releases the WAL segments that it covers.

        The caller must have made the backend durable up to the snapshot's index. If there is no disk space
        for the file, the job calls `on_skipped` and releases nothing, so the member can restart from the
        previous snapshot.
        """
        state, self._unsaved = self._unsaved, None
        encoded = None if state is None else raft_codec.encode_hard_state(state)
        append = partial(self._log.append, [], encoded, sync=True)
        save = self._snapshot_job(snapshot, append)

        def job() -> None:
            try:
                save()
            except SnapshotFailed as failure:
                if not failure.lacks_room:
                    raise
                append()
                on_skipped()

        return job

    def _snapshot_job(self, snapshot: Snapshot, append: Callable[[], None]) -> Callable[[], None]:
        mark = snapshot_record(snapshot)
        self.snapshot_index = mark.index

        def job() -> None:
            self._files.save(snapshot)
            self._log.append_snapshot_record(mark)
            append()
            self._log.release_to(mark.index)
            self._files.purge(self._snapshots_max)

        return job

    def close(self) -> None:
        """Save the last commit index, then close the log. No job may run afterwards."""
        if self._unsaved is not None:
            with suppress(WalError):  # a failed log raises here, but must still be closed
                self._log.append([], raft_codec.encode_hard_state(self._unsaved), sync=False)
        self._log.close()


class LogWriter:
    """A `Disk` that syncs in the kernel's background or in its own thread.

    Args:
        call_soon: schedules a callback on the event loop, from any thread.
        clock: monotonic time in seconds.
        kernel: performs asynchronous syncs; None if the kernel does not support them.
        skips_syncs: the log's syncs do nothing (`--unsafe-no-fsync`), so a small append finishes at once.
    """

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], None],
        *,
        clock: Callable[[], float] = time.perf_counter,
        kernel: KernelSync | None = None,
        skips_syncs: bool = False,
    ) -> None:
        self._call_soon = call_soon
        self._clock = clock
        self._skips_syncs = skips_syncs
        self._submitted_at = clock()
        self._kernel = kernel
        # The job that the kernel is syncing, its callback, and the start time of the sync.
        self._syncing: tuple[LogWrite, Done, float] | None = None
        self._after_sync: list[tuple[Job, Done]] = []
        """Jobs that were submitted during the kernel's sync. The thread gets them only after it has ended."""
        # The jobs whose `done` has not been called. The event loop may write to the log only while this is 0.
        self._unfinished = 0
        self._jobs: queue.SimpleQueue[tuple[Job, Done] | None] = queue.SimpleQueue()
        self._failure: Exception | None = None
        """The first failure of a job. It is never cleared, and no job runs after it."""
        self._thread = threading.Thread(target=self._run, name="etcdpy-wal", daemon=True)
        self._thread.start()

    def submit(self, job: Job, done: Done) -> bool:
        now = self._clock()
        is_recent = now - self._submitted_at < RECENT_S
        self._submitted_at = now
        is_idle = self._unfinished == 0 and self._failure is None
        if is_idle and isinstance(job, LogWrite) and job.begins_quickly:
            try:
                if self._skips_syncs:
                    job()
                    return True
                if is_recent and self._kernel is not None:
                    self._write_and_sync(self._kernel, job, done)
                    return False
            except Exception as error:  # noqa: BLE001  # the thread skips the job and reports the failure
                self._failure = error
        self._enqueue(job, done)
        return False

    def close_kernel(self) -> None:
        """Finish and disable asynchronous syncs. Call this on the event loop, before `close`."""
        kernel, self._kernel = self._kernel, None
        if kernel is not None:
            kernel.close()

    def close(self) -> None:
        self._jobs.put(None)
        self._thread.join()

    def _enqueue(self, job: Job, done: Done) -> None:
        self._unfinished += 1
        if self._syncing is None:
            self._jobs.put((job, done))
        else:
            self._after_sync.append((job, done))

    def _write_and_sync(self, kernel: KernelSync, job: LogWrite, done: Done) -> None:
        """Write a job and start its sync. If the kernel refuses, the thread syncs from now on."""
        descriptor = job.begin()
        started_at = self._clock()
        if kernel.start(descriptor, self._synced):
            self._unfinished += 1
            self._syncing = (job, done, started_at)
        else:
            self.close_kernel()
            self._enqueue(job.sync, done)

    def _synced(self, error: OSError | None) -> None:
        """Complete the save whose asynchronous sync has finished, then start the jobs queued behind it."""
        assert self._syncing is not None, "no sync was started"
        assert self._unfinished == 1 + len(self._after_sync), "the thread has had a job during the sync"
        (job, done, started_at), self._syncing = self._syncing, None
        try:
            job.end(self._clock() - started_at, error)
        except Exception as failed:  # noqa: BLE001  # reported to the member, which stops
            self._failure = failed
        failure = self._failure  # read this before a later job can fail in the thread
        self._unfinished -= 1
        waiting, self._after_sync = self._after_sync, []
        for item in waiting:
            self._jobs.put(item)
        done(failure)

    def _run_job(self, job: Job) -> None:
        """Run a job in this thread. No other thread runs a job at the same time."""
        try:
            job()
        except Exception as error:  # noqa: BLE001  # reported to the member, which stops
            self._failure = error

    def _run(self) -> None:
        while (item := self._jobs.get()) is not None:
            job, done = item
            if self._failure is None:
                self._run_job(job)
            self._call_soon(partial(self._finish, done, self._failure))

    def _finish(self, done: Done, failure: Exception | None) -> None:
        """Report the result of a job that ran in the thread. Called on the event loop."""
        self._unfinished -= 1
        done(failure)
