"""The bbolt reader and writer: databases are read back unchanged, and damaged files are refused."""

import hashlib
import io
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.storage.bolt import (
    BoltFile,
    Buckets,
    CorruptFile,
    DatabaseBuilder,
    NoSuchBucket,
    Source,
    check_digest,
    write_file,
    write_snapshot,
)
from etcdpy.storage.bolt.page import BRANCH, FREELIST, HEADER, LEAF, decode_meta, encode_meta
from etcdpy.storage.bolt.snapshot_file import append_digest
from etcdpy.storage.bolt.writer import measure, stream_pages
from tests.storage.bolt.status import check_whole, read_status
from tests.support.tiers import examples

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.land

Content = dict[bytes, dict[bytes, bytes]]

keys = st.binary(min_size=1, max_size=40) | st.integers(1, 1 << 62).map(
    lambda number: number.to_bytes(8, "big") + b"_" * 9
)
values = st.binary(max_size=80) | st.integers(0, 20_000).map(bytes)
contents = st.dictionaries(
    st.binary(min_size=1, max_size=12), st.dictionaries(keys, values, max_size=60), max_size=6
)
property_settings = settings(derandomize=True, max_examples=examples(120), deadline=None)


def buckets_of(content: Content) -> Buckets:
    def source(records: dict[bytes, bytes]) -> Source:
        return lambda: sorted(records.items())

    return {name: source(records) for name, records in content.items()}


def database_with(content: Content, page_bytes: int = 4096) -> bytes:
    file = io.BytesIO()
    write_file(file, buckets_of(content), page_bytes=page_bytes)
    return file.getvalue()


def read_database(data: bytes) -> Content:
    reader = BoltFile(data)
    check_whole(reader)
    return {name: dict(reader.items(name)) for name in reader.buckets()}


@property_settings
@given(contents, st.sampled_from([1024, 4096, 16384]))
def test_reader_returns_written_records(content: Content, page_bytes: int) -> None:
    data = database_with(content, page_bytes)
    assert len(data) % page_bytes == 0
    assert read_database(data) == content
    reader = BoltFile(data)
    assert reader.buckets() == sorted(content)
    for name in content:
        assert [key for key, _ in reader.items(name)] == sorted(content[name])


@property_settings
@given(contents, st.sampled_from([1024, 4096]))
def test_stream_equals_file(content: Content, page_bytes: int) -> None:
    layout = measure(buckets_of(content), page_bytes=page_bytes)
    data = b"".join(stream_pages(buckets_of(content), layout))
    assert len(data) == layout.size_bytes
    assert data == database_with(content, page_bytes)


def make_records(count: int, value_bytes: int = 100) -> dict[bytes, bytes]:
    return {number.to_bytes(8, "big") + b"_" + bytes(8): bytes(value_bytes) for number in range(1, count + 1)}


def make_key_values(count: int, key_bytes: int = 98) -> dict[bytes, bytes]:
    """Return records that contain encoded key-value pairs, which `read_status` requires."""
    return {name: KeyValue(key=name[:8].rjust(key_bytes)).SerializeToString() for name in make_records(count)}


@pytest.mark.parametrize("count", [1, 2, 31, 32, 33, 27 * 116, 27 * 116 + 1, 27 * 117 + 1, 12_000])
def test_trees_of_all_heights_are_read_back(count: int) -> None:
    content = {b"key": make_records(count)}
    assert read_database(database_with(content)) == content


def test_high_tree_of_small_pages_is_read_back() -> None:
    content = {b"key": make_records(20_000, 5), b"meta": {b"a": b"b"}}
    data = database_with(content, 1024)
    assert read_database(data) == content


def test_keys_larger_than_a_page_are_read_back() -> None:
    content = {b"authUsers": {bytes((letter,)) * 30_000: b"user" for letter in range(65, 90)}}
    assert read_database(database_with(content)) == content


@pytest.mark.parametrize("value_bytes", [980, 1_024, 4_000, 4_047, 4_048, 4_064, 4_100, 100_000, 3_000_000])
def test_values_of_page_size_and_more_are_read_back(value_bytes: int) -> None:
    content = {b"key": {b"a" * 17: bytes(value_bytes), b"b" * 17: b"small"}}
    data = database_with(content)
    assert read_database(data) == content


def test_bucket_is_inline_up_to_a_quarter_of_a_page() -> None:
    """The limit is 1024 bytes, of which the page header and the element take 32 and the key 1."""
    inline, separate = database_with({b"b": {b"k": bytes(991)}}), database_with({b"b": {b"k": bytes(992)}})
    assert (len(inline), len(separate)) == (3 * 4096, 4 * 4096)


def test_empty_database_and_empty_buckets_are_read_back() -> None:
    assert read_database(database_with({})) == {}
    assert read_database(database_with({b"a": {}, b"b": {}})) == {b"a": {}, b"b": {}}


@property_settings
@given(st.lists(st.integers(0, 1500), max_size=60), st.integers(1, 9))
def test_pages_do_not_depend_on_the_lists_in_which_records_arrive(sizes: list[int], count: int) -> None:
    rows = [(b"%03d" % number, bytes([number]) * size) for number, size in enumerate(sizes)]
    first = DatabaseBuilder(1024)
    pages = [first.add([(b"k", bytes(900))]), first.end_bucket(b"a")]
    builder = first.fork(encode=True)
    pages += [builder.add(rows[start : start + count]) for start in range(0, len(rows), count)]
    pages += [builder.end_bucket(b"key"), builder.finish()]
    expected = database_with({b"a": {b"k": bytes(900)}, b"key": dict(rows)}, 1024)
    assert builder.layout.encode() + b"".join(pages) == expected


@property_settings
@given(st.lists(st.integers(0, 1500), max_size=60), st.integers(0, 200))
def test_outlines_give_the_layout_of_their_records(sizes: list[int], inline_bytes: int) -> None:
    """The inline buckets nearly fill the root's leaf, so the size of one more can change the layout."""
    counting, encoding = DatabaseBuilder(1024, encode=False), DatabaseBuilder(1024)
    for name, bucket_sizes in {b"a": [200], b"b": [200], b"c": [inline_bytes], b"key": sizes}.items():
        outlines = [(b"%03d" % number, size) for number, size in enumerate(bucket_sizes)]
        counting.add_outlines(outlines)
        encoding.add([(key, bytes(size)) for key, size in outlines])
        counting.end_bucket(name)
        encoding.end_bucket(name)
    counting.finish()
    encoding.finish()
    assert counting.layout == encoding.layout


def test_two_large_values_share_a_leaf_as_in_bbolt() -> None:
    assert len(database_with({b"key": make_records(100, 4100)})) == (2 + 150 + 2) * 4096


def test_writer_buffers_little() -> None:
    """Full pages are written soon, independent of the amount of data."""
    read_count = 0

    def counting() -> Iterator[tuple[bytes, bytes]]:
        nonlocal read_count
        for record in make_records(5_000, 500).items():
            read_count += 1
            yield record

    buckets: Buckets = {b"key": counting}
    layout = measure(buckets)
    read_count = written_bytes = 0
    for page in stream_pages(buckets, layout):
        written_bytes += len(page)
        assert read_count * 500 < written_bytes + 2 * 4096
    assert read_count == 5_000


def test_unsorted_records_fail_an_assertion() -> None:
    with pytest.raises(AssertionError, match="after"):
        write_file(io.BytesIO(), {b"key": lambda: [(b"b", b""), (b"a", b"")]})
    with pytest.raises(AssertionError, match="after"):
        write_file(io.BytesIO(), {b"key": lambda: [(b"", b"")]})


def test_changed_records_fail_an_assertion() -> None:
    layout = measure({b"key": lambda: make_records(10).items()})
    with pytest.raises(AssertionError, match="measured"):
        list(stream_pages({b"key": lambda: make_records(500).items()}, layout))


def test_unknown_bucket_is_an_error() -> None:
    with pytest.raises(NoSuchBucket, match="key"):
        BoltFile(database_with({b"meta": {}})).items(b"key")


@pytest.mark.parametrize("page_bytes", [1024, 4096, 65536])
@pytest.mark.parametrize("broken", [0, 1])
def test_one_damaged_meta_page_is_tolerated(page_bytes: int, broken: int) -> None:
    content = {b"key": make_records(30)}
    data = bytearray(database_with(content, page_bytes))
    data[broken * page_bytes + 40] ^= 1
    assert read_database(bytes(data)) == content
    data[(1 - broken) * page_bytes + 40] ^= 1
    with pytest.raises(CorruptFile, match="neither meta page"):
        BoltFile(bytes(data))


def test_extra_bytes_are_ignored_and_missing_bytes_detected() -> None:
    content = {b"key": make_records(30)}
    assert read_database(database_with(content) + b"x" * 5_000) == content
    with pytest.raises(CorruptFile, match="the file only"):
        BoltFile(database_with(content)[:-1])


def test_freelist_is_verified() -> None:
    """Each page has to be either used or free. The writer stores no freelist, so the test adds one."""
    without_freelist = database_with({b"key": make_records(200)})
    meta = decode_meta(without_freelist[:4096])
    assert meta is not None
    end = meta.high_water

    def with_freelist(*free: int) -> bytes:
        changed = meta._replace(freelist=end, high_water=end + 3, transaction_id=10)
        page = HEADER.pack(end, FREELIST, len(free), 0) + b"".join(
            page_id.to_bytes(8, "little") for page_id in free
        )
        metas = encode_meta(0, changed) + encode_meta(1, changed._replace(transaction_id=9))
        return metas + without_freelist[2 * 4096 :] + page.ljust(3 * 4096, b"\0")

    check_whole(BoltFile(with_freelist(end + 1, end + 2)))
    for free, text in (
        ((end + 1,), f"page {end + 2} is neither"),
        ((end + 1, end + 1), f"page {end + 1} is referred to twice"),
        ((end + 1, end + 3), "is in the freelist but"),
        ((end + 1, 5), "page 5 is referred to twice"),
    ):
        with pytest.raises(CorruptFile, match=text):
            check_whole(BoltFile(with_freelist(*free)))


# Damaged files


def read_everything(data: bytes) -> None:
    """Call all functions of the reader. An error of `check` does not end the test."""
    reader = BoltFile(data)
    try:
        check_whole(reader)
    except CorruptFile:
        pass
    for name in reader.buckets():
        for _ in reader.items(name):
            pass
    read_status(reader)


@property_settings
@given(st.binary(max_size=3 * 1024))
def test_garbage_is_refused(garbage: bytes) -> None:
    with pytest.raises(CorruptFile):
        read_everything(garbage)


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(st.data())
def test_damaged_page_is_refused_or_harmless(data: st.DataObject) -> None:
    content = {b"key": make_key_values(120, 28), b"lease": make_records(10, 1), b"meta": {b"a": b"b"}}
    damaged = bytearray(database_with(content, 1024))
    for _ in range(data.draw(st.integers(1, 6))):
        # Change only the beginnings of pages, which contain the structure. Most other bytes are content.
        page = data.draw(st.integers(2, len(damaged) // 1024 - 1))
        position = page * 1024 + data.draw(st.integers(0, 70))
        damaged[position] = data.draw(st.sampled_from([0, 1, 2, 3, 5, 16, 127, 255]))
    try:
        read_everything(bytes(damaged))
    except CorruptFile:
        pass


def test_circular_branches_are_refused() -> None:
    """Replace the first reference in the root branch by each page id. Only some of them form a tree."""
    data = database_with({b"key": make_key_values(400, 38)}, 1024)
    pages = len(data) // 1024
    branches = [page for page in range(2, pages) if data[page * 1024 + 8] == BRANCH]
    for target in range(pages + 2):
        damaged = bytearray(data)
        damaged[branches[-1] * 1024 + 24 : branches[-1] * 1024 + 32] = target.to_bytes(8, "little")
        is_refused = False
        try:
            read_everything(bytes(damaged))
        except CorruptFile:
            is_refused = True
        assert is_refused or 2 <= target <= branches[0]
        assert not (is_refused and target == branches[0])


@pytest.mark.parametrize("page_kind", [LEAF, BRANCH])
def test_overlapping_elements_are_refused(page_kind: int) -> None:
    """Otherwise a small file could contain gigabytes: thousands of keys that share one large value."""
    data = bytearray(database_with({b"key": make_key_values(400, 38)}, 1024))
    page = next(page for page in range(2, len(data) // 1024) if data[page * 1024 + 8] == page_kind)
    last_field = page * 1024 + (28 if page_kind == LEAF else 20)  # size of the first value or key
    data[last_field] += 1
    with pytest.raises(CorruptFile, match="overlaps another one"):
        read_everything(bytes(data))


# Snapshot files


def test_snapshot_is_a_database_followed_by_its_digest(tmp_path: Path) -> None:
    content = {b"key": make_key_values(300), b"meta": {b"storageVersion": b"3.6.0"}}
    first, *_, last = content[b"key"]
    content[b"key"][last + b"t"] = content[b"key"][first]  # a tombstone
    path = tmp_path / "snapshot.db"
    with path.open("wb") as file:
        layout = write_snapshot(file, buckets_of(content))
    data = path.read_bytes()
    assert data == database_with(content) + hashlib.sha256(database_with(content)).digest()
    assert b"".join(append_digest([b"a", b"b"])) == b"ab" + hashlib.sha256(b"ab").digest()
    assert check_digest(path) == layout.size_bytes
    with BoltFile.open(path) as reader:
        status = read_status(reader)
    assert (status.revision, status.total_keys, status.total_size) == (300, 299, layout.size_bytes)
    assert status.version == "3.6.0"


def test_wrong_or_missing_digest_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "snapshot.db"
    data = database_with({b"key": make_records(3)})
    path.write_bytes(data)
    with pytest.raises(CorruptFile, match="snapshot missing hash but --skip-hash-check=false"):
        check_digest(path)
    path.write_bytes(data + bytes(32))
    with pytest.raises(CorruptFile, match=r"expected sha256 0{64}, got [0-9a-f]{64}$"):
        check_digest(path)


def test_empty_file_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "empty.db"
    path.write_bytes(b"")
    with pytest.raises(CorruptFile, match=r"empty\.db"):
        BoltFile.open(path)
    with pytest.raises(CorruptFile):
        check_digest(path)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_released_pages_leave_the_resident_memory(tmp_path: Path) -> None:
    path, records = tmp_path / "db", {b"%03d" % number: bytes([number]) * 100_000 for number in range(200)}
    with path.open("w+b") as file:
        write_file(file, buckets_of({b"key": records}))
    with BoltFile.open(path) as reader:
        reader.releases_pages = True
        assert dict(reader.items(b"key")) == records
        entry = Path("/proc/self/smaps").read_text().partition(str(path.resolve()))[2]
    assert int(re.findall(r"Rss: +(\d+) kB", entry)[0]) < 10_000
