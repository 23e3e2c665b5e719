"""Counts a call that was cancelled or has expired against its connection's limits, until its work ends.

A reset frees the stream at once, but a proposal, a read that waits for a quorum or a place in a queue lives
on, and so does the request's memory. All such work refers to its call, and an ended call is in no reference
cycle. The work has therefore ended when Python frees the call, and no service has to report that. A
bidirectional stream is counted only if its metadata is large, because its service stops when it is cancelled.

This module is not compiled, because it relies on `__del__`.
"""

from typing import Final

lazy from etcdpy.api.rpc.port.http2_call import Http2Call
lazy from etcdpy.api.rpc.port.http2_calls import GrpcConnection

# Calls of a closed connection that are cancelled in one scheduler step.
CANCELS_PER_STEP: Final = 256
UNCOUNTED_STREAM_BYTES_MAX: Final = 8 * 1024


class Remains:
    """The share of the limits that an abandoned call holds. Only that call may refer to this object."""

    __slots__ = ("_calls", "_connection", "_size")

    def __init__(self, connection: GrpcConnection, size: int, *, is_unary: bool) -> None:
        self._connection = connection
        self._size = size
        # The router's lists keep ended streams for up to an election timeout, although they do no work.
        self._calls = int(is_unary)
        self._count(1)

    def __del__(self) -> None:
        self._count(-1)

    def _count(self, sign: int) -> None:
        connection = self._connection
        connection.abandoned_calls += sign * self._calls
        connection.abandoned_bytes += sign * self._size
        connection.request_bytes += sign * self._size
        connection.shared.request_bytes += sign * self._size


def cancel_in_steps(connection: GrpcConnection, calls: list[Http2Call]) -> None:
    """Cancel the calls of a closed connection. Cancelling 100,000 at once would stall the event loop."""
    for _ in range(min(len(calls), CANCELS_PER_STEP)):
        calls.pop().cancel()
    if calls:
        connection.work.add(lambda: cancel_in_steps(connection, calls))
    else:
        connection.batching_calls.clear()
        connection.client.drop_ended_calls()
        connection.shared.wake()
