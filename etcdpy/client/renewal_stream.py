"""Sends the single renewals of `keep_alive` and `keep_alive_once`, on one stream if many run at once.

An RPC for each of thousands of renewals would occupy the event loop for so long that other leases expire.
The background renewals have another stream, because a server ends a stream if it refuses one renewal.
"""

import time
from collections import deque
from dataclasses import dataclass
from typing import Final

import grpc

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, EtcdError
from etcdpy.client.transport.persistent_stream import PersistentStream
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport import Condition
lazy from etcdpy.client.transport.caller import Caller, Timeout

# Up to this many concurrent renewals get their own RPCs, which need no background thread or task.
OWN_RPCS_MAX: Final = 16


@dataclass(slots=True, eq=False)
class _Renewal:
    """One renewal on the stream. `ttl_s` stays None if the stream fails."""

    lease_id: int
    changed: Condition
    ttl_s: int | None = None
    sent_at: float = 0.0
    responses_before: int = 0
    """The number of responses that had arrived at `sent_at`."""


class RenewalStream(PersistentStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]):
    """Renews leases once. The stream is open only while renewals wait for it."""

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller, rpcs.LEASE_KEEP_ALIVE, "renewal")
        self._own_rpcs: set[object] = set()
        self._waiting: dict[_Renewal, None] = {}
        self._sent: dict[int, deque[_Renewal]] = {}
        """The unanswered renewals on this stream, by lease id."""
        self._responses = 0

    async def renew(self, lease_id: int, timeout: Timeout, endpoint: str | None) -> int:
        """Renew a lease and return its TTL, which is 0 or less if it does not exist. Raises EtcdError."""
        if endpoint is None and len(self._own_rpcs) >= OWN_RPCS_MAX:
            deadline = self.caller.deadline(timeout)
            if (ttl_s := await self._renew_on_stream(lease_id, _left(deadline))) is not None:
                return ttl_s
            timeout = _left(deadline)  # the stream's error may concern another lease
        self._own_rpcs.add(call_id := object())
        try:
            response = await self.caller.call(
                rpcs.LEASE_KEEP_ALIVE,
                pb.LeaseKeepAliveRequest(ID=lease_id),
                timeout=timeout,
                endpoint=endpoint,
                repeatable=True,  # the TTL counts from the first attempt, so a retry only adds time
            )
        finally:
            self._own_rpcs.discard(call_id)
        return response.TTL

    async def _renew_on_stream(self, lease_id: int, timeout: float | None) -> int | None:
        """Return the lease's TTL, or None if the stream has failed."""
        with self.lock:
            self.ensure_running()
            renewal = _Renewal(lease_id, self.caller.transport.new_condition(self.lock))
            self._waiting[renewal] = None
            self._send_renewal(renewal)
        try:
            if await renewal.changed.wait_for(lambda: renewal not in self._waiting, timeout):
                return renewal.ttl_s
            self._leave_silent_member(renewal, timeout or 0.0)
            text = f"lease {lease_id:x} was not renewed in time"
            raise self.last_error or DeadlineExceeded(text, grpc.StatusCode.DEADLINE_EXCEEDED)
        finally:
            with self.lock:
                self._end(renewal)
                self.close_if_idle()

    def _leave_silent_member(self, renewal: _Renewal, timeout: float) -> None:
        """Move to the next endpoint if nothing has arrived since a renewal that has timed out was sent.

        A renewal that has spent most of its time on an earlier stream says nothing about this member.
        """
        with self.lock:
            target = self._target
            if self._stream is None or target is None or len(self.caller.endpoints) == 1:
                return
            waited_s = time.monotonic() - renewal.sent_at
            if self._responses > renewal.responses_before or not 0 < timeout / 2 <= waited_s:
                return
            self.reopen()
        self.caller.mark_failed(target)  # the stream does that only if other renewals still need it

    def _send_renewal(self, renewal: _Renewal) -> None:
        if self._stream is not None:
            renewal.sent_at = time.monotonic()
            renewal.responses_before = self._responses
            self._sent.setdefault(renewal.lease_id, deque()).append(renewal)
            self.send(pb.LeaseKeepAliveRequest(ID=renewal.lease_id))

    def _end(self, renewal: _Renewal) -> None:
        self._waiting.pop(renewal, None)
        renewal.changed.notify()

    # Hooks of `PersistentStream`.

    def is_needed(self) -> bool:
        return bool(self._waiting)

    def on_open(self) -> None:
        self._sent.clear()
        for renewal in self._waiting:
            self._send_renewal(renewal)

    def on_response(self, response: pb.LeaseKeepAliveResponse) -> None:
        self.confirm_token()
        self._responses += 1
        if (renewals := self._sent.get(response.ID)) is None:
            return
        renewal = renewals.popleft()
        if not renewals:
            del self._sent[response.ID]
        renewal.ttl_s = response.TTL
        self._end(renewal)

    def on_failure(self, error: EtcdError) -> None:
        for renewal in list(self._waiting):
            self._end(renewal)

    def after_fork(self) -> None:
        """Forget the renewals of the parent's threads."""
        super().after_fork()
        self._own_rpcs = set()
        self._waiting = {}
        self._sent = {}


def _left(deadline: float | None) -> float | None:
    return None if deadline is None else max(deadline - time.monotonic(), 0.0)
