"""A large file is freed in pieces and off the event loop, but never while somebody can still read it."""

import errno
import mmap
import os
import queue
import sys
import threading
from contextlib import suppress
from itertools import pairwise

import lmdb
import pytest

from etcdpy.storage.backend import Backend, Bucket, deletion
from etcdpy.storage.backend import backend as backend_module
from etcdpy.storage.backend.defragment import Copy
from etcdpy.storage.backend.deletion import LARGE_BYTES, PIECE_BYTES, freed_in_background
from etcdpy.storage.backend.environment import open_environment
from etcdpy.storage.backend.errors import VolumeFull

pytestmark = [
    pytest.mark.land,
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's file leases"),
]


@pytest.fixture
def truncations(monkeypatch):
    """The size and the thread of each truncation."""
    calls, truncate = [], os.ftruncate

    def record(descriptor, size):
        calls.append((size, threading.current_thread()))
        truncate(descriptor, size)

    monkeypatch.setattr(os, "ftruncate", record)
    return calls


@pytest.fixture
def backend(tmp_path):
    backend = Backend.open(tmp_path / "db")
    backend.put(Bucket.LEASE, b"key", b"value")
    backend.flush_sync()
    os.truncate(backend.path, LARGE_BYTES + 1)
    yield backend
    backend.close()


def wait_for_deletions():
    for thread in threading.enumerate():
        if thread.name == "file-deletion":
            thread.join()


def assert_freed_in_pieces(truncations):
    sizes = [LARGE_BYTES + 1] + [size for size, _ in truncations]
    assert sizes[-1] == 0
    assert all(0 <= before - after <= PIECE_BYTES for before, after in pairwise(sizes))


def defragment(backend):
    answers = []
    backend.defragment(answers.append)
    assert answers == [None]
    assert backend.get(Bucket.LEASE, b"key") == b"value"


def test_a_defragmentation_frees_the_old_file_in_pieces(backend, truncations):
    defragment(backend)
    assert_freed_in_pieces(truncations)


def test_the_last_view_leaves_the_old_file_to_a_thread(backend, truncations):
    with backend.view() as view:
        defragment(backend)
        assert view.get(Bucket.LEASE, b"key") == b"value"
        assert not truncations
    wait_for_deletions()
    assert_freed_in_pieces(truncations)
    assert threading.current_thread() not in {thread for _, thread in truncations}


def test_a_transaction_may_be_freed_while_another_thread_closes_its_file(tmp_path):
    """This happens after the last view of a replaced file. With py-lmdb 1 it crashed the process."""
    for _ in range(300):
        env = open_environment(tmp_path / "db", 1 << 20, sync=False)
        txn, closing = env.begin(), threading.Thread(target=env.close)
        txn.abort()
        closing.start()
        del txn
        closing.join()
        with pytest.raises(lmdb.Error, match="closed"):
            env.begin()


@pytest.mark.patches
def test_flushes_continue_while_the_old_file_is_freed_but_the_next_copy_waits(backend, monkeypatch):
    callbacks, answers, began, may_end = queue.SimpleQueue(), [], threading.Event(), threading.Event()

    def run_until(condition):
        while not condition():
            callbacks.get(timeout=30)()

    backend.close()
    monkeypatch.setattr(deletion, "shrink_to_nothing", lambda _: (began.set(), may_end.wait()))
    threaded = Backend.open(backend.path, call_soon=callbacks.put)
    try:
        old = threaded.database
        threaded.defragment(lambda error: answers.append(("first", error)))
        run_until(lambda: threaded.database is not old)
        assert began.wait(30)
        threaded.defragment(lambda error: answers.append(("second", error)))
        threaded.put(Bucket.LEASE, b"new", b"value")
        threaded.flush(lambda error: answers.append(("flush", error)))
        run_until(lambda: answers)
        assert (threaded.is_defragmenting, threaded.metrics.defragmenting) == (True, 0)
        may_end.set()
        run_until(lambda: not threaded.is_defragmenting)
        assert answers == [("flush", None), ("first", None), ("second", None)]
    finally:
        may_end.set()
        threaded.close()


@pytest.mark.patches
def test_a_flush_on_a_full_disk_waits_for_the_old_file(backend, monkeypatch):
    callbacks, answers, is_full, is_freed = queue.SimpleQueue(), [], threading.Event(), threading.Event()
    write = backend_module.write_batch

    def write_if_freed(*arguments):
        if not is_freed.is_set():
            is_full.set()
            raise VolumeFull("no space")
        write(*arguments)

    backend.close()
    monkeypatch.setattr(deletion, "shrink_to_nothing", lambda _: (is_full.wait(30), is_freed.set()))
    threaded = Backend.open(backend.path, call_soon=callbacks.put)
    old = threaded.database
    threaded.defragment(answers.append)
    while threaded.database is old:
        callbacks.get(timeout=30)()
    monkeypatch.setattr(backend_module, "write_batch", write_if_freed)
    threaded.put(Bucket.LEASE, b"new", b"value")
    threaded.flush(answers.append)
    while len(answers) < 2:
        callbacks.get(timeout=30)()
    threaded.close()
    assert answers == [None, None]


def refuse(_thread):
    raise RuntimeError("can't start new thread")


def test_the_last_view_frees_the_old_file_if_no_thread_can(backend, truncations, monkeypatch):
    monkeypatch.setattr(threading.Thread, "start", refuse)
    with backend.view():
        defragment(backend)
    assert_freed_in_pieces(truncations)


def test_a_deleted_file_is_freed_at_once_if_no_thread_can(backend, truncations, monkeypatch):
    backend.close()
    monkeypatch.setattr(threading.Thread, "start", refuse)
    with freed_in_background(backend.path):
        backend.path.unlink()
    assert_freed_in_pieces(truncations)


def test_a_process_without_further_threads_frees_the_old_file_too(backend, truncations, monkeypatch):
    callbacks, answers = queue.SimpleQueue(), []
    backend.close()
    threaded = Backend.open(backend.path, call_soon=callbacks.put)
    monkeypatch.setattr(threading.Thread, "start", refuse)
    threaded.defragment(answers.append)
    while not answers:
        callbacks.get(timeout=30)()
    threaded.close()
    assert answers == [None]
    assert_freed_in_pieces(truncations)


def test_an_unfinished_copy_is_freed_in_pieces(backend, tmp_path, truncations):
    copy = Copy(backend.database, backend.path, tmp_path / "copy", 1 << 30, 0, 0)
    copy.step()
    os.truncate(tmp_path / "copy", LARGE_BYTES + 1)
    copy.close()
    assert_freed_in_pieces(truncations)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["db", "db-lock"]


def report_no_links(monkeypatch):
    fstat = os.fstat
    monkeypatch.setattr(os, "fstat", lambda one: os.stat_result((*fstat(one)[:3], 0, *fstat(one)[4:])))


def test_closing_a_database_never_truncates_it(backend, monkeypatch):
    report_no_links(monkeypatch)
    backend.close()
    assert backend.path.stat().st_size == LARGE_BYTES + 1


def test_a_link_count_that_is_always_zero_proves_nothing(backend, tmp_path, monkeypatch):
    backend.close()
    report_no_links(monkeypatch)
    (tmp_path / "kept").hardlink_to(backend.path)
    again = Backend.open(backend.path)
    defragment(again)
    again.close()
    assert (tmp_path / "kept").stat().st_size == LARGE_BYTES + 1


def test_the_old_file_stays_whole_if_its_replacement_is_not_durable(backend, truncations, monkeypatch):
    def fail_after_the_rename(_descriptor):
        if backend.path.stat().st_size < LARGE_BYTES:
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "fsync", fail_after_the_rename)
    answers = []
    backend.defragment(answers.append)
    assert "cannot replace" in str(answers[0])
    assert backend.failure is answers[0], "later writes would go to a file without a name"
    backend.close()
    assert not truncations


@pytest.mark.parametrize("keeper", ["link", "descriptor", "map"])
def test_an_old_file_that_somebody_keeps_stays_whole(backend, tmp_path, keeper):
    before = backend.path.read_bytes()
    if keeper == "link":
        (tmp_path / "kept").hardlink_to(backend.path)
        defragment(backend)
        assert (tmp_path / "kept").read_bytes() == before
        return
    with backend.path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        (file if keeper == "map" else data).close()
        defragment(backend)
        assert (data.size() if keeper == "map" else len(file.read())) == len(before)


@pytest.mark.parametrize("outcome", ["deleted", "kept", "failed"])
def test_only_a_deleted_file_is_freed_in_the_background(tmp_path, truncations, outcome):
    path = tmp_path / "file"
    path.touch()
    os.truncate(path, LARGE_BYTES + 1)
    with suppress(InterruptedError), freed_in_background(path):
        if outcome != "kept":
            path.unlink()
        if outcome == "failed":
            raise InterruptedError
    wait_for_deletions()
    if outcome == "deleted":
        assert_freed_in_pieces(truncations)
    else:
        assert not truncations
