"""Forwards the renewals of a LeaseKeepAlive stream without waiting for each response.

Each client stream gets its own streams to the cluster, because an error ends a whole stream. If one of them
breaks, its unanswered renewals are repeated at the next member. This is safe, because a client measures the
TTL from when it sent its request.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

import grpc

from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.services.lease import PENDING_BYTES_MAX
from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, EtcdError
from etcdpy.client.transport.persistent_stream import PersistentStream
from etcdpy.commands.proxy.grpc.cluster import TIMEOUT_S, ClusterClient, rpc_error
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.client.transport.caller import Caller

# Reading from a client pauses at this many unanswered renewals. With a round trip of 200 ms, that still
# allows 10,000 renewals a second.
UNANSWERED_MAX: Final = 2048
# Once all clients together have `TOTAL_MAX` unanswered renewals (about 50 MB), each may have only this many.
UNANSWERED_MIN: Final = 16
TOTAL_MAX: Final = 65_536
# grpcio moves one message of a stream for each wake-up of its thread, so a backlog needs less CPU time on
# several streams. A client gets another stream for each `BACKLOG_PER_STREAM` unanswered renewals.
STREAMS_MAX: Final = 8
BACKLOG_PER_STREAM: Final = 64
# Idle streams to the cluster close after this time, because a member limits the streams of a connection.
IDLE_S: Final = 1.0


class Renewals:
    """The LeaseKeepAlive method.

    Attributes:
        unanswered: the number of renewals of all clients that wait for the cluster.
    """

    def __init__(self, cluster: ClusterClient) -> None:
        self.cluster = cluster
        self.unanswered = 0

    def keep_alive(self, call: Call, data: bytes) -> None:
        """Serve one client stream."""
        ClientRenewals(self, call)


@dataclass(slots=True)
class Renewal:
    """One request of a client, and its outcome once that is known."""

    lease_id: int
    outcome: bytes | EtcdError | None = None


class ClientRenewals:
    """One client stream. Its responses are sent in the order of its requests."""

    def __init__(self, renewals: Renewals, call: Call) -> None:
        self._loop = asyncio.get_running_loop()
        self._renewals = renewals
        self._call = call
        self._unanswered: deque[Renewal] = deque()
        self._streams: deque[RenewalStream] = deque()
        self._is_half_closed = False
        self._active_at = 0.0
        """The time of the last response, or of a later request that found no unanswered ones."""
        self._timer: asyncio.TimerHandle | None = None
        call.on_message = self._on_message
        call.on_half_close = self._on_half_close
        call.on_writable = self._advance
        call.on_cancel = self._end

    def _on_message(self, data: bytes) -> None:
        try:
            renewal = Renewal(decode_request(pb.LeaseKeepAliveRequest, data).ID)
            self._next_stream().add(renewal)
        except FAULTS as error:
            self._call.abort(to_rpc_error(error, in_stream=True))
            return
        except EtcdError as error:
            self._call.abort(rpc_error(error))
            return
        if not self._unanswered:
            self._active_at = self._loop.time()
        self._unanswered.append(renewal)
        self._renewals.unanswered += 1
        if self._timer is None:
            self._timer = self._loop.call_later(IDLE_S, self._check_silence)
        if self._is_full():
            self._call.pause_reading()

    def _next_stream(self) -> RenewalStream:
        streams = self._streams
        if len(streams) < STREAMS_MAX and len(self._unanswered) >= len(streams) * BACKLOG_PER_STREAM:
            streams.append(RenewalStream(self._renewals.cluster.stream_caller_for(self._call), self._advance))
        streams.rotate()
        return streams[0]

    def _on_half_close(self) -> None:
        self._is_half_closed = True
        self._advance()

    def _is_full(self) -> bool:
        limit = UNANSWERED_MAX if self._renewals.unanswered < TOTAL_MAX else UNANSWERED_MIN
        return len(self._unanswered) >= limit or self._call.pending_bytes > PENDING_BYTES_MAX

    def _advance(self) -> None:
        """Send the responses that are next in order. Then end the call, or read more if there is capacity."""
        unanswered = self._unanswered
        while unanswered and (outcome := unanswered[0].outcome) is not None:
            if isinstance(outcome, EtcdError):
                self._call.abort(rpc_error(outcome))
                return
            unanswered.popleft()
            self._renewals.unanswered -= 1
            self._active_at = self._loop.time()
            self._call.send(outcome)
        if self._is_half_closed and not unanswered:
            self._end()
            self._call.finish()
        elif not self._is_full():
            self._call.resume_reading()

    def _check_silence(self) -> None:
        """Close the streams to the cluster if they are idle, and fail the call if the cluster is silent."""
        silent_s = self._loop.time() - self._active_at
        if self._unanswered and silent_s >= TIMEOUT_S:
            for stream in list(self._streams):
                stream.time_out()
        elif self._unanswered or silent_s < IDLE_S:
            self._timer = self._loop.call_later(IDLE_S, self._check_silence)
        else:
            self._end()

    def _end(self) -> None:
        """Drop the unanswered renewals and close the streams to the cluster."""
        self._renewals.unanswered -= len(self._unanswered)
        self._unanswered.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._streams:
            self._streams.pop().abandon()


class RenewalStream(PersistentStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]):
    """A stream to the cluster, on which a member answers renewals in order.

    Args:
        on_outcome: is called after a renewal has got its outcome.
    """

    def __init__(self, caller: Caller, on_outcome: Callable[[], None]) -> None:
        super().__init__(caller, rpcs.LEASE_KEEP_ALIVE, "renewals")
        self._on_outcome = on_outcome
        self._unanswered: deque[Renewal] = deque()
        self._endpoint = caller.current_endpoint
        self._is_used = False
        self._is_probing = False
        """Whether only the first unanswered renewal was sent, because the previous stream has failed."""

    def add(self, renewal: Renewal) -> None:
        """Send a renewal. Raises Closed."""
        self.ensure_running()
        self._is_used = True
        if not self._is_probing or not self._unanswered:
            self._send_renewal(renewal)
        self._unanswered.append(renewal)

    def time_out(self) -> None:
        """Fail the unanswered renewals, if any, and let later streams try another member."""
        if self._unanswered:
            self.caller.mark_failed(self._endpoint)
            timeout = DeadlineExceeded("Deadline Exceeded", grpc.StatusCode.DEADLINE_EXCEEDED)
            self.on_failure(self.last_error or timeout)

    def abandon(self) -> None:
        """Drop the unanswered renewals and close the stream."""
        self._unanswered.clear()
        self._is_used = False
        self.close_if_idle()

    def _send_renewal(self, renewal: Renewal) -> None:
        self.send(pb.LeaseKeepAliveRequest(ID=renewal.lease_id))

    # Hooks of `PersistentStream`.

    def is_needed(self) -> bool:
        return self._is_used

    def on_open(self) -> None:
        # grpcio loses the status of a stream that ends during a write. After an error, a single request
        # therefore finds out whether the member refuses it, for example because of its token.
        self._is_probing = self.last_error is not None
        self._endpoint = self.caller.current_endpoint
        for renewal in islice(self._unanswered, 1 if self._is_probing else None):
            self._send_renewal(renewal)

    def on_response(self, response: pb.LeaseKeepAliveResponse) -> None:
        if not self._unanswered:
            return  # the client has left
        self._unanswered.popleft().outcome = response.SerializeToString()
        if self._is_probing:
            self._is_probing = False
            for renewal in self._unanswered:
                self._send_renewal(renewal)
        self._on_outcome()

    def on_failure(self, error: EtcdError) -> None:
        for renewal in self._unanswered:
            renewal.outcome = error
        self.abandon()
        self._on_outcome()
