"""A fetch always ends, and never holds up its caller for good."""

import threading
from functools import partial
from queue import SimpleQueue

import pytest

from etcdpy.storage.backend import Backend, Bucket, fetching
from etcdpy.storage.backend.fetching import HITS_MAX, THREADS_MAX, Queue
from etcdpy.storage.backend.lookups import fetch_records

pytestmark = [pytest.mark.land, pytest.mark.patches]

RECORDS = partial(fetch_records, [b"record", b"missing", b""], 100)


class HangingBackend:
    """A backend, its event loop and a disk that hangs. The test decides when hung fetches are looked for."""

    def __init__(self, path):
        self.loop, self.ended, self.disk, self.running = (
            SimpleQueue(),
            [],
            threading.Semaphore(0),
            SimpleQueue(),
        )
        self.backend = Backend.open(path, call_soon=self.loop.put)
        self.backend.put(Bucket.KEY, b"record", b"value")
        self.backend.flush_sync()
        self.fetcher = self.backend._fetcher
        self.fetcher._watch = lambda: None

    def fetch(self, name, lookups=RECORDS, queue=Queue.REQUESTS):
        return self.backend.fetch(queue, lookups, partial(self.ended.append, name))

    def slow(self, view):
        """Make two lookups, each of which waits for the disk."""
        for _ in range(2):
            self.running.put(None)
            assert self.disk.acquire(timeout=60)
            assert view.get(Bucket.KEY, b"record") == b"value"
            yield

    def occupy_threads(self):
        for number in range(THREADS_MAX):
            assert self.fetch(number, self.slow)
            self.running.get(timeout=60)

    def run_until(self, name):
        while name not in self.ended:
            self.loop.get(timeout=60)()

    def check(self):
        self.fetcher._end_hung()
        while not self.loop.empty():
            self.loop.get()()


@pytest.fixture
def scene(tmp_path):
    scene = HangingBackend(tmp_path / "db")
    yield scene
    scene.disk.release(100)
    scene.backend.close()


def test_a_fetch_outlives_the_file_that_a_defragmentation_replaces(scene):
    replaced = scene.backend.database
    scene.occupy_threads()
    assert scene.fetch("queued")
    scene.backend.defragment(scene.ended.append)
    scene.run_until(None)
    assert replaced is not scene.backend.database
    scene.disk.release(2 * THREADS_MAX)
    for name in (*range(THREADS_MAX), "queued"):
        scene.run_until(name)
    assert scene.running.qsize() == THREADS_MAX, "each has read the old file"
    assert replaced.open_readers == scene.backend.open_readers == 1


def test_closing_ends_all_fetches_and_threads(scene):
    def endless(_view):
        scene.running.put(None)
        while True:
            yield

    threads = set(threading.enumerate())
    del scene.fetcher._watch
    for number in range(2 * THREADS_MAX):
        assert scene.fetch(number, endless)
    scene.running.get(timeout=60)
    scene.backend.close()
    for number in range(2 * THREADS_MAX):
        scene.run_until(number)
    assert len(scene.ended) == 2 * THREADS_MAX
    assert not scene.fetch("late")
    assert not [one for one in set(threading.enumerate()) - threads if "fetcher" in one.name]


def test_hung_threads_are_passed_over_until_one_continues(scene):
    scene.occupy_threads()
    assert scene.fetch("queued")
    scene.check()
    assert not scene.ended
    scene.check()
    assert scene.ended == [*range(THREADS_MAX), "queued"]
    assert not scene.fetch("refused")
    assert scene.fetch("other queue", queue=Queue.ENTRIES)
    scene.run_until("other queue")
    scene.disk.release(THREADS_MAX)
    scene.loop.get(timeout=60)()  # the late end of a hung fetch
    assert scene.fetch("again")
    scene.run_until("again")
    assert len(scene.ended) == THREADS_MAX + 3, "no callback is called twice"


def test_a_queue_that_moves_ends_no_fetch_in_it(scene):
    scene.occupy_threads()
    assert scene.fetch("queued")
    scene.check()
    scene.disk.release()
    scene.running.get(timeout=60)
    scene.check()
    assert len(scene.ended) == THREADS_MAX - 1
    assert "queued" not in scene.ended


def test_requests_are_not_fetched_while_their_pages_are_in_memory(scene, monkeypatch):
    reads = [0]
    monkeypatch.setattr(fetching, "disk_reads", lambda: reads[0])
    for number in range(HITS_MAX):
        assert scene.fetch(number)
        scene.loop.get(timeout=60)()
    assert not scene.fetch("cached")
    assert not scene.fetch("still cached")
    assert scene.fetch("a list", queue=Queue.SCANS)
    reads[0] += 1
    assert scene.fetch("after a page fault")
