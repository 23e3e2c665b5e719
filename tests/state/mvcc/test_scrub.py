"""The cross-check of records, index and links, and compactions that meet damage."""

import random
import re
from itertools import chain
from typing import TYPE_CHECKING

import lmdb
import pytest

from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.errors import Finding
from etcdpy.state.mvcc.key_index import DEPTH_BYTES, LEASED_BYTES
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import encode_revision, main_of
from etcdpy.state.mvcc.scrub import CrossCheck, check_small_buckets
from etcdpy.storage.backend import NAMES, Backend, BackendCorrupt, Bucket, Reader
from etcdpy.storage.backend.environment import ENGINE
from etcdpy.storage.backend.structure import check_structure
from tests.state.mvcc.damaging import change_file, flip, flipped
from tests.support.tiers import sized

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land

KEYS = [b"a", b"b", b"c", b"d", b"e", b"l" * 500, b"l" * 1000]


def scrub(disk: Disk) -> set[Finding]:
    backend = disk.backend
    check = CrossCheck(backend, backend.explain, 3, adds_sums=not backend.has_all_sums)
    with backend.view() as view:
        steps = [*check_small_buckets(view, backend.explain, 3), *check.steps()]
    return {finding for findings in steps for finding in findings}


def change_row(disk: Disk, bucket: Bucket, key: bytes, change: Callable[[bytes], bytes]) -> None:
    disk.backend.put(bucket, key, change(disk.backend.get(bucket, key) or b""))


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


@pytest.mark.release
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
    assert Finding("a mark of long keys is damaged", key) in scrub(disk)


def test_each_changed_byte_of_an_entry_or_link_is_found(disk: Disk) -> None:
    for _ in range(6):
        disk.put(b"a", lease=9)
        disk.put(b"b")
    disk.delete(b"b")
    link_with_jump = encode_revision(12)
    for bucket, key in ((Bucket.INDEX, b"a"), (Bucket.INDEX, b"b"), (Bucket.LINKS, link_with_jump)):
        # A checksum may be stale, and the depth beside it only speeds up lookups.
        trailer = range(LEASED_BYTES, LEASED_BYTES + DEPTH_BYTES)
        for place in set(range(len(disk.backend.get(bucket, key) or b""))).difference(trailer):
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


@pytest.mark.parametrize("defragments", [False, True])
def test_checksums_are_completed_after_an_earlier_release_has_written(disk: Disk, defragments: bool) -> None:
    disk.put(b"a", b"precious")
    disk.backend.close()
    with lmdb.open(str(disk.path), subdir=False, max_dbs=1, lib_version=ENGINE) as env:
        sums = env.open_db(NAMES[Bucket.SUMS])
        with env.begin(write=True) as txn:
            txn.delete(encode_revision(2), db=sums)
            txn.put(encode_revision(1), b"gone", db=sums)
    disk.open()
    if defragments:
        disk.backend.defragment(lambda error: None)
    else:
        assert scrub(disk) == set()
    disk.reopen()
    assert disk.backend.has_all_sums
    assert scrub(disk) == set()
    change_file(disk, b"precious", b"previous")
    assert {finding.key for finding in scrub(disk)} == {b"a"}


@pytest.mark.parametrize("has_lost_a_row", [False, True])
def test_the_filter_never_rules_out_a_stored_key(disk: Disk, has_lost_a_row: bool) -> None:
    backend, known = disk.backend, disk.store.known_keys
    disk.put_all(KEYS)
    if has_lost_a_row:
        backend.delete(Bucket.INDEX, b"c")
    assert not any(map(known.lacks, KEYS))
    for _ in CrossCheck(backend, backend.explain, 3, known_keys=known).steps():
        assert not any(map(known.lacks, KEYS))
    assert known.is_complete != has_lost_a_row


def test_a_damaged_record_gives_no_earlier_compaction_a_wrong_hash(disk: Disk) -> None:
    disk.put(b"a", b"precious")
    disk.compact(2)
    disk.put(b"a")
    disk.backend.flush_sync()
    with flipped(disk, disk.path.read_bytes().index(b"precious"), 1):
        disk.compact(3)
    assert disk.store.compactor.findings
    assert disk.store.compactor.hashes.find(2) is None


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
    disk.put(b"a", b"new")
    change_row(disk, Bucket.LINKS, encode_revision(3), flip(16))
    disk.compact(3)
    assert b"live" in (disk.store.get(b"b") or b"")
    assert disk.store.compactor.findings == [
        Finding("the link at revision 3 does not match its records", b"a")
    ]


def test_compaction_removes_the_put_that_a_damaged_link_has_lost(disk: Disk) -> None:
    """Without its tombstone, it would bring the key back in a restore."""
    disk.put(b"a")
    disk.reopen()
    disk.delete(b"a")
    change_row(disk, Bucket.LINKS, encode_revision(3), flip(14))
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


def main_revisions(disk: Disk) -> list[int]:
    disk.backend.flush_sync()
    return [main_of(record) for record, _ in disk.backend.items(Bucket.SUMS)]


@pytest.mark.parametrize("damage", [lambda row: row[:5], flip(7, 1), flip(7, 6), flip(7, 7), flip(32, 2)])
@pytest.mark.usefixtures("slow_disk")
def test_a_damaged_link_costs_no_live_record_and_leaves_no_old_one(
    disk: Disk, damage: Callable[[bytes], bytes]
) -> None:
    for key in (b"a", b"b", b"a", b"c", b"a"):
        disk.put(key)
    change_row(disk, Bucket.LINKS, encode_revision(4), damage)
    disk.reopen()
    disk.compact(5)
    assert disk.store.compactor.findings == [
        Finding("the link at revision 4 does not match its records", b"a")
    ]
    assert main_revisions(disk) == [3, 4, 5, 6]


def test_a_link_to_a_later_record_of_its_key_is_not_followed(disk: Disk) -> None:
    for _ in range(2):
        disk.put(b"a")
    disk.backend.put(Bucket.LINKS, encode_revision(3), disk.backend.get(Bucket.INDEX, b"a"))
    disk.reopen()
    disk.compact(3)
    assert main_revisions(disk) == [3]


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("damage", [None, flip(7, 2), flip(32, 2), flip(7, 8)])
def test_a_record_that_names_another_key_does_not_remove_that_key(
    disk: Disk, is_deleted: bool, damage: Callable[[bytes], bytes] | None
) -> None:
    disk.put(b"victor")
    disk.put(b"victim")
    disk.delete(b"victim") if is_deleted else disk.put(b"victim")
    if damage:
        change_row(disk, Bucket.LINKS, encode_revision(4), damage)
    record = encode_revision(4) + b"t" * is_deleted
    damage_record(disk, record, b"victim", b"victor")
    disk.compact(4)
    assert main_revisions(disk) == ([2, 3, 4] if damage else [2, 4])
    assert disk.store.compactor.findings[0].is_record or damage


def damage_record(disk: Disk, record: bytes, old: bytes, new: bytes) -> None:
    """Change one record in the file, where it follows its key, perhaps after a byte of padding."""
    data = disk.backend.get(Bucket.KEY, record)
    disk.reopen()
    found = re.search(re.escape(record) + b".?" + re.escape(data), disk.path.read_bytes(), re.DOTALL)[0]
    change_file(disk, found, found.replace(old, new))


def test_a_damaged_tombstone_of_the_previous_compaction_is_removed(disk: Disk) -> None:
    disk.put_all([b"a", b"victim", b"z"])
    disk.delete(b"a", b"\0")
    disk.compact(3)
    damage_record(disk, encode_revision(3, 1) + b"t", b"victim", b"victor")
    disk.put(b"b")
    disk.compact(4)
    assert main_revisions(disk) == [4]
    assert disk.store.compactor.findings == [Finding("the record at revision 3 is damaged", None, True)]


def test_a_compaction_with_a_damaged_survivor_has_no_hash(disk: Disk) -> None:
    disk.put(b"a", b"precious")
    change_file(disk, b"precious", b"previous")
    disk.compact(2)
    assert disk.store.compactor.findings == [Finding("the record at revision 2 is damaged", None, True)]
    assert disk.store.compactor.hashes.find(2) is None


@pytest.mark.parametrize("name", [b"victor", b"nobody"])
def test_a_damaged_key_is_not_blamed_on_the_key_that_it_now_names(disk: Disk, name: bytes) -> None:
    disk.put(b"victor")
    disk.put(b"victim")
    damage_record(disk, encode_revision(3), b"victim", name)
    assert {finding.key for finding in scrub(disk)} == {None, b"victim"}


def test_missing_and_surplus_entries_and_links_are_found(disk: Disk) -> None:
    disk.put(b"a")
    disk.put(b"b")
    entry = disk.backend.get(Bucket.INDEX, b"a")
    disk.backend.delete(Bucket.INDEX, b"a")
    surplus = {b"c": entry, b"d": entry[:20], b"e": encode_revision(2) + b"t", b"f": flip(32, 2)(entry)}
    for key, row in surplus.items():
        disk.backend.put(Bucket.INDEX, key, row)
    disk.backend.put(Bucket.LINKS, encode_revision(2, 1), entry)
    disk.backend.put(Bucket.LINKS, encode_revision(3), entry)
    assert scrub(disk) == {
        Finding("the index does not match the record at revision 2", b"a"),
        Finding("the link at revision 2 does not match its records"),
        Finding("the link at revision 3 does not match its records", b"b"),
        *(Finding("an index entry does not match its record", key) for key in surplus),
    }


@pytest.mark.patches
@pytest.mark.parametrize("bucket", [Bucket.KEY, Bucket.INDEX, Bucket.LINKS])
def test_a_pass_skips_ever_more_after_unreadable_pages(disk: Disk, bucket: Bucket) -> None:
    for _ in range(12):
        disk.put(b"a")
    disk.backend.flush_sync()
    page, starts = disk.backend.page, []

    def fail_some(scanned: int, start: bytes, *arguments):
        if scanned == bucket and main_of(start) != 7:
            starts.append(main_of(start))
            raise BackendCorrupt("bad page")
        return page(scanned, start, *arguments)

    disk.backend.page, disk.backend.complete_sums = fail_some, pytest.fail
    steps = CrossCheck(disk.backend, disk.backend.explain, 3, adds_sums=True).steps()
    assert set(chain.from_iterable(steps)) == {Finding("bad page")}
    # The checksums lead past a bad page of records.
    assert (
        starts
        == {Bucket.KEY: [0, 4, 6, 8, 11], Bucket.INDEX: [0], Bucket.LINKS: [0, 1, 3, 9, 10, 12]}[bucket]
    )


@pytest.mark.patches
@pytest.mark.parametrize("keys", [[b"b", b"a"], [b"a", b"a"], [b""]])
def test_a_pass_ends_at_rows_that_are_out_of_order(disk: Disk, keys: list[bytes]) -> None:
    disk.put_all([b"a", b"b"])
    page, rows = disk.backend.page, [(key, disk.backend.get(Bucket.INDEX, key or b"a")) for key in keys]
    disk.backend.page = lambda bucket, *more: (rows, b"") if bucket == Bucket.INDEX else page(bucket, *more)
    assert scrub(disk) == {Finding(f"the bucket {NAMES[Bucket.INDEX].decode()} is out of order")}


@pytest.mark.patches
@pytest.mark.parametrize("bucket", [Bucket.INDEX, Bucket.LINKS, Bucket.AUTH_USERS])
def test_a_row_that_a_scan_finds_and_a_lookup_misses_is_reported(
    disk: Disk, monkeypatch, bucket: Bucket
) -> None:
    disk.put(b"a")
    disk.put(b"a")
    disk.backend.put(Bucket.AUTH_USERS, b"user", b"")
    disk.backend.flush_sync()
    owner = Reader if bucket == Bucket.AUTH_USERS else Backend
    get = owner.get
    monkeypatch.setattr(owner, "get", lambda self, one, key: None if one == bucket else get(self, one, key))
    words = {Bucket.INDEX: "an index entry", Bucket.LINKS: "the link", Bucket.AUTH_USERS: "out of order"}
    assert any(words[bucket] in finding.reason for finding in scrub(disk))


def test_wrong_numbers_are_found_from_both_sides(disk: Disk) -> None:
    disk.put(b"a")
    change_row(disk, Bucket.INDEX, b"a", flip(32, 2))
    assert len(scrub(disk)) == 2


def test_only_a_compacted_tombstone_may_lack_its_record(disk: Disk) -> None:
    disk.put(b"a")
    disk.put(b"a")
    disk.compact(3)
    disk.backend.put(Bucket.INDEX, b"deleted", encode_revision(3, 1) + b"t")
    disk.backend.put(Bucket.INDEX, b"live", encode_revision(2) + bytes(16))
    assert {finding.key for finding in scrub(disk)} == {b"live"}


def test_a_pass_ends_before_the_highest_possible_revision(disk: Disk) -> None:
    disk.backend.put(Bucket.KEY, encode_revision(2**64 - 1), b"?")
    assert [finding.key for finding in scrub(disk)] == [None]
