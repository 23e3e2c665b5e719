"""Base class of the gRPC services: encodes response headers, proposes requests and sends their results."""

from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from etcdpy.api.rpc.grpc.errors import FAULTS, Unprocessed, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import auth_info, may_delete
from etcdpy.api.rpc.grpc.request_decoding import encode_canonical
from etcdpy.proto.wire.responses import EncodedResponse, HeaderEncoder
from etcdpy.state.auth import NO_USER

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.server.interfaces.proposals import Done, Response, Result
    from etcdpy.server.space.delete_size import DeletingRequest

# Code compiled by mypyc looks an imported name up at each use. This `Final` alias avoids the lookup.
_NO_USER: Final = NO_USER


@mypyc_attr(allow_interpreted_subclasses=True)
class Service:
    """Base class of the services of a member."""

    def __init__(self, member: MemberView) -> None:
        self._member = member
        self._headers = HeaderEncoder(member.cluster_id, member.member_id)

    def header(self, revision: int) -> bytes:
        """Return the encoded header field of a response. Revision 0 is left out."""
        return self._headers.encode(revision, self._member.raft_term)

    def respond(self, call: Call, response: Response, revision: int) -> None:
        """Send a response, prepending the encoded header. `response.header` must be unset."""
        call.reply(self.header(revision) + response.SerializeToString())

    def check_room_to_delete(self, call: Call, request: DeletingRequest) -> None:
        """Raise NoRoomToDelete if the caller may delete the keys, but there is too little free disk space.

        The check is skipped for callers without permission, because the error would reveal information about
        the keys. As in etcd, such a request is proposed anyway, and fails when it is applied.
        """
        member = self._member
        if not member.state.auth.is_enabled or may_delete(member, call, request):
            member.check_room_to_delete(request)

    def propose(self, call: Call, kind: str, request: Message, done: Done | None = None) -> None:
        """Propose a request through Raft, with the caller's identity if auth is enabled.

        Args:
            kind: the request's field in InternalRaftRequest.
            done: called with the result; by default the result is sent to the caller.
        """
        if not self.refuses_write(call):
            self.propose_canonical(call, kind, encode_canonical(request), done)

    def refuses_write(self, call: Call) -> bool:
        """Fail a call and return True if it would only wait for a stalled flush."""
        refusal = None if self._member.state.damage.is_healthy else self._member.guard.write_refusal
        if refusal is not None:
            call.fail(Unprocessed(refusal, ends_connection=True))
        return refusal is not None

    def propose_canonical(self, call: Call, kind: str, data: bytes, done: Done | None = None) -> None:
        """Propose a serialized request. It must be in canonical form (`rpc.grpc.request_decoding`)."""
        member = self._member
        client = call.client
        info = auth_info(member, call) if member.state.auth.is_enabled else _NO_USER
        cost = client.start_write(len(data))
        record = None if call.observation is None else call.observation.proposing(kind, data)

        def applied(result: Result) -> None:
            client.end_write(cost)
            if record is not None:
                record(result)
            if done is None:
                self.send_result(call, result)
            else:
                done(result)

        member.propose(kind, data, applied, info, call)

    def send_result(self, call: Call, result: Result) -> None:
        """Send the response in `result`, with a header for its revision. If it is an error, fail the call."""
        if result.error is not None:
            call.fail_with(result.error)
            return
        response = result.response
        # Both branches do the same. But mypyc compiles the first to a direct call, as it knows the class.
        if isinstance(response, EncodedResponse):
            body = response.SerializeToString()
        else:
            body = b"" if response is None else response.SerializeToString()
        call.reply(self._headers.encode(result.revision, self._member.raft_term) + body)

    def send_result_without_header(self, call: Call, result: Result) -> None:
        """Like `send_result`, but without a header, for the few etcd responses that have none."""
        if result.error is not None:
            call.fail_with(result.error)
            return
        call.reply(b"" if result.response is None else result.response.SerializeToString())


def run_read(call: Call, read: Callable[[], None], error: Exception | None = None) -> None:
    """Run `read`, and fail the RPC if it raises. If `error` is set, fail the RPC without reading."""
    if call.closed:
        return
    if error is not None:
        call.fail(to_rpc_error(error))
        return
    try:
        read()
    except FAULTS as fault:
        call.fail_with(fault)
