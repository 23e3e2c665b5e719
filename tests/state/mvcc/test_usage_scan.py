"""The scan counts exactly the stored records, in bounded steps, whatever happens between them."""

import random
import shutil
from unittest.mock import Mock

import pytest

from etcdpy.proto.usage_pb2 import UsageRequest
from etcdpy.proto.wire.key_values import key_of
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.usage_scan import UsageScan
from etcdpy.state.usage.sums import UsageSums
from etcdpy.storage.backend import Backend, Bucket

pytestmark = pytest.mark.land

LONG = b"a/" + b"x" * 600


def start(prefix=b""):
    sums = UsageSums(UsageRequest(prefix=prefix, separator=b"/", depth=1, prefixes_max=9, keys_max=99))
    return UsageScan(prefix, sums), sums


def finish(scan, store):
    steps = 1
    while scan.step(store):
        steps += 1
    return steps


@pytest.mark.parametrize("seed", range(6))
def test_sums_equal_the_stored_records(disk, seed):
    rng = random.Random(seed)
    keys = [b"\x00", b"a", b"a/", b"a/1", b"a/2", LONG, LONG + b"2", b"b/\xff", b"\xff\xff"]
    for number in range(200):
        if rng.random() < 0.2:
            disk.delete(rng.choice(keys))
        else:
            disk.put(rng.choice(keys), bytes(rng.randrange(50)))
        if number == 150 and seed % 2:
            disk.compact(disk.store.revision - rng.randrange(20))
        if number == 180:
            disk.backend.flush_sync()
    disk.store.rows_max = 5
    for prefix in (b"", b"a/", LONG, b"\xff", b"none"):
        scan, sums = start(prefix)
        steps = finish(scan, disk.store)
        records = [data for _, data in disk.backend.items(Bucket.KEY) if key_of(data).startswith(prefix)]
        live = [data for key in keys if key.startswith(prefix) and (data := disk.store.get(key))]
        total = sums.finish().prefixes[0]
        assert (total.keys, total.live_bytes) == (len(live), sum(map(len, live)))
        assert (total.versions, total.live_bytes + total.history_bytes) == (
            len(records),
            sum(map(len, records)),
        )
        assert steps >= len(records) / 5


def test_large_values_make_steps_short(disk):
    for number in range(12):
        disk.put(b"%d" % (number % 2), bytes(1 << 20))
    assert finish(start()[0], disk.store) >= 3


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_scan_continues_after_a_compaction_and_in_another_store(disk, tmp_path, is_replaced):
    for number in range(80):
        disk.put(b"%d" % (number % 4))
    disk.store.rows_max = 5
    scan, sums = start()
    assert scan.step(disk.store)
    for key in (b"0", b"1"):
        disk.put(key)
    disk.compact(disk.store.revision)
    assert not disk.store.compactor.is_pending
    if is_replaced:
        disk.backend.close()
        disk.backend = Backend.open(shutil.copy(disk.path, tmp_path / "received"), map_bytes=1 << 28)
        disk.store = Store(disk.backend)
    finish(scan, disk.store)
    report = sums.finish()
    assert report.prefixes[0].keys == 4
    assert {key.key: key.versions for key in report.largest_keys} == {b"0": 5, b"1": 1, b"2": 1, b"3": 1}


@pytest.mark.patches
def test_each_step_reads_its_limit_of_records(disk):
    for _ in range(3):
        disk.put_all([b"a", b"b", b"c", b"d", b"e"])
    disk.put_all([b"f", b"g", b"h", b"i"])
    for rows_max, steps in [(2, 10), (4, 5), (7, 3)]:
        disk.store.rows_max = rows_max
        sums = Mock()
        scan = UsageScan(b"", sums)
        assert (finish(scan, disk.store), scan.step(disk.store)) == (steps, False)
        assert [one.args[3:] for one in sums.add.mock_calls] == [(3, 3)] * 5 + [(1, 1)] * 4
