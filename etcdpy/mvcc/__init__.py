"""The multi-version key-value store: ranges, transactions, compaction, hashes and watches."""

from etcdpy.mvcc.errors import Compacted, CorruptStore, FutureRevision, MvccError
from etcdpy.mvcc.hash import HashAllJob, HashJob, HashKV
from etcdpy.mvcc.key_index import KeyMeta
from etcdpy.mvcc.range_reader import RangeReader, RangeResult
from etcdpy.mvcc.records import Event, EventType, Revision
from etcdpy.mvcc.store import Store
from etcdpy.mvcc.txn import WriteTxn
from etcdpy.mvcc.watch import WatchHub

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
