"""Metrics of the log and the snapshot files.

Updates take no lock, so a scrape may miss a save that is still being recorded.
"""

from etcdpy.foundation.metrics import Histogram, doubling

_BOUNDS = doubling(0.001, 14)


class WalMetrics:
    """Write and fsync durations in seconds, and the number of bytes written."""

    __slots__ = ("syncs_s", "writes_s", "written_bytes")

    def __init__(self) -> None:
        self.written_bytes = 0
        self.writes_s = Histogram(_BOUNDS)
        self.syncs_s = Histogram(_BOUNDS)


class SnapshotFilesMetrics:
    """Durations of saving a snapshot file, in seconds: encoding, fsync and total."""

    __slots__ = ("encodes_s", "saves_s", "syncs_s")

    def __init__(self) -> None:
        self.encodes_s = Histogram(_BOUNDS)
        self.syncs_s = Histogram(_BOUNDS)
        self.saves_s = Histogram(_BOUNDS)
