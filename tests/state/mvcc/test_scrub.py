"""The cross-check of records, index and links, and compactions that meet damage."""

import random
from collections.abc import Callable
from itertools import chain
from pathlib import Path

import lmdb
import pytest

from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.errors import Finding
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.state.mvcc.scrub import CrossCheck, check_small_buckets
from etcdpy.storage.backend import NAMES, Backend, Bucket
from etcdpy.storage.backend.environment import ENGINE
from etcdpy.storage.backend.structure import check_structure
from tests.state.mvcc.conftest import Disk
from tests.support.groups import sized

KEYS = [b"a", b"b", b"c", b"d", b"e", b"l" * 500, b"l" * 1000]


def scrub(disk: Disk) -> set[Finding]:
    backend = disk.backend
    check = CrossCheck(backend, backend.explain, 3, adds_sums=not backend.has_all_sums)
    with backend.view() as view:
        steps = [*check_small_buckets(view, backend.explain, 3), *check.steps()]
    return {finding for findings in steps for finding in findings}


def change_file(disk: Disk, old: bytes, new: bytes) -> None:
    """Replace bytes in the file, without a transaction."""
    disk.backend.close()
    data = disk.path.read_bytes()
    assert old in data
    disk.path.write_bytes(data.replace(old, new))
    disk.open()


def change_row(disk: Disk, bucket: Bucket, key: bytes, change: Callable[[bytes], bytes]) -> None:
    disk.backend.put(bucket, key, change(disk.backend.get(bucket, key) or b""))


def flip(place: int, mask: int = 1) -> Callable[[bytes], bytes]:
    return lambda row: row[:place] + bytes([row[place] ^ mask]) + row[place + 1 :]


def act(disk: Disk, chance: random.Random) -> None:
    store, draw = disk.store, chance.random()
    if draw < 0.45:
        disk.put(chance.choice(KEYS), bytes(chance.choice([0, 5, 9000])), chance.choice([0, 0, -7]))
    elif draw < 0.6:
        disk.delete(chance.choice(KEYS), chance.choice([b"", b"", b"\x00"]))
    elif draw < 0.65 and store.revision > max(store.compact_revision, 0):
        store.compact(chance.randint(max(store.compact_revision, 0) + 1, store.revision))
    elif draw < 0.92:
        store.compactor.step(chance.randint(1, 4))
    else:
        disk.backend.flush_sync()


def import_copy(disk: Disk, path: Path) -> None:
    """Continue with the database that a snapshot would create, after a bump of the revision."""
    source, copy = disk.backend, Backend.open(path, map_bytes=1 << 28, sync=False)
    bump = (encode_revision(disk.store.revision + 5), b"")
    for key, value in source.items(Bucket.META):
        copy.put(Bucket.META, key, value)
    import_records(copy, [*source.items(Bucket.KEY), bump], {-7})
    source.abandon()
    disk.path, disk.backend, disk.store = path, copy, Store(copy)


@pytest.mark.sized
@pytest.mark.parametrize("seed", range(sized(2, 50)))
def test_no_false_alarm_while_the_store_changes(disk: Disk, tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    for number in range(8):
        for _ in range(25):
            act(disk, chance)
        backend = disk.backend
        for _ in chain(backend.check_free_pages(), backend.check_table_pages()):
            act(disk, chance)
        for findings in CrossCheck(backend, backend.explain, 2).steps():
            assert findings == []
            act(disk, chance)
        assert disk.store.compactor.findings == []
        if number % 2:
            import_copy(disk, tmp_path / f"copy{number}")
        else:
            disk.crash()
        check_structure(disk.path)
        assert scrub(disk) == set()


def test_long_key_that_a_scan_cannot_reach_is_found(disk: Disk) -> None:
    key = b"a" * 480 + b"b" * 480 + b"c"
    disk.put(key)
    change_file(disk, b"b" * 480 + b"\x00", b"b" * 479 + b"c\x00")
    assert scrub(disk) == {Finding("a scan of the index misses a long key", key)}


def test_each_changed_byte_of_an_entry_or_link_is_found(disk: Disk) -> None:
    for _ in range(6):
        disk.put(b"a", lease=9)
        disk.put(b"b")
    disk.delete(b"b")
    link_with_jump = encode_revision(12)
    for bucket, key in ((Bucket.INDEX, b"a"), (Bucket.INDEX, b"b"), (Bucket.LINKS, link_with_jump)):
        for place in range(len(disk.backend.get(bucket, key) or b"")):
            change_row(disk, bucket, key, flip(place, 4))
            assert any(not finding.is_record for finding in scrub(disk)), (bucket, key, place)
            change_row(disk, bucket, key, flip(place, 4))
    assert scrub(disk) == set()


@pytest.mark.parametrize("row", [None, b"", b"x", encode_revision(3) + bytes(16)])
def test_missing_garbage_and_circular_links_are_found(disk: Disk, row: bytes | None) -> None:
    disk.put(b"a")
    disk.put(b"a")
    if row is None:
        disk.backend.delete(Bucket.LINKS, encode_revision(3))
    else:
        disk.backend.put(Bucket.LINKS, encode_revision(3), row)
    assert b"a" in {finding.key for finding in scrub(disk)}


def test_all_damaged_records_are_named(disk: Disk) -> None:
    for number in range(20):
        disk.put(b"key%d" % number, b"precious" if number % 9 == 1 else b"other")
    disk.put(b"key1")
    change_file(disk, b"precious", b"previous")
    assert {finding[1:] for finding in scrub(disk)} == {(b"key1", True), (b"key10", True), (b"key19", True)}


def test_damaged_small_bucket_is_found(disk: Disk) -> None:
    disk.backend.put(Bucket.AUTH_USERS, b"user", b"precious")
    change_file(disk, b"precious", b"previous")
    assert scrub(disk) == {Finding("the bucket authUsers does not match its checksum")}


def test_checksums_are_completed_after_an_earlier_release_has_written(disk: Disk) -> None:
    disk.put(b"a", b"precious")
    disk.backend.close()
    with lmdb.open(str(disk.path), subdir=False, max_dbs=1, lib_version=ENGINE) as env:
        sums = env.open_db(NAMES[Bucket.SUMS])
        with env.begin(write=True) as txn:
            txn.delete(encode_revision(2), db=sums)
            txn.put(encode_revision(1), b"gone", db=sums)
    disk.open()
    assert scrub(disk) == set()
    disk.reopen()
    assert disk.backend.has_all_sums
    assert scrub(disk) == set()
    change_file(disk, b"precious", b"previous")
    assert {finding.key for finding in scrub(disk)} == {b"a"}


@pytest.mark.parametrize("is_resumed", [False, True])
@pytest.mark.parametrize("damage", [(b"precious", b"previous"), (b"\n\x06victim\x10", b"\n\x06victor\x10")])
def test_compaction_removes_a_damaged_record(
    disk: Disk, damage: tuple[bytes, bytes], is_resumed: bool
) -> None:
    disk.put(b"victim", b"precious")
    change_file(disk, *damage)
    disk.delete(b"victim")
    disk.put(b"other")
    disk.store.compact(4)
    store = disk.reopen() if is_resumed else disk.store
    while store.compactor.step(2):
        pass
    assert {finding.is_record for finding in store.compactor.findings} == {True}
    assert store.compactor.hashes.find(4) is None
    disk.backend.flush_sync()
    assert scrub(disk) == set()


def test_compaction_passes_damaged_records_that_it_only_scans(disk: Disk) -> None:
    disk.put(b"gone")
    txn = disk.store.begin()
    txn.put(b"a", b"precious")
    txn.delete_key(b"gone")
    txn.end()
    disk.compact(3)  # keeps the tombstone
    change_file(disk, b"precious", b"previous")
    disk.put(b"b")
    disk.compact(4)
    assert disk.store.compactor.finished_revision == 4
    assert disk.backend.get(Bucket.INDEX, b"gone") is None
    assert {finding.key for finding in scrub(disk)} == {b"a"}


def test_compaction_does_not_follow_a_damaged_link_to_a_live_record(disk: Disk) -> None:
    txn = disk.store.begin()
    txn.put(b"a", b"old")
    txn.put(b"b", b"live")  # its entry differs from that of `a` in one bit
    txn.end()
    change_row(disk, Bucket.INDEX, b"a", flip(16))
    disk.put(b"a", b"new")
    disk.compact(3)
    assert b"live" in (disk.store.get(b"b") or b"")
    assert disk.store.compactor.findings == [
        Finding("the link at revision 3 does not match its records", b"a")
    ]


def test_compaction_removes_the_put_that_a_damaged_link_has_lost(disk: Disk) -> None:
    """Without its tombstone, it would bring the key back in a restore."""
    disk.put(b"a")
    disk.reopen()
    change_row(disk, Bucket.INDEX, b"a", flip(14))
    disk.delete(b"a")
    disk.put(b"b")
    disk.compact(4)
    assert [record for record, _ in disk.backend.items(Bucket.KEY)] == [encode_revision(4)]
    assert not scrub(disk)


def test_a_pass_does_not_scan_a_page_on_which_lmdb_would_abort(disk: Disk) -> None:
    for number in range(400):
        disk.put(b"key%04d" % number)
    disk.reopen()
    data, size = disk.path.read_bytes(), disk.backend.database.page_bytes
    start = data.index(b"key0200" + encode_revision(202)) // size * size
    change_file(disk, data[start : start + size], bytes(size))
    assert b"key0200" in {finding.key for finding in scrub(disk)}
