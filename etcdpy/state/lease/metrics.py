"""Lease counters for /metrics. They are preserved when a snapshot replaces the lessor."""

from etcdpy.foundation.metrics import Histogram, doubling


class LeaseMetrics:
    """Lease counters since the member started. `ttls_s` is a histogram of the granted TTLs."""

    __slots__ = ("granted", "renewed", "revoked", "ttls_s")

    def __init__(self) -> None:
        self.granted = 0
        self.revoked = 0
        self.renewed = 0
        self.ttls_s = Histogram(doubling(1, 24))
