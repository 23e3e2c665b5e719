"""Samples the member's metrics over the last few minutes, for the console's charts."""

from collections import deque
from collections.abc import Callable
from itertools import accumulate
from typing import Final, NamedTuple, TypedDict

from etcdpy.server.member.counters import REQUEST_BOUNDS
lazy from etcdpy.api.rpc.grpc.member_view import MemberView

INTERVAL_S = 5.0
SAMPLES_MAX = 180
READS: Final = frozenset(("range", "readonly_txn"))


class Sample(TypedDict):
    """The member's activity during one sampling interval.

    The latencies are None if there were no requests. `p99_latency_ms` is the upper bound, a power of two, of
    the histogram bucket that contains the 99th percentile.
    """

    unix_ms: int
    reads_per_second: float
    writes_per_second: float
    mean_latency_ms: float | None
    p99_latency_ms: float | None
    size_bytes: int
    in_use_bytes: int


class _Totals(NamedTuple):
    """Request totals since the member started. `buckets` is the latency histogram."""

    reads: int
    seconds: float
    buckets: list[int]


class Activity:
    """The last `SAMPLES_MAX` samples of a member.

    Args:
        unix_ns: wall-clock time.
    """

    def __init__(self, member: MemberView, unix_ns: Callable[[], int]) -> None:
        self.samples: deque[Sample] = deque(maxlen=SAMPLES_MAX)
        self._member = member
        self._unix_ns = unix_ns
        self._before = self._totals()

    def sample(self) -> None:
        """Record the activity since the last sample. Must be called every `INTERVAL_S` seconds."""
        before = self._before
        now = self._totals()
        self._before = now
        buckets = [new - old for new, old in zip(now.buckets, before.buckets, strict=True)]
        requests = sum(buckets)
        reads = now.reads - before.reads
        taken_ms = 1000 * (now.seconds - before.seconds)
        backend = self._member.state.backend
        self.samples.append(
            Sample(
                unix_ms=self._unix_ns() // 1_000_000,
                reads_per_second=round(reads / INTERVAL_S, 1),
                writes_per_second=round((requests - reads) / INTERVAL_S, 1),
                mean_latency_ms=round(taken_ms / requests, 3) if requests else None,
                p99_latency_ms=_p99_ms(buckets) if requests else None,
                size_bytes=backend.quota_bytes,
                in_use_bytes=backend.live_bytes,
            )
        )

    def _totals(self) -> _Totals:
        histograms = self._member.metrics.requests.histograms
        return _Totals(
            sum(histogram.count for (kind, _), histogram in histograms.items() if kind in READS),
            sum(histogram.sum for histogram in histograms.values()),
            [
                sum(counts)
                for counts in zip(*(histogram.counts for histogram in histograms.values()), strict=True)
            ]
            or [0] * (len(REQUEST_BOUNDS) + 1),
        )


def _p99_ms(buckets: list[int]) -> float:
    """Return the upper bound of the bucket that holds the 99th percentile, capped at the highest bound."""
    rank = 0.99 * sum(buckets)
    index = next(index for index, count in enumerate(accumulate(buckets)) if count >= rank)
    return 1000 * REQUEST_BOUNDS[min(index, len(REQUEST_BOUNDS) - 1)]
