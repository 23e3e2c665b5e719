"""Store counters for /metrics. They are preserved when a snapshot replaces the store."""

from typing import Final

from etcdpy.foundation.metrics import Histogram, doubling

_HASH_BOUNDS: Final = doubling(0.01, 15)


class StoreMetrics:
    """Store counters since the member started.

    Attributes:
        ranges: the reads of transactions and writes. A Range request is counted with its duration instead.
        puts, deletes: the number of operations, not of keys.
        put_bytes: total size of the keys and values that were put.
        txns: transactions with more than one operation.
        compacted_records: records removed by compactions.
        compaction_ended_at: when the last compaction ended, by the member's clock; None before the first.
        compaction_pauses_ms: how long each compaction step blocked the event loop.
        compactions_ms: durations of whole compactions.
        hashes_s, revision_hashes_s: durations of Hash and HashKV.
    """

    __slots__ = (
        "compacted_records",
        "compaction_ended_at",
        "compaction_pauses_ms",
        "compactions_ms",
        "deletes",
        "hashes_s",
        "put_bytes",
        "puts",
        "ranges",
        "revision_hashes_s",
        "txns",
    )

    def __init__(self) -> None:
        self.ranges = 0
        self.puts = 0
        self.put_bytes = 0
        self.deletes = 0
        self.txns = 0
        self.compacted_records = 0
        self.compaction_ended_at: float | None = None
        self.compaction_pauses_ms = Histogram(doubling(1, 13))
        self.compactions_ms = Histogram(doubling(100, 14))
        self.hashes_s = Histogram(_HASH_BOUNDS)
        self.revision_hashes_s = Histogram(_HASH_BOUNDS)

    def count_txn(self, operations: int) -> None:
        """Count a transaction if it has more than one operation, as etcd does."""
        if operations > 1:
            self.txns += 1
