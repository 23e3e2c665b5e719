"""The map that grows, and the defragmentation with closed files. Only Windows uses them."""

import queue

import pytest

from etcdpy.foundation.systems.files import posix_files
from etcdpy.storage.backend import Backend, BackendClosed, BackendFull, Bucket, address_space
from etcdpy.storage.backend.fetching import Queue

pytestmark = pytest.mark.patches

FIRST_BYTES = 1 << 20
VALUE = b"x" * 100_000
ROWS = 50


@pytest.fixture(autouse=True)
def like_windows(monkeypatch):
    monkeypatch.setattr(address_space, "FIRST_MAP_BYTES", FIRST_BYTES)
    monkeypatch.setattr("etcdpy.storage.backend.environment.EXTENDS_MAPPED_FILES", True)
    for module in ("defragment", "defragmenter"):
        monkeypatch.setattr(f"etcdpy.storage.backend.{module}.PINS_MAPPED_FILES", True)


class Member:
    """A backend with a committer, and an event loop that runs only on request."""

    def __init__(self, path, **options):
        self.loop = queue.SimpleQueue()
        self.backend = Backend.open(path, call_soon=self.loop.put, **options)
        self.answers = []

    def run_until(self, condition):
        while not condition():
            self.loop.get(timeout=60)()

    def answer(self):
        self.run_until(lambda: self.answers)
        return self.answers.pop()

    def flush(self):
        self.backend.flush(self.answers.append)
        return self.answer()

    def run_until_blocked(self):
        self.run_until(lambda: self.backend._exclusive.waiting)


@pytest.fixture
def member(tmp_path):
    member = Member(tmp_path / "db")
    yield member
    member.backend.abandon()


def records(first=0):
    return [(b"%08d" % number, VALUE) for number in range(first, first + ROWS)]


def fill(backend, first=0):
    for key, value in records(first):
        backend.put(Bucket.KEY, key, value)


def stored(backend):
    """Close the backend, and return the records of its file."""
    backend.close()
    again = Backend.open(backend.path)
    try:
        assert again.live_bytes == backend.live_bytes
        return list(again.items(Bucket.KEY))
    finally:
        again.close()


def map_bytes(backend):
    return backend.database.env.info()["map_size"]


def test_flush_enlarges_the_map_until_its_batch_fits(member):
    assert map_bytes(member.backend) == FIRST_BYTES
    fill(member.backend)
    assert member.flush() is None
    assert map_bytes(member.backend) == 8 * FIRST_BYTES
    assert stored(member.backend) == records()


@pytest.mark.parametrize("way", ["flush_sync", "flush_in_parts", "append"])
def test_tools_enlarge_the_map(tmp_path, monkeypatch, way):
    monkeypatch.setattr("etcdpy.storage.backend.committer.TRANSACTION_KEYS", 4)
    backend = Backend.open(tmp_path / "db")
    if way == "append":
        backend.append(Bucket.KEY, records())
    else:
        fill(backend)
        getattr(backend, way)()
    assert backend.live_bytes == pytest.approx(ROWS * len(VALUE), rel=0.1)
    assert stored(backend) == records()


def test_map_stops_at_its_limit(tmp_path):
    member = Member(tmp_path / "db", map_bytes=3 * FIRST_BYTES)
    fill(member.backend)
    assert isinstance(member.flush(), BackendFull)
    assert map_bytes(member.backend) == 3 * FIRST_BYTES
    member.backend.close()


def test_growth_waits_for_open_views_while_reads_and_writes_continue(member):
    backend = member.backend
    backend.put(Bucket.LEASE, b"a", b"old")
    assert member.flush() is None
    with backend.view() as view:
        fill(backend)
        backend.flush(member.answers.append)
        member.run_until_blocked()
        backend.put(Bucket.LEASE, b"a", b"new")
        assert list(backend.items(Bucket.KEY)) == records()
        assert view.get(Bucket.LEASE, b"a") == b"old"
        assert not backend.fetch(Queue.SCANS, lambda _: iter(()), lambda: None)
    assert member.answer() is None
    assert backend.get(Bucket.LEASE, b"a") == b"new"
    assert stored(backend) == records()


def test_close_finishes_a_flush_that_has_filled_the_map(member):
    fill(member.backend)
    member.backend.flush(member.answers.append)
    fill(member.backend, ROWS)
    assert stored(member.backend) == records() + records(ROWS)


@pytest.mark.parametrize("work", ["flush", "defragment"])
def test_waiting_work_gets_its_answer_when_the_backend_is_replaced(member, work):
    member.backend.view()
    fill(member.backend)
    getattr(member.backend, work)(member.answers.append)
    member.run_until_blocked()
    member.backend.abandon()
    assert isinstance(member.answer(), BackendClosed)
    assert sorted(path.name for path in member.backend.path.parent.iterdir()) == ["db", "db-lock"]


def test_complete_copy_follows_writes_until_the_last_view_is_closed(member):
    backend = member.backend
    fill(backend)
    assert member.flush() is None
    old = backend.database
    defragmented = []
    with backend.view() as view:
        backend.defragment(defragmented.append)
        member.run_until_blocked()
        backend.delete(Bucket.KEY, records()[0][0])
        assert member.flush() is None
        fill(backend, ROWS)  # this flush waits for the view too
        backend.flush(member.answers.append)
        assert list(view.items(Bucket.KEY)) == records()
        live_bytes = backend.live_bytes
    assert member.answer() is None
    member.run_until(lambda: defragmented)
    assert defragmented == [None]
    assert backend.database is not old
    assert backend.live_bytes == pytest.approx(live_bytes, abs=len(VALUE) / 2)
    assert stored(backend) == records()[1:] + records(ROWS)
    assert sorted(path.name for path in backend.path.parent.iterdir()) == ["db", "db-lock"]


def test_copy_that_a_failed_rollback_has_left_does_not_block_the_next_one(member):
    member.backend.path.with_name("db.defragmented").touch()
    member.backend.defragment(member.answers.append)
    assert member.answer() is None


def test_member_continues_with_the_old_file_if_the_rename_is_refused(member, monkeypatch):
    fill(member.backend)
    assert member.flush() is None
    rename = posix_files.rename

    def refuse_the_database(source, target):
        if source == member.backend.path:
            raise PermissionError("another program has it open")
        return rename(source, target)

    monkeypatch.setattr(posix_files, "rename", refuse_the_database)
    monkeypatch.setattr("etcdpy.storage.backend.replacement.can_rename_over_open", lambda _: False)
    member.backend.defragment(member.answers.append)
    assert "another program has it open" in str(member.answer())
    fill(member.backend, ROWS)
    assert member.flush() is None
    assert stored(member.backend) == records() + records(ROWS)
