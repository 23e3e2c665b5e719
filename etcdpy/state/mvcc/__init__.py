"""The multi-version key-value store (MVCC): ranges, transactions, compaction, hashes and watches.

Every transaction that writes gets the next *revision*, and old values stay readable until a compaction
removes them. The KEY bucket has one *record* per change, as in etcd. INDEX, LINKS, COUNTS and ATTACHMENTS are
derived from it, and are rebuilt when a snapshot is imported.

INDEX maps a key to its newest record, and LINKS leads from each record to the one that it replaced.
`docs/formats.md` follows three puts, a delete and a compaction through these buckets.

Invariants:

- Writes are deterministic: the same Raft entries produce the same KEY bytes on every member, and in etcd.
- Records are only appended or compacted away, never modified.
- One write transaction is open at a time. It cannot be rolled back, so the caller validates first.
- The store runs on the event loop. Long operations run in *steps* of a bounded number of rows, and a read in
  steps stays at one revision. Its `ReadHold` delays any compaction that would remove its records. If the
  delay gets too long or space runs short, the compaction proceeds and the read fails.
- A watcher receives every event once and in revision order, or is cancelled if its history is compacted.

Read `store` first.

    store            revisions, reads of single keys, and the entry point to the rest
    txn              puts and deletes
    checked_ranges   the ranges that the check of a write has read, until it is applied
    index_borders    proving that a damaged row of INDEX hides no key from a lookup or a scan
    known_keys       a filter that saves most puts of new keys that proof
    key_index        finding a key's record at a revision (INDEX, LINKS), and a lease's keys (ATTACHMENTS)
    past_entries     finding a key's entry at an old revision, although a link may be damaged
    key_records      reading one key's records in revision order, for a watch
    range_reader     Range requests; `ranking` sorts and filters, and `range_cache` keeps responses
    key_counts       the number of keys in a range without reading them (COUNTS); `counted_spans` is its cache
    compaction       removing old records, and the holds that delay it
    hash             the hashes that members compare; `compaction_hash` has those of compactions
    watch            delivering events to watchers
    record_import    loading and validating the records of a snapshot
    scrub            searching for damage by comparing the records with the index
    key_lookups      reading the pages of keys in another thread, before a request needs them
    usage_scan       measuring the space used under a prefix
"""

from etcdpy.state.mvcc.errors import Compacted, CorruptStore, FutureRevision, MvccError
from etcdpy.state.mvcc.hash import HashKV
from etcdpy.state.mvcc.key_index import KeyMeta
from etcdpy.state.mvcc.range_reader import RangeReader
from etcdpy.state.mvcc.store import Store
from etcdpy.state.mvcc.txn import WriteTxn

__all__ = [
    "Store",
    "WriteTxn",
    "RangeReader",
    "HashKV",
    "KeyMeta",
    "MvccError",
    "Compacted",
    "FutureRevision",
    "CorruptStore",
]
