"""A count skips the rows that an earlier one has scanned, and stays right while the keys change."""

from contextlib import closing
from random import Random

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.counted_spans import SPAN_KEY_BYTES_MAX, SPAN_ROWS, SPANS_MAX, CountedSpans
from etcdpy.storage.backend import BackendCorrupt, Bucket
from tests.state.mvcc.damaging import change_file

pytestmark = pytest.mark.land


def test_pages_take_one_short_step_although_their_keys_are_updated(disk):
    keys = [b"k%04d" % number for number in range(4000)]
    disk.put_all(keys)
    for first in range(0, 4000, 1000):
        disk.store.range(keys[first], keys[first + 999], count_only=True)
    for first in range(0, 3900, 97):
        disk.put_all(keys[first::100])
        request = RangeRequest(key=keys[first], range_end=b"l", limit=100)
        with closing(disk.store.open_range(request)) as reader:
            assert (len(reader.read()), reader.at_end, reader.count) == (100, True, 4000 - first)
            assert reader.rows < 100 + 3 * SPAN_ROWS


@pytest.mark.release
@pytest.mark.parametrize(("segment_keys", "rows"), [(2048, 3), (16, 5), (64, 1024)])
@pytest.mark.parametrize("suffix", [b"\0", b"x" * 520], ids=["adjacent keys", "long keys"])
def test_counts_in_steps_are_right_beside_writes(disk, segment_keys, rows, suffix):
    disk.store = store = Store(disk.backend, segment_keys_max=segment_keys, rows_max=rows)
    random, live = Random(1), set()

    def any_key():
        return b"%02d" % random.randrange(60) + random.choice((b"", suffix))

    def write():
        key, is_put = any_key(), random.random() < 0.6
        (disk.put if is_put else disk.delete)(key)
        (live.add if is_put else live.discard)(key)

    for number in range(1, 600):
        write()
        start, end = any_key(), random.choice((any_key(), b"z", b"\0"))
        expected = sum(start <= key and (key < end or end == b"\0") for key in live)
        with closing(store.open_range(RangeRequest(key=start, range_end=end, count_only=True))) as reader:
            while not reader.at_end:
                if random.random() < 0.1:
                    write()
                reader.read()
                assert reader.rows < 3 * rows + 10
        assert reader.count == expected
        if number % 100 == 0:
            disk.backend.flush_sync()
            disk.compact(store.revision)


def test_each_view_of_a_staged_write_has_its_own_count(disk):
    store = disk.store
    disk.put_all([b"a", b"b", b"c"])
    disk.backend.flush_sync()
    txn = store.begin()
    store.begin_staging()
    txn.delete_key(b"b")
    for expected in (2, 3, 2, 3):
        assert store.range(b"a", b"z", count_only=True).count == expected
        store.switch_view()


def test_overlapping_spans_give_no_wrong_count():
    spans, random, live = CountedSpans(), Random(1), set()
    keys = [bytes([number]) for number in range(1, 16)]
    for _ in range(1000):
        start, end = sorted(random.sample(keys, 2))
        bound, count = spans.next_span(start, end)
        assert start < bound <= end
        assert count in (None, sum(start <= key < bound for key in live))
        spans.add(start, end, sum(start <= key < end for key in live))
        if random.random() < 0.3:
            live ^= {key := random.choice(keys)}
            spans.invalidate(key)
        if random.random() < 0.02:
            spans.clear()


def test_the_cache_is_bounded():
    spans, long_key = CountedSpans(), b"z" * SPAN_KEY_BYTES_MAX
    for number in range(SPANS_MAX + 1):
        spans.add(b"%04d" % number, b"%04d" % (number + 1), 1)
    spans.add(b"y", long_key, 1)
    assert spans.next_span(b"0000", b"0001") == (b"0001", None)
    assert spans.next_span(b"y", None) == (None, None)


def test_a_page_of_values_that_ends_before_its_start_is_damage(disk):
    disk.put_all([b"key%d" % number for number in range(9)])
    entry = disk.backend.get(Bucket.INDEX, b"key7")
    change_file(disk, b"key7" + entry, b"aey7" + entry)
    with pytest.raises(BackendCorrupt, match="out of order"):
        disk.backend.value_page(Bucket.INDEX, b"key0", None, 8)
