"""A member's counters and latency histograms: applied requests, proposals, reads, watches, failures.

Applying a request takes microseconds, so requests are not timed individually. Each batch of committed entries
is timed, and its duration is divided equally among its requests.
"""

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.metrics import Histogram, doubling

if TYPE_CHECKING:
    from etcdpy.server.apply.request_kinds import RequestKind

_APPLY_BOUNDS: Final = doubling(0.0001, 20)
REQUEST_BOUNDS: Final = doubling(0.001, 14)


class RequestTimes:
    """Request latencies on this member, from arrival to result, by kind and success.

    The kind is a field name of InternalRaftRequest, "range" or "readonly_txn".
    """

    def __init__(self) -> None:
        self.histograms: defaultdict[tuple[str, bool], Histogram] = defaultdict(
            partial(Histogram, REQUEST_BOUNDS)
        )
        self._started_at: defaultdict[str, list[float]] = defaultdict(list)
        self._succeeded: dict[str, Histogram] = {}  # the same histograms, found without building a tuple

    def observe(self, kind: str, seconds: float, *, success: bool = True) -> None:
        histogram = self._succeeded.get(kind) if success else None
        if histogram is None:
            histogram = self.histograms[kind, success]
            if success:
                self._succeeded[kind] = histogram
        histogram.observe(seconds)

    def answered(self, kind: str, started_at: float) -> None:
        """Queue a finished proposal for `batch_ended`, which reads the clock once for the whole batch."""
        self._started_at[kind].append(started_at)

    def batch_ended(self, now: float) -> None:
        """Record the latencies of the proposals that finished in this batch."""
        for kind, starts in self._started_at.items():
            if starts:
                histogram = self.histograms[kind, True]
                for start in starts:
                    histogram.observe(now - start)
                starts.clear()


class ReadTimes:
    """Durations of range reads, excluding time spent waiting for a quorum or in a queue."""

    def __init__(self) -> None:
        self.succeeded_s = Histogram(_APPLY_BOUNDS)
        self.failed_s = Histogram(_APPLY_BOUNDS)

    def observe(self, seconds: float, *, success: bool = True) -> None:
        (self.succeeded_s if success else self.failed_s).observe(seconds)

    @property
    def count(self) -> int:
        """The number of Ranges that have ended. One that was read again after a wait counts once."""
        return self.succeeded_s.count + self.failed_s.count


class WatchTimes:
    """Send durations on watch streams, in seconds.

    Attributes:
        controls_s: responses to create and cancel requests.
        responses_s: responses with events or a revision.
        events_s: like `responses_s`, but divided by the number of events.
        intervals_s: time to find the watchers that are due for a progress response, per stream and interval.
    """

    def __init__(self) -> None:
        self.controls_s = Histogram(REQUEST_BOUNDS)
        self.responses_s = Histogram(REQUEST_BOUNDS)
        self.events_s = Histogram(REQUEST_BOUNDS)
        self.intervals_s = Histogram(REQUEST_BOUNDS)

    def responded(self, seconds: float, responses: int = 1, events: int = 0) -> None:
        """Record responses that were sent together, dividing the duration equally among them."""
        self.responses_s.observe(seconds / responses, responses)
        # Count at least one event per response. etcd divides by zero here, which makes its sum infinite.
        self.events_s.observe(seconds / max(events, responses), responses)


class MemberMetrics:
    """All counters and histograms of a member since it started.

    Attributes:
        applied: apply durations, by request kind and success.
    """

    def __init__(self) -> None:
        self.applied: defaultdict[tuple[str, bool], Histogram] = defaultdict(
            partial(Histogram, _APPLY_BOUNDS)
        )
        self.requests = RequestTimes()
        self.reads = ReadTimes()
        self.watching = WatchTimes()
        self.loop_delays_s = Histogram(doubling(0.001, 14))
        self.slow_applies = 0
        self.leader_changes = 0
        self.proposals_failed = 0
        self.late_heartbeats = 0
        self.leases_expired = 0
        self.installing_snapshot = 0
        self.promotions = 0
        self.failed_promotions: dict[str, int] = {}
        self.received_databases_s = Histogram(doubling(0.1, 10))
        self.received_database_syncs_s = Histogram(doubling(0.001, 14))

    def batch_applied(self, kinds: list[RequestKind], took_s: float, now: float) -> None:
        """Count the requests of a batch that has been applied, and reset the counts of `kinds`."""
        requests = 0
        for kind in kinds:
            requests += kind.applied
        for kind in kinds:
            succeeded = kind.applied - kind.failed
            if succeeded:
                self.applied[kind.name, True].observe(took_s / requests, succeeded)
            if kind.failed:
                self.applied[kind.name, False].observe(took_s / requests, kind.failed)
            kind.applied = 0
            kind.failed = 0
        kinds.clear()
        self.requests.batch_ended(now)

    def range_ended(self, arrived: float, began: float, now: float, *, success: bool = True) -> None:
        """Record the latency of a Range, given when it arrived and when it began executing."""
        self.reads.observe(now - began, success=success)
        self.requests.observe("range", now - arrived, success=success)
