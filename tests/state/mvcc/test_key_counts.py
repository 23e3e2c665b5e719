"""The sums of segments stay right while segments are split and joined."""

from bisect import bisect_left
from random import Random

import pytest

from etcdpy.state.mvcc import CorruptStore, Store
from etcdpy.storage.backend import Bucket

pytestmark = pytest.mark.land


def test_whole_segments_have_the_number_of_their_keys(disk):
    store, rng, live = Store(disk.backend, segment_keys_max=4), Random(1), set()
    for share_of_puts in (0.9, 0.05, 0.9, 0.0):
        for _ in range(400):
            key, txn = b"%03d" % rng.randrange(150), store.begin()
            if rng.random() < share_of_puts:
                txn.put(key, b"")
                live.add(key)
            else:
                txn.delete_range(key)
                live.discard(key)
            txn.end()
            keys = sorted(live)
            count, start, end = store.counts.whole_segments(key[:2], rng.choice((None, b"12")))
            assert count == (len(keys) if end is None else bisect_left(keys, end)) - bisect_left(keys, start)
            assert store.counts.total == len(keys)
        assert share_of_puts < 0.5 or store.counts.segments > 20


def test_deleting_a_key_that_a_stale_page_has_brought_back_is_reported_as_damage(disk):
    store = Store(disk.backend)
    txn = store.begin()
    txn.put(b"a", b"")
    txn.end()
    stale = disk.backend.get(Bucket.INDEX.value, b"a")
    txn = store.begin()
    txn.delete_range(b"a")
    txn.end()
    disk.backend.put(Bucket.INDEX.value, b"a", stale)
    with pytest.raises(CorruptStore, match="the counts have none"):
        store.begin().delete_key(b"a")
