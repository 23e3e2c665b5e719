"""Whatever is wrong with a row of the index, the store raises only errors that start a repair.

Any other error ends the member. If a committed entry raised it, each restart would end the same way.
"""

import random
import shutil

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.usage_pb2 import UsageRequest
from etcdpy.state.mvcc import CorruptStore
from etcdpy.state.mvcc.records import REVISION_BYTES, encode_revision
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.state.mvcc.usage_scan import UsageScan
from etcdpy.state.usage.sums import UsageSums
from etcdpy.storage.backend import BackendCorrupt, Bucket
from etcdpy.storage.backend.long_keys import CHUNK
from tests.state.mvcc.damaging import change_file, flip
from tests.support.tiers import sized

pytestmark = pytest.mark.land

KEYS = [b"deleted", b"leased", b"recreated", b"updated"]
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def write_history(disk):
    disk.put(b"leased", lease=7)
    for _ in range(3):
        disk.put_all([b"deleted", b"recreated", b"updated"])
        disk.delete(b"recreated")
        disk.delete(b"deleted")
        disk.put(b"updated")
    disk.put(b"recreated", lease=7)


def damaged_forms(row):
    """Yield the row with each bit flipped, and with each length that a flipped bit gives it."""
    for bit in range(8):
        for place in range(len(row)):
            yield flip(place, 1 << bit)(row)
        yield (row + b"\xff" * 255)[: len(row) ^ 1 << bit]


def read_usage(store):
    scan = UsageScan(b"", UsageSums(UsageRequest()))
    for _ in range(100):
        if not scan.step(store):
            return
    pytest.fail("the scan does not end")


def reads(store):
    yield lambda: read_usage(store)
    yield lambda: list(CrossCheck(store.backend, store.backend.explain, 100).steps())
    yield lambda: store.short_range(b"", None)
    for revision in (0, 3, 8, 12):
        for fields in ({}, {"keys_only": True}, {"count_only": True}, {"sort_target": "VERSION"}):
            request = RangeRequest(**EVERYTHING, revision=revision, **fields)
            yield lambda request=request: store.open_range(request).read_all()
    for key in KEYS:
        yield lambda key=key: store.get(key)
        yield lambda key=key: store.begin().current(key)
        yield lambda key=key: store.versions(key, store.revision + 1, 100)
        yield lambda key=key: [store.held_previous(event) for event in store.events_between(1, 99, key)]


def update_and_compact(disk):
    for _ in range(4):
        disk.put_all(KEYS)
    disk.compact(disk.store.revision)


def delete_and_compact(disk):
    disk.delete(b"\0", b"\0")
    disk.compact(disk.store.revision)


@pytest.mark.release
@pytest.mark.parametrize("write", [update_and_compact, delete_and_compact])
@pytest.mark.parametrize("bucket", [Bucket.INDEX, Bucket.LINKS])
def test_damaged_row_raises_only_errors_of_damage(disk, tmp_path, bucket, write):
    write_history(disk)
    disk.reopen()
    intact = shutil.copy(disk.path, tmp_path / "intact")
    cases = [(key, form) for key, row in disk.backend.items(bucket) for form in damaged_forms(row)]
    errors = 0
    for key, form in random.Random(1).sample(cases, min(len(cases), sized(200, len(cases)))):
        disk.backend.abandon()
        shutil.copy(intact, disk.path)
        disk.open()
        disk.backend.put(bucket, key, form)
        for operation in [*reads(disk.store), lambda: (write(disk), disk.backend.flush_sync())]:
            try:
                operation()
            except BackendCorrupt, CorruptStore:
                errors += 1
    assert errors


def test_key_is_created_over_a_tombstone_that_names_the_recreation_of_another_key(disk):
    disk.put_all([b"a", b"b"])
    disk.delete(b"b")
    disk.delete(b"a")
    disk.put(b"b")
    disk.backend.put(Bucket.INDEX, b"a", flip(7)(disk.backend.get(Bucket.INDEX, b"a")))
    (event,) = disk.put(b"a")
    assert event.create
    assert any(CrossCheck(disk.backend, disk.backend.explain, 100).steps())


@pytest.mark.parametrize("size", [REVISION_BYTES, None])
def test_link_to_its_own_revision_ends_a_scan_of_the_usage(disk, size):
    disk.put(b"a")
    disk.put(b"a")
    disk.backend.put(Bucket.LINKS, encode_revision(3), disk.backend.get(Bucket.INDEX, b"a")[:size])
    with pytest.raises(BackendCorrupt):
        read_usage(disk.store)


def test_renamed_mark_of_a_long_key_fails_the_flush_as_damage(disk):
    key = b"k" * (CHUNK + 100)
    disk.put(key)
    change_file(disk, b"k" * CHUNK + b"\0", b"k" * (CHUNK - 1) + b"j\0")
    disk.delete(key)
    disk.put(b"later")
    disk.compact(disk.store.revision)
    with pytest.raises(BackendCorrupt, match="a mark is missing"):
        disk.backend.flush_sync()
