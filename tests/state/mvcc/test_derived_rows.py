"""What the store derives from its records: jumps, counts of segments, and digests of removed records."""

from contextlib import closing
from typing import TYPE_CHECKING

import pytest
from google_crc32c import extend

from etcdpy.state.mvcc import CorruptStore, Store
from etcdpy.state.mvcc.compaction_hash import RUN_DIGESTS_MIN, CompactionHash, CompactionHashes
from etcdpy.state.mvcc.hash import record_digest
from etcdpy.state.mvcc.key_index import depth_of, describes, split_link
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import encode_revision, main_of
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Backend, Bucket

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land


def test_each_even_depth_jumps_to_the_depth_without_its_lowest_bit(disk: Disk) -> None:
    for depth in range(1, 26):
        disk.put(b"a\0", lease=depth % 2) if depth % 3 else disk.delete(b"a\0")
        assert depth_of(disk.backend, disk.backend.get(Bucket.INDEX, b"a\0")) == depth
    links = list(disk.backend.items(Bucket.LINKS))
    jumps = {
        main_of(revision) - 1: main_of(jump) - 1 for revision, row in links if (jump := split_link(row)[1])
    }
    assert jumps == {6: 4, 10: 8, 12: 8, 14: 12, 18: 16, 20: 16, 22: 20, 24: 16}
    with closing(Backend.open(disk.path.with_name("copy"), map_bytes=1 << 24, sync=False)) as copy:
        import_records(copy, disk.backend.items(Bucket.KEY), {1})
        assert list(copy.items(Bucket.LINKS)) == links


def test_an_entry_describes_only_its_own_whole_record(disk: Disk) -> None:
    (event,) = disk.put(b"a")
    entry, record = disk.backend.get(Bucket.INDEX, b"a"), encode_revision(2)
    assert describes(entry, record, event.kv)
    assert not describes(entry + b"x", record, event.kv)
    assert not describes(entry, encode_revision(3), event.kv)
    assert not describes(entry, record, event.kv[:4])


def stored_counts(disk: Disk) -> dict[bytes, int]:
    return {row[1:]: int.from_bytes(count) for row, count in disk.backend.items(Bucket.COUNTS)}


def test_segments_are_split_in_steps_merged_and_rebuilt(disk: Disk) -> None:
    assert stored_counts(disk) == {}
    disk.store = Store(disk.backend, segment_keys_max=8)
    disk.put_all(b"a b c d e f g h i j".split())
    assert stored_counts(disk) == {b"": 10}
    disk.delete(b"a")
    disk.put(b"k")
    assert stored_counts(disk) == {b"": 4, b"f": 6}
    assert Store(disk.backend).counts.whole_segments(b"", b"g") == (4, b"", b"f")
    for start in stored_counts(disk):
        disk.backend.delete(Bucket.COUNTS, b"\0" + start)
    disk.store = Store(disk.backend, segment_keys_max=8)
    assert stored_counts(disk) == {b"": 4, b"f": 4, b"j": 2}
    disk.delete(b"a", b"j")
    assert stored_counts(disk) == {b"": 0, b"j": 2}


def test_the_digests_of_the_oldest_compaction_make_room() -> None:
    hashes = CompactionHashes()
    hashes.digests_max = 3 * RUN_DIGESTS_MIN
    for revision, count, kept in [
        (1, 1, 1),
        (1, 1, 2),
        (2, 0, 2),
        (3, 2 * RUN_DIGESTS_MIN, 130),
        (4, 1, 129),
        (1, 1, 129),
        (5, 1, 2),
    ]:
        hashes.add_digests(revision, [record_digest(encode_revision(revision), b"")] * count)
        assert len(list(hashes.digests_for(CompactionHash(0, 0)))) == kept
    assert [hashes.has_digests(revision) for revision in (3, 4)] == [False, True]


@pytest.mark.parametrize("digests_max", [0, 1000])
def test_without_survivors_the_hash_includes_older_records_but_not_their_tombstones(
    disk: Disk, digests_max: int
) -> None:
    disk.put_all([b"a", b"b"])
    disk.delete(b"a")
    disk.compact(3)
    disk.delete(b"b")
    disk.store.revision += 1  # no record is left at the compacted revision
    disk.store.compactor.hashes.digests_max = digests_max
    before = disk.store.hash_kv(5)
    disk.compact(5)
    assert disk.store.hash_kv(5) == before if digests_max else disk.store.compactor.hashes.find(5) is None


def test_the_hash_of_all_buckets_covers_their_names_and_rows(disk: Disk) -> None:
    disk.backend.put(Bucket.AUTH_USERS, b"term", b"a user with the name of a row that is not hashed")
    readers, value = disk.backend.open_readers, disk.store.hash()
    parts = [
        NAMES[one] + b"".join(map(b"".join, disk.backend.items(one) if one != Bucket.META else ()))
        for one in ETCD_BUCKETS
    ]
    assert (value, disk.backend.open_readers) == (extend(0, b"".join(parts)), readers)


@pytest.mark.parametrize(
    "data", [b"\x0a\x00\x10\x02\x18\x02\x20\x01", b"\x0a\x01a\x10" + b"\xff" * 9 + b"\x01"]
)
def test_no_entry_is_derived_from_an_empty_key_or_a_negative_revision(disk: Disk, data: bytes) -> None:
    with pytest.raises(CorruptStore, match=r"no key|negative"):
        import_records(disk.backend, [(encode_revision(2), data)], ())
