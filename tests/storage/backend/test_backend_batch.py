"""A batch with more changes than one block, whose steps shelve them."""

import random
from queue import SimpleQueue
from unittest.mock import patch

import pytest

from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.batch import BLOCK_KEYS_MAX, UNSHELVED_KEYS_MAX, Overlay
from etcdpy.storage.backend.errors import VolumeFull
from etcdpy.storage.backend.shelves import MISSING, Shelves
from tests.support.waiting import eventually


@pytest.mark.parametrize("shelves", [False, True])
def test_changes_in_many_blocks_are_found_in_order(shelves):
    choice, overlay, model = random.Random(1), Overlay(), {}

    def key():
        return choice.randbytes(2)  # many are changed twice

    for step, count in enumerate((1, 3 * BLOCK_KEYS_MAX, 5, 300, BLOCK_KEYS_MAX, 1, 4 * BLOCK_KEYS_MAX, 9)):
        changes = {key(): choice.choice((None, b"%d" % step)) for _ in range(count)}
        overlay.values.update(changes)
        model.update(changes)
        if shelves:
            overlay.shelve()
            assert len(overlay.values) <= UNSHELVED_KEYS_MAX
        ordered = sorted(model)
        assert overlay.keys() == ordered
        assert {one: overlay.get(one) for one in ordered} == model
        assert {one: value for part in overlay.parts() for one, value in part.items()} == model
        assert overlay.get(b"other") is MISSING
        for limit in (0, 1, 10, BLOCK_KEYS_MAX + 1):
            for start, end in (sorted((key(), key())), sorted(choice.choices(ordered, k=2))):
                inside = [one for one in ordered if start <= one < end]
                assert overlay.keys(start, end, limit) == inside[: limit or None]
                assert overlay.keys(end, start, limit) == []
    overlay.discard()
    assert overlay.keys() == []


@pytest.mark.parametrize("defragments", [False, True])
def test_shelved_changes_are_read_and_flushed(tmp_path, defragments):
    reports, model = [], {}
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28, sync=False, call_soon=reports.append)

    def write(numbers, value):
        for key in (b"%05d" % number for number in numbers):
            model[key] = value
            backend.delete(Bucket.INDEX, key) if value is None else backend.put(Bucket.INDEX, key, value)

    def check():
        assert list(backend.items(Bucket.INDEX)) == sorted(row for row in model.items() if row[1])
        assert backend.get_many(Bucket.INDEX, list(model)) == list(model.values())

    write(range(0, 20_000, 2), b"stored")
    backend.flush_sync()
    if defragments:
        backend.defragment(lambda error: None)
    backend.begin_staging()
    backend.switch_view()
    for numbers, value in ((range(0, 20_000, 3), b"first"), (range(0, 20_000, 4), None)):
        write(numbers, value)
        backend.switch_view()
        assert backend.get(Bucket.INDEX, b"00000") == b"stored"
        backend.switch_view()
    backend.end_staging()
    check()
    write(range(0, 100, 5), b"later")
    backend.flush()
    write(range(0, 100, 7), b"last")
    check()
    backend.flush_sync()
    while backend.is_defragmenting:
        eventually(lambda: reports)
        reports.pop(0)()
    check()
    backend.close()


def assert_has_rows(backend, bucket, model):
    """Compare each kind of read with a dict, in which the deleted keys have None."""
    keys, values = list(model), list(model.values())
    rows = sorted(row for row in model.items() if row[1] is not None)
    assert [backend.get(bucket, key) for key in keys] == backend.get_many(bucket, keys) == values
    if bucket is Bucket.KEY:
        assert list(map(backend.unchecked_record, keys)) == values
    else:
        assert [backend.find(bucket, key, lambda *_: None) for key in keys] == values
    assert list(backend.items(bucket)) == rows
    for read, expected in ((backend.page, rows), (backend.value_page, [value for _, value in rows])):
        found, position = [], b""
        while position is not None:
            page, position = read(bucket, position, None, 3)
            found += page
        assert found == expected
    for end in keys[::5]:
        assert backend.floor(bucket, b"", end) == max((row for row in rows if row[0] < end), default=None)


@pytest.mark.patches
@pytest.mark.parametrize("bucket", [Bucket.KEY, Bucket.INDEX])
def test_every_read_finds_the_changes_in_every_layer(tmp_path, monkeypatch, bucket):
    for name in ("batch.UNSHELVED_KEYS_MAX", "batch.BLOCK_KEYS_MAX", "shelves.SHELF_KEYS_MAX"):
        monkeypatch.setattr(f"etcdpy.storage.backend.{name}", 4)
    rng, loop = random.Random(1), SimpleQueue()
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28, sync=False, call_soon=loop.put)
    backend.waits_for_room = True
    model = dict.fromkeys(b"%02d" % number for number in range(20))

    def write():
        for key in rng.sample(list(model), rng.choice((0, 2, 9))):
            model[key] = value = rng.choice((None, rng.randbytes(2), rng.randbytes(2)))
            backend.delete(bucket, key) if value is None else backend.put(bucket, key, value)
        assert_has_rows(backend, bucket, model)

    def write_in_steps():
        public = dict(model)
        backend.begin_staging()
        for _ in range(rng.randrange(4)):
            write()
            backend.switch_view()
            assert_has_rows(backend, bucket, public)
            backend.switch_view()
        backend.end_staging()
        assert_has_rows(backend, bucket, model)

    for _ in range(20):
        write_in_steps()
        with patch("etcdpy.storage.backend.backend.write_batch", side_effect=VolumeFull):
            backend.flush()
            write()
            loop.get(timeout=60)()
        backend.flush_before_staging(lambda error: None)  # adds the open batch to the frozen one
        assert_has_rows(backend, bucket, model)
        backend.retry_flush()
        loop.get(timeout=60)()
    backend.close()


def test_a_scan_finds_the_keys_that_were_shelved_since_the_last_one():
    shelves = Shelves()
    for key, expected in ((b"b", [b"b"]), (b"a", [b"a", b"b"])):
        shelves.add({key: b""})
        assert shelves.keys(b"", None, 0) == expected


def test_shelved_changes_make_a_flush_due(tmp_path):
    count = UNSHELVED_KEYS_MAX + 1
    backend = Backend.open(tmp_path / "db", batch_interval_s=5, batch_operations_max=count)
    backend.begin_staging()
    for number in range(count):
        backend.put(Bucket.INDEX, b"%d" % number, b"")
    backend.switch_view()
    backend.switch_view()
    backend.end_staging()
    assert (backend.open_operations, backend.should_flush(1)) == (count, True)
    backend.abandon()
