"""Flushes of a temporary database and scans of large values work in parts of a limited size."""

import random

import pytest

from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.batch import UNSHELVED_KEYS_MAX
from etcdpy.storage.backend.committer import TRANSACTION_KEYS
from etcdpy.storage.backend.errors import BackendFull
from etcdpy.storage.backend.reader import PIECE_BYTES_MAX
from etcdpy.storage.backend.shelves import SHELF_KEYS_MAX, Shelves
from tests.support.live_objects import collector_visits

pytestmark = pytest.mark.land


@pytest.fixture
def backend(tmp_path):
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28, sync=False)
    yield backend
    backend.abandon()


def test_a_flush_in_parts_writes_what_a_whole_one_writes(backend, tmp_path):
    whole, choice = Backend.open(tmp_path / "whole", map_bytes=1 << 28, sync=False), random.Random(1)
    try:
        for index in (1, 2):
            for number in range(3 * TRANSACTION_KEYS):
                key = choice.randbytes(2).ljust(2 if number % 100 else 1000)
                for one in (backend, whole):
                    one.put(Bucket.INDEX, key, b"%d" % index) if number % 3 else one.delete(Bucket.INDEX, key)
                    one.put(Bucket.KEY, b"%d %05d" % (index, number), b"record")
                    one.delete(Bucket.KEY, b"%d %05d" % (index - 1, 2 * number))
                    one.set_consistent(index, 1)
            transactions = backend.database.env.info()["last_txnid"]
            backend.flush_in_parts()
            whole.flush_sync()
            assert backend.database.env.info()["last_txnid"] > transactions + 6
            assert (backend.pending_operations, backend.live_bytes) == (
                0,
                pytest.approx(whole.live_bytes, 0.01),
            )
            for bucket in Bucket:
                assert list(backend.items(bucket)) == list(whole.items(bucket))
    finally:
        whole.abandon()


@pytest.mark.parametrize("count", [1, UNSHELVED_KEYS_MAX + 1])
def test_the_changes_of_a_kept_bucket_wait_for_the_next_flush(backend, count):
    rows = [(b"%05d" % number, b"entry") for number in range(count)]
    backend.begin_staging()
    backend.switch_view()
    for row in rows:
        backend.put(Bucket.INDEX, *row)
    backend.put(Bucket.KEY, b"key", b"record")
    backend.switch_view()  # shelves many changes
    backend.switch_view()
    backend.end_staging()
    backend.flush_in_parts(kept=Bucket.INDEX)
    assert (backend.entries(Bucket.KEY), backend.entries(Bucket.INDEX)) == (1, 0)
    assert (backend.open_operations, backend.get(Bucket.INDEX, b"00000")) == (count, b"entry")
    assert list(backend.items(Bucket.INDEX)) == rows
    backend.flush_in_parts()
    assert (backend.open_operations, backend.entries(Bucket.INDEX)) == (0, count)


def test_nothing_is_written_after_a_part_has_failed(tmp_path):
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 20, sync=False)
    try:
        backend.put(Bucket.KEY, b"key", bytes(2 << 20))
        for flush in (backend.flush_in_parts, backend.flush_in_parts, backend.flush_sync):
            with pytest.raises(BackendFull):
                flush()
    finally:
        backend.abandon()


def test_the_pieces_of_a_scan_are_limited_in_bytes(backend):
    large = PIECE_BYTES_MAX // 4
    rows = [(b"%03d" % number, bytes(large if 100 <= number < 114 else 1)) for number in range(300)]
    backend.append(Bucket.KEY, rows)
    with backend.view() as view:
        sizes = [sum(len(value) for _, value in piece) for piece in view.pieces(Bucket.KEY, b"", None)]
        assert max(sizes) < PIECE_BYTES_MAX + large
        assert list(view.items(Bucket.KEY)) == rows
        assert list(view.items(Bucket.KEY, b"099", b"110")) == rows[99:110]
    assert backend.page(Bucket.KEY, b"", None, 200) == (rows[:104], b"103\0")


def test_a_garbage_collection_does_not_visit_shelved_changes():
    shelves = Shelves()
    shelves.add({b"%05d" % number: None for number in range(4 * SHELF_KEYS_MAX)})
    assert collector_visits(shelves, ()) < 100
