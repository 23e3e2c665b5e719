"""Measure the size of all stored versions of the keys under a prefix, in steps.

The scan walks the index in key order, and follows each key's links to its older records. It measures each key
in its state at the time the scan reaches it. Between steps it keeps only a key and a revision, so it delays
no compaction and can continue after a snapshot replaces the store.
"""

from typing import Final

from etcdpy.foundation.key_prefixes import prefix_end
from etcdpy.state.mvcc.index_borders import check_row, checked_rows
from etcdpy.state.mvcc.index_scan import range_bound
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES, decode_live_entry
from etcdpy.state.mvcc.past_entries import check_deletion, version_before
from etcdpy.state.mvcc.records import REVISION_BYTES, encode_main
from etcdpy.state.mvcc.values import STEP_BYTES
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.reader import AFTER
lazy from etcdpy.state.mvcc.store import Store
lazy from etcdpy.state.usage.sums import UsageSums

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value

# This job reads fewer records per step than others, because adjacent keys are scattered across pages.
STEP_RECORDS: Final = 256


class UsageScan:
    """Adds the sizes of all keys under a prefix to a `UsageSums`."""

    def __init__(self, prefix: bytes, sums: UsageSums) -> None:
        self._end = range_bound(prefix, prefix_end(prefix))
        self._sums = sums
        self._position: bytes | None = prefix
        self._page_rows = STEP_RECORDS
        self._budget = StepBudget()
        # The key that is being measured, and the entry of its next older record.
        self._key = b""
        self._older: bytes | None = None
        self._live_bytes = 0
        self._history_bytes = 0
        self._versions = 0
        self._writes = 0

    def step(self, store: Store) -> bool:
        """Read about `STEP_RECORDS` records or `STEP_BYTES` bytes. Return whether work remains."""
        records_max = min(STEP_RECORDS, store.rows_max)
        budget = StepBudget(records_max, STEP_BYTES)
        self._budget = budget
        # Below this revision, compaction keeps at most one record per key.
        compacted = encode_main(store.compact_revision + 1)
        if self._older is not None and (not self._finish_key(store, compacted) or budget.spend()):
            return True
        if self._position is None:
            return False
        page_rows = min(self._page_rows, records_max)
        rows, self._position = store.backend.page(_INDEX, self._position, self._end, page_rows, check_row)
        checked_rows(store.backend, rows)
        for number, (key, entry) in enumerate(rows, 1):
            self._start_key(store, key, entry, compacted)
            if not self._finish_key(store, compacted) or budget.spend():
                # Reread the rest of the page in the next step, because its entries may change meanwhile.
                self._position = key + AFTER
                self._page_rows = 2 * number
                return True
        self._page_rows = 2 * page_rows
        return self._position is not None

    def _start_key(self, store: Store, key: bytes, entry: bytes, compacted: bytes) -> None:
        self._key = key
        self._live_bytes = 0
        self._history_bytes = 0
        self._versions = 0
        self._writes = 0
        size = self._read(store, entry, compacted)
        if len(entry) == TOMBSTONE_BYTES:
            check_row(store.backend, key, entry)
            check_deletion(store.backend, key, entry, store.next_revision, store.compact_revision)
            self._history_bytes = size
        else:
            self._live_bytes = size
            self._writes = decode_live_entry(entry)[1]

    def _finish_key(self, store: Store, compacted: bytes) -> bool:
        """Read the current key's older records and add the key to the sums. Return False if unfinished."""
        while self._older is not None:
            if self._budget.spend():
                return False
            self._history_bytes += self._read(store, self._older, compacted)
        if self._versions:
            self._sums.add(self._key, self._live_bytes, self._history_bytes, self._versions, self._writes)
        return True

    def _read(self, store: Store, entry: bytes, compacted: bytes) -> int:
        """Count an entry's record and find the next older entry. Return the bytes read (0 if compacted)."""
        record = store.backend.get(_KEY, entry if len(entry) == TOMBSTONE_BYTES else entry[:REVISION_BYTES])
        self._older = None
        if entry >= compacted:
            revision = entry[:REVISION_BYTES]
            self._older = version_before(store.backend, self._key, entry, revision, store.compact_revision)
        self._budget.rows_left -= 1
        if record is None:
            return 0
        self._versions += 1
        self._budget.bytes_left -= len(record)
        return len(record)
