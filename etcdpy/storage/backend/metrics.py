"""Metrics of a backend. They are preserved when a snapshot replaces the backend.

Only the committer thread updates the commit metrics. It takes no lock, so a scrape may miss a commit that is
still being recorded.
"""

from etcdpy.foundation.metrics import Histogram, doubling


class BackendMetrics:
    """Backend durations in seconds. `writes_s` covers only LMDB's commit call, including its fsync."""

    __slots__ = ("commits_s", "defragmenting", "defragments_s", "snapshots_s", "writes_s")

    def __init__(self) -> None:
        self.commits_s = Histogram(doubling(0.001, 14))
        self.writes_s = Histogram(doubling(0.001, 14))
        self.defragments_s = Histogram(doubling(0.1, 13))
        self.defragmenting = 0
        self.snapshots_s = Histogram(doubling(0.01, 17))
