"""What members and clients share for `etcdpyctl top`: the limits of a request, and the tables."""

from typing import Final

lazy from etcdpy.proto.top_pb2 import TopRequest

TOP: Final = "/etcdpy.Top/Count"
# The lists of a `TopResponse`, and the fields that name a row in each.
TABLES: Final = {
    "users": ("user",),
    "addresses": ("address",),
    "methods": ("method",),
    "prefixes": ("prefix",),
    "connections": ("user", "address", "method", "prefix"),
}
# The numbers in a `TopRow`.
SUMS: Final = ("requests", "failures", "received_bytes", "sent_bytes", "watchers", "events", "load")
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
