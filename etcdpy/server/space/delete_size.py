"""Estimates how many keys a request deletes and the disk space needed per key, reading only a few rows.

A delete initially uses more space: it adds a tombstone and a link for each key, and copies index pages.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.mvcc.index_scan import OPEN_END, range_bound
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.mvcc import Store

type DeletingRequest = pb.DeleteRangeRequest | pb.TxnRequest | pb.LeaseRevokeRequest

# Deleting a key grows the file by `KEY_COPIES` times the key length, plus `KEY_OVERHEAD_BYTES`.
KEY_COPIES = 3
KEY_OVERHEAD_BYTES = 200
# One estimate may read this many steps' worth of rows: enough for the partial segments at both range ends.
STEPS_MAX = 4
SAMPLE_KEYS = 32


class DeleteSize(NamedTuple):
    """The number of keys that a request deletes, and the disk space needed to delete each key."""

    keys: int
    key_bytes: int


def estimate_delete(state: State, request: DeletingRequest) -> DeleteSize:
    """Estimate the size of a delete against the current state. Both branches of a Txn are counted."""
    store = state.store
    if isinstance(request, pb.LeaseRevokeRequest):
        if state.lessor.lookup(request.ID) is None:
            return _size(0, [])
        return _size(
            state.lessor.count_keys(request.ID), store.attached_page(request.ID, b"", SAMPLE_KEYS)[0]
        )
    counter = _Counter(store)
    for delete in _range_deletes(request):
        counter.add(delete.key, delete.range_end)
    return _size(counter.keys, counter.sample)


class _Counter:
    """Counts the keys in ranges, using `KeyCounts` for whole segments and reading the remaining rows."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._rows_left = STEPS_MAX * store.rows_max
        self.keys = 0
        self.sample: list[bytes] = []

    def add(self, key: bytes, range_end: bytes) -> None:
        keys, start, end = self._store.counts.whole_segments(key, range_bound(key, range_end))
        if not keys:
            self.keys += self._read(key, range_end, self._rows_left)
            return
        self._read(start, end or OPEN_END, SAMPLE_KEYS)
        self.keys += keys + self._read(key, start, self._rows_left)
        if end is not None:
            self.keys += self._read(end, range_end, self._rows_left)

    def _read(self, key: bytes, range_end: bytes, rows_max: int) -> int:
        """Add the live keys in the first rows of a range to the sample, and return their number."""
        rows = list(islice(self._store.index_rows(key, range_end), min(rows_max, self._rows_left)))
        self._rows_left -= min(len(rows) + SAMPLE_KEYS, self._rows_left)  # an empty range also costs time
        live = [found for found, entry in rows if len(entry) != TOMBSTONE_BYTES]
        self.sample += live
        return len(live)


def _size(keys: int, sample: list[bytes]) -> DeleteSize:
    return DeleteSize(keys, KEY_COPIES * sum(map(len, sample)) // max(len(sample), 1) + KEY_OVERHEAD_BYTES)


def _range_deletes(request: pb.DeleteRangeRequest | pb.TxnRequest) -> Iterator[pb.DeleteRangeRequest]:
    """Yield the deletes that may affect more than one key."""
    if isinstance(request, pb.DeleteRangeRequest):
        if request.range_end:
            yield request
        return
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_delete_range"):
            yield from _range_deletes(operation.request_delete_range)
        elif operation.HasField("request_txn"):
            yield from _range_deletes(operation.request_txn)
