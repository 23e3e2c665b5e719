"""A batch with more changes than one block, whose steps shelve them."""

import random

import pytest

from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.batch import BLOCK_KEYS_MAX, UNSHELVED_KEYS_MAX, Overlay
from etcdpy.storage.backend.shelves import MISSING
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
