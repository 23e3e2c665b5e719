"""Defragmentation shrinks the file without losing data, while reads, writes and views continue."""

import queue
import random
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.foundation.systems.files import EXTENDS_MAPPED_FILES, PINS_MAPPED_FILES
from etcdpy.storage.backend import Backend, BackendError, BackendFull, Bucket
from etcdpy.storage.backend.committer import write_batch
from etcdpy.storage.backend.defragment import Copy
from etcdpy.storage.backend.long_keys import CHUNK
from etcdpy.storage.backend.volume import Volume

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = pytest.mark.land

ROWS = 5000


def filled(path: Path, call_soon: Callable[[Callable[[], None]], object] | None = None) -> Backend:
    """Create a backend and delete most of its rows."""
    backend = Backend.open(path, call_soon=call_soon)
    for number in range(ROWS):
        backend.put(Bucket.LEASE, b"%08d" % number, b"x" * 500)
    backend.flush_sync()
    for number in range(ROWS):
        if number % 10:
            backend.delete(Bucket.LEASE, b"%08d" % number)
    backend.set_consistent(7, 2)
    backend.flush_sync()
    return backend


def rows(backend: Backend) -> int:
    return sum(1 for _ in backend.items(Bucket.LEASE))


def test_the_file_shrinks_and_keeps_what_is_in_use(tmp_path: Path) -> None:
    backend = filled(tmp_path / "db")
    before = backend.size_bytes
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    assert answers == [None]
    assert backend.size_bytes < before / 2
    assert EXTENDS_MAPPED_FILES or (tmp_path / "db").stat().st_size < before / 2
    assert rows(backend) == ROWS // 10
    assert backend.consistent_index == 7
    backend.put(Bucket.LEASE, b"later", b"y")
    backend.close()
    again = Backend.open(tmp_path / "db")
    assert again.get(Bucket.LEASE, b"later") == b"y"
    assert (again.consistent_index, again.consistent_term) == (7, 2)
    again.close()


def test_reads_and_writes_continue_during_a_defragmentation(tmp_path: Path) -> None:
    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = filled(tmp_path / "db", loop.put)
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    backend.put(Bucket.LEASE, b"00000000", b"changed")
    backend.put(Bucket.LEASE, b"new", b"z")
    backend.delete(Bucket.LEASE, b"00000010")
    flushed: list[BackendError | None] = []
    backend.flush(flushed.append)
    assert backend.get(Bucket.LEASE, b"new") == b"z"
    assert rows(backend) == ROWS // 10
    while not answers or not flushed:
        loop.get(timeout=60)()
    assert answers == [None]
    backend.close()
    again = Backend.open(tmp_path / "db")
    assert again.get(Bucket.LEASE, b"00000000") == b"changed"
    assert again.get(Bucket.LEASE, b"00000010") is None
    assert rows(again) == ROWS // 10
    again.close()


def test_an_open_view_keeps_the_old_file_open(tmp_path: Path) -> None:
    backend = filled(tmp_path / "db")
    view = backend.view()
    before = backend.size_bytes
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    assert answers == [None]
    assert backend.size_bytes < before / 5
    backend.put(Bucket.LEASE, b"00000000", b"changed")
    backend.flush_sync()
    assert view.get(Bucket.LEASE, b"00000000") == b"x" * 500
    view.close()
    assert backend.get(Bucket.LEASE, b"00000000") == b"changed"
    backend.close()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["db", "db-lock"]


def test_pages_that_are_nearly_empty_are_merged(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db")
    rng = random.Random(1)
    value = b"x" * (backend.database.page_bytes * 100 // 4096)  # pages have 16 KiB on Apple silicon
    for number in range(20_000):
        backend.put(Bucket.KEY, b"%08d" % number, value)
    backend.flush_sync()
    full = backend.size_bytes
    for number in rng.sample(range(20_000), 18_000):
        backend.delete(Bucket.KEY, b"%08d" % number)
    backend.flush_sync()
    assert backend.size_in_use_bytes > 0.3 * full, "hardly a page is free from end to end"
    estimate = backend.defragmented_bytes
    backend.defragment(lambda error: None)
    assert estimate == pytest.approx(backend.size_in_use_bytes, rel=0.25)
    assert backend.size_bytes < 0.13 * full
    backend.close()


def test_two_defragmentations_run_one_after_the_other(tmp_path: Path) -> None:
    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = filled(tmp_path / "db", loop.put)
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    backend.defragment(answers.append)
    while len(answers) < 2:
        loop.get(timeout=60)()
    assert answers == [None, None]
    assert rows(backend) == ROWS // 10
    backend.close()


def test_a_defragmentation_of_a_retired_backend_leaves_the_file_unchanged(tmp_path: Path) -> None:
    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = filled(tmp_path / "db", loop.put)
    before = (tmp_path / "db").stat().st_ino
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    loop.get(timeout=60)()
    backend.retire()
    while not answers:
        loop.get(timeout=60)()
    assert isinstance(answers[0], BackendError)
    assert (tmp_path / "db").stat().st_ino == before
    assert not (tmp_path / "db.tmp").exists()
    backend.close()


KEYS = [b"a", b"b", b"c" * CHUNK, b"c" * (CHUNK + 1), b"c" * (3 * CHUNK), b"d" * (2 * CHUNK + 5), b"e", b"f"]


class Race:
    """Writes, flushes and kills a backend during a defragmentation in steps of two rows."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.path = directory / "db"
        self.rng = random.Random(seed)
        self.loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self.backend = Backend.open(self.path, map_bytes=1 << 28, call_soon=self.loop.put)
        self.rows: dict[tuple[Bucket, bytes], bytes] = {}
        self.flushed: dict[tuple[Bucket, bytes], bytes] = {}
        self.asked = self.finished = 0

    def act(self) -> None:
        rng = self.rng
        for _ in range(rng.randrange(4)):
            bucket, key = rng.choice([Bucket.KEY, Bucket.INDEX, Bucket.COUNTS]), rng.choice(KEYS)
            key = key[:CHUNK] if bucket is Bucket.KEY else key  # revisions are short
            if rng.random() < 0.4:
                self.backend.delete(bucket, key)
                self.rows.pop((bucket, key), None)
            else:
                value = rng.randbytes(3)
                self.backend.put(bucket, key, value)
                self.rows[bucket, key] = value
        rng.choice([self.flush] + 5 * [self.run_reports] + [self.defragment])()

    def flush(self) -> None:
        written = dict(self.rows)
        self.backend.flush(lambda error: self.has_flushed(written, error))

    def has_flushed(self, written: dict[tuple[Bucket, bytes], bytes], error: BackendError | None) -> None:
        assert error is None
        self.flushed = written

    def run_reports(self) -> None:
        if self.backend.is_flushing or self.asked > self.finished:
            self.loop.get(timeout=60)()

    def defragment(self) -> None:
        self.asked += 1
        self.backend.defragment(self.has_finished)

    def has_finished(self, error: BackendError | None) -> None:
        assert error is None
        self.finished += 1

    def kill(self) -> None:
        """Check that the database has all reported flushes, and later batches completely or not at all."""
        self.backend.flush_sync()
        self.flushed = dict(self.rows)
        self.backend.put(Bucket.KEY, b"never flushed", b"x")
        self.backend.abandon()
        self.asked = self.finished
        self.loop = queue.SimpleQueue()
        self.backend = Backend.open(self.path, map_bytes=1 << 28, call_soon=self.loop.put)
        self.rows = dict(self.flushed)

    def check(self) -> None:
        buckets = [bucket for bucket in Bucket if bucket is not Bucket.SUMS]  # reading KEY checks SUMS
        found = {(bucket, key): value for bucket in buckets for key, value in self.backend.items(bucket)}
        assert found == self.rows


@pytest.fixture
def memory() -> Iterator[Path]:
    """A directory in memory, because hundreds of steps are synced."""
    place = "/dev/shm" if Path("/dev/shm").is_dir() else None
    with TemporaryDirectory(dir=place) as directory:
        yield Path(directory)


@pytest.mark.parametrize("seed", range(8))
def test_writes_during_a_defragmentation_are_in_the_copy(
    memory: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcdpy.storage.backend.defragment.STEP_ROWS", 2)
    race = Race(memory, seed)
    for number in range(240):
        race.act()
        race.check()
        if number % 80 == 79:
            race.kill()
            race.check()
    race.backend.abandon()
    assert race.finished > 2


@pytest.mark.parametrize("interrupted", [b"", b"half a copy"])
def test_the_file_of_an_interrupted_copy_is_removed(tmp_path: Path, interrupted: bytes) -> None:
    filled(tmp_path / "db").close()
    (tmp_path / "db.tmp").write_bytes(interrupted)
    backend = Backend.open(tmp_path / "db")
    assert not (tmp_path / "db.tmp").exists()
    assert rows(backend) == ROWS // 10
    backend.close()


def test_closing_during_a_defragmentation_loses_nothing(tmp_path: Path) -> None:
    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = filled(tmp_path / "db", loop.put)
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    loop.get(timeout=60)()
    backend.put(Bucket.LEASE, b"late", b"z")
    backend.close()
    while not loop.empty():
        loop.get()()
    assert isinstance(answers[0], BackendError)
    again = Backend.open(tmp_path / "db")
    assert again.get(Bucket.LEASE, b"late") == b"z"
    again.close()


@pytest.mark.patches
@pytest.mark.parametrize("checks_with_room", [0, 1, 2])
def test_a_defragmentation_fails_alone_when_room_is_short(
    tmp_path: Path, checks_with_room: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = filled(tmp_path / "db")
    backend.keep_free(10 << 20)
    volumes = iter([Volume(1, 1 << 30, 1 << 29)] * checks_with_room + [Volume(1, 1 << 30, 10 << 20)])
    monkeypatch.setattr("etcdpy.storage.backend.defragment.volume_of", lambda directory: next(volumes))
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    assert isinstance(answers[0], BackendFull)
    assert "a defragmentation needs about" in str(answers[0])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["db", "db-lock"]
    backend.put(Bucket.LEASE, b"later", b"y")
    backend.flush_sync()
    assert rows(backend) == ROWS // 10 + 1
    backend.close()


@pytest.mark.patches
def test_a_flush_that_finds_the_disk_full_takes_the_room_of_the_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_without_copy(*arguments) -> None:
        if (tmp_path / "db.tmp").exists():
            raise BackendFull("no space")
        write_batch(*arguments)

    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = filled(tmp_path / "db", loop.put)
    monkeypatch.setattr("etcdpy.storage.backend.backend.write_batch", write_without_copy)
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    backend.put(Bucket.LEASE, b"later", b"y")
    backend.flush_sync()
    while not answers:
        loop.get(timeout=60)()
    assert isinstance(answers[0], BackendFull)
    assert backend.failure is None
    assert backend.entries(Bucket.LEASE) == ROWS // 10 + 1
    backend.close()


@pytest.mark.patches
def test_a_running_copy_keeps_free_what_is_needed_now(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcdpy.storage.backend.defragment.volume_of", lambda _: Volume(1, 1 << 30, 1 << 29))
    monkeypatch.setattr("etcdpy.storage.backend.defragment.STEP_ROWS", 100)
    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = filled(tmp_path / "db", loop.put)
    answers: list[BackendError | None] = []
    backend.defragment(answers.append)
    backend.keep_free(1 << 29)
    while not answers:
        loop.get(timeout=60)()
    assert isinstance(answers[0], BackendFull)
    backend.close()


@pytest.mark.patches
def test_a_backend_that_is_retired_in_the_last_step_keeps_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = Backend.open(tmp_path / "db")
    before = backend.path.stat().st_ino
    monkeypatch.setattr(Copy, "_finish", lambda _: backend.retire())
    answers = []
    backend.defragment(answers.append)
    assert "closed or replaced" in str(answers[0])
    assert backend.path.stat().st_ino == before
    backend.close()


@pytest.mark.patches
@pytest.mark.skipif(PINS_MAPPED_FILES, reason="the backend switches to the copy as it replaces the file")
def test_a_flush_must_reach_a_copy_that_has_replaced_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop has not learnt of the replacement yet, so the backend still uses the old file."""
    loop: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    backend = Backend.open(tmp_path / "db", call_soon=loop.put)
    before = backend.path.stat().st_ino
    backend.defragment(lambda error: None)
    report = loop.get(timeout=60)
    while backend.path.stat().st_ino == before:
        report()
        report = loop.get(timeout=60)
    backend.put_record(b"flushed", b"x")
    backend.flush_sync()
    monkeypatch.setattr(Copy, "_write_changes", Mock(side_effect=BackendError("the disk has failed")))
    backend.put(Bucket.LEASE, b"later", b"y")
    with pytest.raises(BackendError, match="the disk has failed"):
        backend.flush_sync()
    backend.close()
    again = Backend.open(tmp_path / "db")
    assert (again.get(Bucket.KEY, b"flushed"), again.has_all_sums) == (b"x", True)
    again.close()
