"""What members and clients share for `etcdpyctl top`: the limits of a request, and the measure of load."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.proto.top_pb2 import TopRequest

# The heaviest row is the one with the greatest *load*, whose unit is one byte received or sent. The following
# are rough ratios of CPU time.
REQUEST_LOAD: Final = 4096
EVENT_LOAD: Final = 1024
# An idle watcher costs only memory. This keeps a client with thousands of them in the tables.
WATCHER_LOAD: Final = 16

# The numbers in a `TopRow`.
SUMS: Final = ("requests", "failures", "received_bytes", "sent_bytes", "watchers", "events")
REPORTED_ROWS_MAX: Final = 250
DURATION_MS_MIN: Final = 100
DURATION_MS_MAX: Final = 3_600_000
DEPTH_MAX: Final = 64
SEPARATOR_BYTES_MAX: Final = 64


def check_request(request: TopRequest) -> None:
    """Raise ValueError if a request is invalid."""
    if not DURATION_MS_MIN <= request.duration_ms <= DURATION_MS_MAX:
        raise ValueError("the duration must be from 100ms to 1h")
    if not 1 <= request.depth <= DEPTH_MAX:
        raise ValueError(f"the depth must be from 1 to {DEPTH_MAX}")
    if not 0 < len(request.separator) <= SEPARATOR_BYTES_MAX:
        raise ValueError(f"the separator must have 1 to {SEPARATOR_BYTES_MAX} bytes")
