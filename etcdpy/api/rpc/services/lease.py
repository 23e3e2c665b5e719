"""The Lease service (etcdserverpb.Lease): grants, revokes, renews and lists leases.

Grants and revocations go through Raft. Only the leader knows the remaining TTL of a lease.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import check_lease_keys, check_renewal, check_user, may_delete, user_info
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.api.rpc.services.base import Service, run_read
from etcdpy.proto.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
)
from etcdpy.proto.wire.responses import encode_renewal
from etcdpy.server.interfaces.errors import NoSpace, Stopped
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.requests.lease_lists import Listings, list_leases
from etcdpy.state.auth.errors import AuthOldRevision
from etcdpy.state.lease import LeaseNotFound

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView

# Reading from a keepalive stream pauses when queued renewals or unsent response bytes reach these limits.
QUEUED_RENEWALS_MAX: Final = 128
PENDING_BYTES_MAX: Final = 128 * 1024
# Maximum renewals that one stream may have in flight to the leader: 2,500 per second at a 50 ms round trip.
RUNNING_RENEWALS_MAX: Final = 128
# Maximum running or finished renewals that one stream holds back to keep its responses in order.
HELD_REPLIES_MAX: Final = 2048


class Lease(Service):
    """Handles lease RPCs."""

    def __init__(self, member: MemberView) -> None:
        super().__init__(member)  # mypyc leaks instances that inherit `__init__`
        self._listings = Listings(member.work)

    def methods(self) -> list[Method]:
        service = "/etcdserverpb.Lease/"
        return [
            Method(service + "LeaseGrant", RpcType.UNARY, self.grant, writes=True),
            Method(service + "LeaseRevoke", RpcType.UNARY, self.revoke),
            Method(service + "LeaseKeepAlive", RpcType.BIDI_STREAM, self.keep_alive),
            Method(service + "LeaseTimeToLive", RpcType.UNARY, self.time_to_live),
            Method(service + "LeaseLeases", RpcType.UNARY, self.leases),
        ]

    def grant(self, call: Call, data: bytes) -> None:
        """Create a lease. If the requested ID is 0, this member chooses one."""
        request = decode_request(LeaseGrantRequest, data)
        member = self._member
        if not member.has_space(request):
            raise NoSpace
        while request.ID == 0:
            request.ID = member.request_ids.next_lease_id()
        check_user(member, call)
        self.propose(call, "lease_grant", request)

    def revoke(self, call: Call, data: bytes) -> None:
        """Revoke a lease and delete its keys."""
        request = decode_request(LeaseRevokeRequest, data)
        check_user(self._member, call)
        self.check_room_to_delete(call, request)
        member = self._member
        state = member.state
        if not state.damage.is_healthy and (not state.auth.is_enabled or may_delete(member, call, request)):
            propose = partial(self.propose, call, "lease_revoke", request)
            member.guard.check_revoke(request.ID, partial(run_read, call, propose))
        else:
            self.propose(call, "lease_revoke", request)

    def keep_alive(self, call: Call, data: bytes) -> None:
        """Renew a lease for each message on the stream."""
        _KeepAliveStream(self._member, self.header, call).start()

    def time_to_live(self, call: Call, data: bytes) -> None:
        """Respond with the remaining TTL of a lease, and with its keys if they were requested."""
        request = decode_request(LeaseTimeToLiveRequest, data)
        member = self._member
        check_user(member, call)
        if request.keys:
            call.client.read_in_turn(call, partial(self._list_keys, call, data, request))
        else:
            member.lease_time_to_live(request, partial(self.send_result, call))

    def _list_keys(
        self, call: Call, data: bytes, request: LeaseTimeToLiveRequest, end: Callable[[], None]
    ) -> None:
        member = self._member
        auth_revision = None
        if member.state.auth.is_enabled:
            user_info(member, call)
            if self._awaits_leases(call, data, self.time_to_live):
                end()
                return
            check_lease_keys(member, call, [request.ID])
            auth_revision = member.state.auth.revision

        def done(result: Result) -> None:
            self._send_keys(call, auth_revision, result)
            end()

        member.lease_time_to_live(request, done)

    def _send_keys(self, call: Call, auth_revision: int | None, result: Result) -> None:
        """Send a lease's keys, or fail if auth was enabled or changed while we waited for the leader."""
        auth = self._member.state.auth
        if auth.is_enabled and auth.revision != auth_revision and result.error is None:
            result = Result(error=AuthOldRevision())
        self.send_result(call, result)

    def leases(self, call: Call, data: bytes) -> None:
        """Respond with the ids of all leases in this member's applied state."""
        member = self._member
        check_user(member, call)
        call.client.read_in_turn(call, partial(self._list_leases, call, data))

    def _list_leases(self, call: Call, data: bytes, end: Callable[[], None]) -> None:
        member = self._member
        if self._awaits_leases(call, data, self.leases):
            end()
            return
        response = LeaseLeasesResponse()
        revision = member.state.store.revision
        lessor = member.state.lessor
        pieces: list[bytes] = []

        def add(lease_ids: list[int]) -> None:
            if member.state.lessor is not lessor:
                raise Stopped  # a snapshot has replaced the keys on which the permissions depend
            if member.state.auth.is_enabled:
                check_lease_keys(member, call, lease_ids)
            for lease_id in lease_ids:
                response.leases.add(ID=lease_id)
            pieces.append(response.SerializeToString())
            response.Clear()

        def listed(error: Exception | None) -> None:
            if error is None:
                call.reply(self.header(revision) + b"".join(pieces))
            else:
                call.fail_with(error)
            end()

        self._listings.run(list_leases(lessor.leases(), member.work.rows_max, add), listed)

    def _awaits_leases(self, call: Call, data: bytes, method: Callable[[Call, bytes], None]) -> bool:
        """Return whether leases are still being loaded from a snapshot. If so, retry `method` afterwards."""
        lessor = self._member.state.lessor
        if not lessor.is_loading:
            return False
        lessor.when_loaded(
            partial(self._member.work.add, partial(run_read, call, partial(method, call, data)))
        )
        return True


class _Reply:
    """A placeholder in the response queue for one renewal. It is empty until the renewal completes."""

    __slots__ = ("data", "error")

    def __init__(self, data: bytes = b"", error: Exception | None = None) -> None:
        self.data = data
        self.error = error


class _KeepAliveStream:
    """One LeaseKeepAlive stream. Renewals run concurrently, but responses are sent in request order."""

    def __init__(self, member: MemberView, header: Callable[[int], bytes], call: Call) -> None:
        self._member = member
        self._header = header
        self._call = call
        self._queue: list[int] = []
        self._replies: list[_Reply] = []
        self._running = 0
        self._is_advancing = False
        self._is_awaiting_keys = False
        self._has_ended = False
        self._half_closed = False
        self._paused = False

    def start(self) -> None:
        self._call.on_message = self._on_message
        self._call.on_half_close = self._on_half_close
        self._call.on_cancel = self._end
        self._call.on_writable = self._advance

    def _on_message(self, data: bytes) -> None:
        call = self._call
        try:
            lease_id = decode_request(LeaseKeepAliveRequest, data).ID
        except FAULTS as error:
            call.fail(to_rpc_error(error, in_stream=True))
            return
        if not self._queue and self._may_renew():
            self._renew(lease_id, data)
            return
        self._queue.append(lease_id)
        if len(self._queue) >= QUEUED_RENEWALS_MAX and not self._paused:
            self._paused = True
            call.pause_reading()

    def _on_half_close(self) -> None:
        self._half_closed = True
        self._advance()

    def _end(self) -> None:
        self._has_ended = True
        self._queue.clear()
        self._replies.clear()

    def _advance(self) -> None:
        """Send the completed responses in order, and start queued renewals."""
        # Guard against recursion: `renew_lease` may call back synchronously for every queued renewal.
        if self._is_advancing:
            return
        self._is_advancing = True
        try:
            self._send_replies()
            while self._queue and self._may_renew():
                self._renew(self._queue.pop(0))
                self._send_replies()
        finally:
            self._is_advancing = False
        if self._has_ended:
            return
        if self._paused and len(self._queue) < QUEUED_RENEWALS_MAX // 2:
            self._paused = False
            self._call.resume_reading()
        if self._half_closed and not self._queue and not self._replies:
            self._call.finish()

    def _send_replies(self) -> None:
        replies = self._replies
        while replies and (replies[0].data or replies[0].error is not None):
            reply = replies.pop(0)
            if reply.error is None:
                self._call.send(reply.data)
            else:
                self._end()
                self._call.fail(to_rpc_error(reply.error))

    def _may_renew(self) -> bool:
        return (
            self._running < RUNNING_RENEWALS_MAX
            and len(self._replies) < HELD_REPLIES_MAX
            and self._call.pending_bytes < PENDING_BYTES_MAX
            and not self._has_ended
            and not self._awaits_keys()
        )

    def _awaits_keys(self) -> bool:
        """Return whether permission checks must wait for the leases' keys to be loaded from a snapshot."""
        state = self._member.state
        if not (state.lessor.is_loading and state.auth.is_enabled):
            return False
        if not self._is_awaiting_keys:
            self._is_awaiting_keys = True
            state.lessor.when_loaded(partial(self._member.work.add, self._keys_loaded))
        return True

    def _keys_loaded(self) -> None:
        self._is_awaiting_keys = False
        self._advance()

    def _renew(self, lease_id: int, request: bytes = b"") -> None:
        member = self._member
        call = self._call
        state = member.state
        if state.auth.is_enabled:
            try:
                check_renewal(member, call, lease_id)
            except FAULTS as error:
                self._replies.append(_Reply(error=member.guard.explain(error)))
                self._advance()
                return
        # etcd reads the revision before it renews the lease.
        header = self._header(state.store.revision)
        ttl = member.maybe_renew_lease(lease_id)
        if ttl is None:
            self._renew_later(lease_id, header)
        elif self._replies:
            self._replies.append(_Reply(encode_renewal(header, lease_id, ttl, request)))
        else:
            call.send(encode_renewal(header, lease_id, ttl, request))

    def _renew_later(self, lease_id: int, header: bytes) -> None:
        """Renew a lease asynchronously. This is usually needed because this member is not the leader."""
        reply = _Reply()
        self._replies.append(reply)
        self._running += 1

        def done(result: Result) -> None:
            self._running -= 1
            if isinstance(result.error, LeaseNotFound):
                reply.data = header + LeaseKeepAliveResponse(ID=lease_id).SerializeToString()
            elif result.error is not None:
                reply.error = result.error
            else:
                assert result.response is not None, f"renewal of lease {lease_id:x} without response"
                reply.data = header + result.response.SerializeToString()
            self._advance()

        self._member.renew_lease(lease_id, done)
