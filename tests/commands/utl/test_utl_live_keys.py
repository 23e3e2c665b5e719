"""`snapshot status` counts keys without keeping them in memory."""

import json
import random
import tracemalloc
from contextlib import closing

import pytest

from etcdpy.operations.offline import live_keys
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.bolt import write_snapshot

pytestmark = pytest.mark.land


@pytest.mark.parametrize("keys_max", [1, 7, 1000])
def test_the_count_is_that_of_a_set(monkeypatch, keys_max):
    monkeypatch.setattr(live_keys, "KEYS_MAX", keys_max)
    rng, model = random.Random(keys_max), set()
    with closing(live_keys.LiveKeys()) as keys:
        for _ in range(2000):
            key, change = b"%d" % rng.randrange(200), rng.choice(["add", "discard"])
            getattr(keys, change)(key)
            getattr(model, change)(key)
        assert len(keys) == len(model)


@pytest.mark.explore
def test_status_needs_less_memory_than_the_keys(utl, monkeypatch):
    monkeypatch.setattr(live_keys, "KEYS_MAX", 100)
    records = [
        (encode_revision(number + 2), KeyValue(key=b"%020000d" % number).SerializeToString())
        for number in range(500)
    ]
    with (utl.directory / "file").open("wb") as file:
        write_snapshot(file, {b"key": lambda: records})
    tracemalloc.start()
    try:
        output = utl.run_ok("snapshot", "status", "file", "-w", "json")
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert json.loads(output)["totalKey"] == 500
    assert peak_bytes < 5_000_000


def test_keys_are_counted_without_a_temporary_directory(monkeypatch):
    monkeypatch.setattr(live_keys, "KEYS_MAX", 1)
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setattr("tempfile._candidate_tempdir_list", list)
    with closing(live_keys.LiveKeys()) as keys:
        for key in (b"a", b"b", b"c", b"a"):
            keys.add(key)
        assert len(keys) == 3
