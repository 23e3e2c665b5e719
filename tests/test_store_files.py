"""The large store that the benchmarks write table by table is one that puts would have made."""

import pytest

from benchmarks import store_files
from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend, Bucket

pytestmark = pytest.mark.land


@pytest.mark.parametrize("digits", [3, 8], ids=["two lengths of keys", "one length"])
def test_appended_tables_equal_those_of_puts(tmp_path, monkeypatch, digits):
    keys = 2500
    monkeypatch.setattr(store_files, "PIECE_ROWS", 300)
    appended, put = (Backend.open(tmp_path / name, map_bytes=1 << 28, sync=False) for name in "ab")
    store_files.append_tables(appended, keys, 16, digits)
    expected = Store(put)
    for number in range(keys):
        txn = expected.begin()
        name = number * store_files.STEP % keys * store_files.STRIDE
        txn.put(f"{store_files.PREFIX}{name:0{digits}}".encode(), b"v" * 16)
        txn.end()
    put.flush_sync()  # writes the checksums
    for bucket in set(Bucket) - {Bucket.COUNTS}:  # the borders of segments may differ
        assert list(appended.items(bucket)) == list(put.items(bucket)), bucket
    store = Store(appended)
    names = [name for name, _ in put.items(Bucket.INDEX)]
    for first in range(0, keys, 97):
        assert store.range(names[first], b"\0", count_only=True).count == keys - first
    appended.abandon()
    put.abandon()
