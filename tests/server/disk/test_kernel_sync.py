"""Asynchronous syncs: a write is reported after the kernel has synced it, and a failure is final."""

import asyncio
import errno
import os
import sys
import threading
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto.raft_pb2 import Entry, EntryType
from etcdpy.server.disk.kernel_sync import KernelSync, open_kernel_sync
from etcdpy.server.disk.log_writer import INLINE_BYTES_MAX, LogWrite, LogWriter
from etcdpy.storage.wal import Log, RealFiles, SnapshotRecord
from etcdpy.storage.wal.errors import LogFailed
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from pathlib import Path

pytestmark = pytest.mark.land


ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="needs asynchronous I/O of Linux")


def in_loop(use: Callable[[KernelSync], Awaitable[None]]) -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        kernel = open_kernel_sync(loop.add_reader, loop.remove_reader)
        assert kernel is not None, "all Linux systems that run the tests support it"
        await use(kernel)
        kernel.close()

    asyncio.run(run())


@ON_LINUX
def test_done_is_called_after_a_file_is_synced(tmp_path: Path) -> None:
    descriptor = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)

    async def use(kernel: KernelSync) -> None:
        for number in range(3):
            ended = asyncio.get_running_loop().create_future()
            os.pwrite(descriptor, b"data", 4 * number)
            assert kernel.start(descriptor, ended.set_result)
            assert not ended.done()
            assert await ended is None

    in_loop(use)
    os.close(descriptor)


@ON_LINUX
def test_close_waits_for_the_sync_in_progress(tmp_path: Path) -> None:
    descriptor, reported = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT), []  # type: ignore[var-annotated]

    async def use(kernel: KernelSync) -> None:
        os.pwrite(descriptor, bytes(1 << 20), 0)
        assert kernel.start(descriptor, reported.append)

    in_loop(use)
    assert reported == [None]
    os.close(descriptor)


@ON_LINUX
def test_a_file_that_cannot_be_synced_is_refused_or_reported() -> None:
    reader, writer = os.pipe()

    async def use(kernel: KernelSync) -> None:
        for _ in range(2):  # A failure does not prevent the next sync.
            reported: list[OSError | None] = []
            if kernel.start(writer, reported.append):
                kernel.finish()
                assert [error and error.errno for error in reported] == [errno.EINVAL]

    in_loop(use)
    os.close(reader)
    os.close(writer)


def test_other_systems_have_no_asynchronous_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcdpy.server.disk.kernel_sync.platform.machine", lambda: "sparc")
    assert open_kernel_sync(lambda *_: None, lambda _: True) is None


def test_a_system_that_is_not_linux_has_no_asynchronous_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcdpy.server.disk.kernel_sync._syscall", None)
    assert open_kernel_sync(lambda *_: None, lambda _: True) is None


def test_32_bit_python_makes_no_call_of_a_64_bit_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctypes.sizeof", lambda _: 4)
    assert open_kernel_sync(lambda *_: None, lambda _: True) is None


class Kernel:
    """A kernel whose syncs end when the test calls `end`."""

    def __init__(self, *, is_supported: bool = True) -> None:
        self.is_supported = is_supported
        self.descriptors: list[int] = []
        self._done: Callable[[OSError | None], None] | None = None

    def start(self, descriptor: int, done: Callable[[OSError | None], None]) -> bool:
        if self.is_supported:
            self.descriptors.append(descriptor)
            self._done = done
        return self.is_supported

    def end(self, error: OSError | None = None) -> None:
        done, self._done = self._done, None
        assert done is not None
        done(error)

    def close(self) -> None:
        if self._done is not None:
            self.end()


def encoded_entry(index: int) -> bytes:
    return Entry(Term=1, Index=index, Type=EntryType.EntryNormal, Data=b"data").SerializeToString()


class Files(RealFiles):
    """Records which threads sync, and can fail all writes."""

    def __init__(self):
        super().__init__()
        self.syncing_threads = []
        self.is_full = False

    def fdatasync(self, descriptor):
        self.syncing_threads.append(threading.current_thread().name)

    def pwrite(self, descriptor, data, offset):
        if self.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().pwrite(descriptor, data, offset)


class Bench:
    """A log writer with a simulated kernel."""

    def __init__(self, directory: Path, **options: Any) -> None:
        self.files = Files()
        self.log = Log.create(directory, b"metadata", files=self.files, segment_bytes=4096)
        self.files.syncing_threads.clear()
        self.kernel = Kernel()
        self.now = 0.0
        self.later: list[Callable[[], None]] = []
        self.reported: list[Exception | None] = []
        options.setdefault("kernel", self.kernel)
        self.disk = LogWriter(self.later.append, clock=lambda: self.now, **options)

    def await_thread(self) -> None:
        eventually(lambda: self.later)
        self.later.pop(0)()

    def close(self) -> None:
        self.disk.close_kernel()
        self.disk.close()
        self.log.close()

    def write(self, entries: int) -> bool:
        first = self.log.last_index + 1
        batch = [(index, encoded_entry(index)) for index in range(first, first + entries)]
        return self.disk.submit(LogWrite(self.log, batch, None), self.reported.append)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    bench = Bench(tmp_path / "wal")
    yield bench
    bench.close()


def test_a_batch_is_reported_after_the_kernel_has_synced_it(bench: Bench) -> None:
    for count in range(3):
        assert not bench.write(1)
        assert bench.log.metrics.syncs_s.count == count
        assert (bench.reported, bench.later) == ([None] * count, [])
        bench.kernel.end()
    assert bench.reported == [None] * 3
    assert bench.files.syncing_threads == []


@pytest.mark.parametrize(("sync_s", "pause_s"), [(1, 0), (0, 1)])
def test_the_thread_writes_if_the_disk_may_have_stalled_since_the_last_write(bench, sync_s, pause_s):
    bench.write(1)
    bench.now += sync_s
    bench.kernel.end()
    bench.now += pause_s
    bench.write(1)
    assert len(bench.kernel.descriptors) == 1
    bench.await_thread()
    bench.write(1)
    assert len(bench.kernel.descriptors) == 2


def test_without_the_kernel_only_the_thread_syncs(tmp_path):
    bench = Bench(tmp_path / "wal", kernel=None)
    for _ in range(3):
        assert not bench.write(1)
        bench.await_thread()
    assert bench.files.syncing_threads == ["etcdpy-wal"] * 3
    bench.close()


def test_without_syncs_a_small_write_finishes_at_once(tmp_path):
    bench = Bench(tmp_path / "wal", kernel=None, skips_syncs=True)
    assert bench.write(1)
    assert bench.log.last_index == 1
    bench.close()
    assert (bench.reported, bench.later) == ([], [])


@pytest.mark.parametrize("skips_syncs", [False, True])
def test_a_write_that_fails_on_the_event_loop_is_final(tmp_path, skips_syncs):
    bench = Bench(tmp_path / "wal", skips_syncs=skips_syncs)
    for is_full in (True, False):
        bench.files.is_full = is_full
        assert not bench.write(1)
        bench.await_thread()
    assert [type(error) for error in bench.reported] == [LogFailed] * 2
    assert bench.kernel.descriptors == []
    bench.close()


def test_a_write_does_not_overtake_a_job_of_the_thread(bench):
    may_end = threading.Event()
    bench.disk.submit(lambda: may_end.wait(60), bench.reported.append)
    bench.write(1)
    assert bench.log.last_index == 0
    may_end.set()
    bench.await_thread()
    bench.await_thread()
    bench.write(1)
    assert len(bench.kernel.descriptors) == 1, "the kernel is used again once the thread is idle"


def test_later_jobs_wait_for_the_kernel(bench: Bench) -> None:
    bench.write(1)
    ran: list[str] = []
    assert not bench.disk.submit(lambda: ran.append("snapshot"), bench.reported.append)
    assert ran == []
    bench.kernel.end()
    bench.disk.close()
    assert ran == ["snapshot"]


def test_a_sync_that_fails_is_final(bench: Bench) -> None:
    bench.write(1)
    bench.kernel.end(OSError(errno.EIO, "the disk is gone"))
    assert isinstance(bench.reported[0], LogFailed)
    assert not bench.write(1)
    bench.disk.close()
    assert len(bench.kernel.descriptors) == 1, "a log that failed is not synced again"


@pytest.mark.patches
def test_a_sync_does_not_report_the_failure_of_a_later_job(bench: Bench) -> None:
    def fail() -> None:
        raise OSError(errno.ENOSPC, "no space for a snapshot")

    disk: Any = bench.disk
    jobs = disk._jobs
    # A thread that runs each job immediately.
    disk._jobs = SimpleNamespace(put=lambda item: disk._run_job(item[0]) if item else jobs.put(None))
    bench.write(1)
    bench.disk.submit(fail, bench.reported.append)
    bench.kernel.end()
    assert bench.reported == [None]


def test_a_kernel_that_refuses_a_file_is_not_used_again(bench: Bench) -> None:
    bench.kernel.is_supported = False
    assert not bench.write(1)
    bench.await_thread()
    assert (bench.reported, bench.files.syncing_threads) == ([None], ["etcdpy-wal"])
    bench.kernel.is_supported = True
    bench.write(1)
    assert bench.kernel.descriptors == []


@pytest.mark.parametrize("count", [1, 8])
def test_a_save_of_megabytes_runs_in_the_thread(bench, count):
    batch = [(index, bytes(INLINE_BYTES_MAX // count + 1)) for index in range(1, count + 1)]
    assert not bench.disk.submit(LogWrite(bench.log, batch, None), bench.reported.append)
    assert bench.kernel.descriptors == []
    bench.await_thread()
    assert (bench.reported, bench.log.last_index) == ([None], count)


def test_the_thread_starts_a_new_segment(bench: Bench) -> None:
    bench.write(200)
    bench.kernel.end()
    assert not bench.write(1)
    bench.await_thread()
    assert set(bench.files.syncing_threads) == {"etcdpy-wal"}
    assert len(bench.kernel.descriptors) == 1


def test_a_batch_synced_by_the_kernel_is_recovered(tmp_path: Path) -> None:
    bench = Bench(tmp_path / "wal")
    bench.write(20)
    bench.kernel.end()
    bench.disk.close()
    bench.log.close()
    log, recovered = Log.open(tmp_path / "wal", SnapshotRecord())
    assert len(recovered.entries) == 20
    log.close()
