"""Outlines have the keys and sizes of the records, and a damaged page gives an error."""

import os
import random
import re
from contextlib import suppress

import pytest

from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, DamagedRecord
from etcdpy.storage.backend.outlines import read_outlines

pytestmark = pytest.mark.land


@pytest.fixture
def backend(tmp_path):
    backend = Backend.open(tmp_path / "db", sync=False)
    yield backend
    backend.abandon()


def outlines(backend, last=b"", end=b"\xff", rows_max=1000):
    found = []
    while rows := read_outlines(backend.database, last, end, rows_max):
        assert len(rows) <= rows_max
        found += rows
        last = rows[-1][0]
    return found


def test_outlines_match_the_records(backend):
    assert not outlines(backend)
    rng = random.Random(1)
    rows = [(b"%017d" % number, bytes(rng.choice((0, 50, 1900, 1900, 2100)))) for number in range(2000)]
    backend.append(Bucket.KEY, [*rows, (b"large", bytes(70_000))])
    for key, _ in rng.sample(rows, 700):
        backend.delete(Bucket.KEY, key)
    backend.flush_sync()
    sizes = [(key, len(value)) for key, value in backend.items(Bucket.KEY)]
    assert outlines(backend) == sizes
    assert outlines(backend, sizes[500][0], sizes[900][0], 1) == sizes[501:900]
    assert not outlines(backend, b"large")


@pytest.mark.parametrize("change", [-1, 1])
def test_a_damaged_branch_hides_no_record(backend, change):
    keys = [b"%05d" % number for number in range(0, 3000, 10)]
    backend.append(Bucket.KEY, [(key, bytes(700)) for key in keys])
    data = backend.path.read_bytes()
    separators = [key for key in keys[10:] if data.count(key) > data.count(keys[1])]
    assert separators
    with backend.path.open("r+b", buffering=0) as file:
        for key in separators[:8]:
            for match in re.finditer(re.escape(key) + b"(?!\0{700})", data):
                file.seek(match.start())
                file.write(b"%05d" % (int(key) + 85 * change))
                with suppress(BackendCorrupt):
                    assert [key for key, _ in outlines(backend, rows_max=3)] == keys
                file.seek(match.start())
                file.write(key)


def test_a_damaged_leaf_raises_nothing_but_backend_corrupt(backend):
    backend.append(Bucket.KEY, [(b"%03d" % number, b"value") for number in range(10)])
    data, page_bytes = backend.path.read_bytes(), backend.database.page_bytes
    leaf = data.index(b"000value") // page_bytes * page_bytes
    with backend.path.open("r+b", buffering=0) as file:
        for place in [*range(leaf, leaf + 40), *range(leaf + page_bytes - 60, leaf + page_bytes)]:
            file.seek(place)
            file.write(bytes([data[place] ^ 0xFF]))
            with pytest.raises(BackendCorrupt) if place < leaf + 8 else suppress(BackendCorrupt):
                outlines(backend)
            file.seek(place)
            file.write(data[place : place + 1])


def test_a_key_that_is_out_of_order_counts_as_a_damaged_record(backend):
    """Other damage would halt the member. Some of these keys end a step."""
    keys = [b"%05d" % number for number in range(0, 4000, 10)]
    backend.append(Bucket.KEY, [(key, bytes(700)) for key in keys])
    data = backend.path.read_bytes()
    with backend.path.open("r+b", buffering=0) as file:
        for key in keys[300:340]:
            place = data.index(key + bytes(700))
            os.pwrite(file.fileno(), b"%05d" % (int(key) + 85), place)
            with pytest.raises(DamagedRecord):
                outlines(backend)
            os.pwrite(file.fileno(), key, place)
