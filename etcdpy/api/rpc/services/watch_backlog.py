"""Detects a backlog on a Watch stream, which allows merging several revisions into one response.

Unsent bytes do not prove that. A few large values have many bytes, and concurrent writes give all watches of
a stream several responses at the same moment, however fast its client reads. So the responses are counted.
"""

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.state.mvcc.watch.backlog import BACKLOG_RESPONSES, BURST_REVISIONS


class Backlog:
    """The number of responses that a stream has queued since it last had almost nothing to send."""

    def __init__(self) -> None:
        self._responses = 0

    def add(self, pending_bytes: int, responses: int) -> None:
        """Count responses that are queued behind `pending_bytes`."""
        self._responses = responses if pending_bytes <= WRITABLE_BYTES else self._responses + responses

    def is_long(self, watches: int) -> bool:
        """Return whether there are more responses than a client with `watches` has while it keeps up."""
        return self._responses >= max(BACKLOG_RESPONSES, BURST_REVISIONS * watches)
