"""The multi-version key-value store (MVCC): ranges, transactions, compaction, hashes and watches.

Every transaction that writes gets the next *revision*, and old values stay readable until a compaction
removes them. The data lives in backend buckets:

    KEY          revision -> KeyValue or tombstone: one *record* per change, as in etcd
    INDEX        key -> its newest *index entry* (revision and metadata)
    LINKS        revision -> the index entry that it replaced
    COUNTS       key range -> number of live keys
    ATTACHMENTS  lease id and key

Invariants:

- Writes are deterministic: the same Raft entries produce the same KEY bytes on every member, and in etcd.
- Records are only appended or compacted away, never modified. The other four buckets are derived from KEY,
  and are rebuilt when a snapshot is imported.
- One write transaction is open at a time. It cannot be rolled back, so the caller validates first.
- The store runs on the event loop. Long operations run in *steps* of a bounded number of rows, and a read in
  steps stays at one revision. Its `ReadHold` delays any compaction that would remove its records. If the
  delay gets too long or space runs short, the compaction proceeds and the read fails.
- A watcher receives every event once and in revision order, or is cancelled if its history is compacted.

Read `store` first, then `txn` for writes and `key_index` for the index format. `range_reader` executes Range
requests, `compaction` removes old records, `hash` computes the hashes that members compare, `watch` delivers
events, and `record_import` loads a snapshot.
"""

from etcdpy.state.mvcc.errors import Compacted, CorruptStore, FutureRevision, MvccError
from etcdpy.state.mvcc.hash import HashAllJob, HashJob, HashKV
from etcdpy.state.mvcc.key_index import KeyMeta
from etcdpy.state.mvcc.range_reader import RangeReader, RangeResult
from etcdpy.state.mvcc.records import Event, EventType, Revision
from etcdpy.state.mvcc.store import Store
from etcdpy.state.mvcc.txn import WriteTxn
from etcdpy.state.mvcc.watch import WatchHub

__all__ = [
    "Store",
    "WriteTxn",
    "WatchHub",
    "RangeResult",
    "RangeReader",
    "HashAllJob",
    "HashJob",
    "HashKV",
    "KeyMeta",
    "Event",
    "EventType",
    "Revision",
    "MvccError",
    "Compacted",
    "FutureRevision",
    "CorruptStore",
]
