"""The Cluster service (etcdserverpb.Cluster): lists and changes members. Responses carry no revision."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.api.rpc.grpc.permissions import check_admin, token_of, user_info
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Kind, Method
from etcdpy.api.rpc.services.base import Service
from etcdpy.api.rpc.services.range_call import run_read
from etcdpy.proto.rpc_pb2 import (
    MemberAddRequest,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
)

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.server.proposals import Result


class Cluster(Service):
    """Handles cluster membership RPCs."""

    def methods(self) -> list[Method]:
        """Return the methods of this service for the router."""
        service = "/etcdserverpb.Cluster/"
        return [
            Method(service + "MemberAdd", Kind.UNARY, self.member_add),
            Method(service + "MemberRemove", Kind.UNARY, self.member_remove),
            Method(service + "MemberUpdate", Kind.UNARY, self.member_update),
            Method(service + "MemberList", Kind.UNARY, self.member_list),
            Method(service + "MemberPromote", Kind.UNARY, self.member_promote),
        ]

    def member_add(self, call: Call, data: bytes) -> None:
        """Add a voter or a learner."""
        self._change(call, decode_request(MemberAddRequest, data))

    def member_remove(self, call: Call, data: bytes) -> None:
        """Remove a member. Its ID can never rejoin the cluster."""
        self._change(call, decode_request(MemberRemoveRequest, data))

    def member_update(self, call: Call, data: bytes) -> None:
        """Replace the peer URLs of a member."""
        self._change(call, decode_request(MemberUpdateRequest, data))

    def member_promote(self, call: Call, data: bytes) -> None:
        """Turn a learner into a voter."""
        self._change(call, decode_request(MemberPromoteRequest, data))

    def member_list(self, call: Call, data: bytes) -> None:
        """List the members."""
        if self._member.state.auth.is_enabled:
            user_info(self._member, call)

        def read() -> None:
            self.respond(call, MemberListResponse(members=self._member.member_list()), 0)

        if decode_request(MemberListRequest, data).linearizable:
            self._member.confirm_read(partial(run_read, call, read))
        else:
            read()

    def _change(
        self,
        call: Call,
        request: MemberAddRequest | MemberRemoveRequest | MemberUpdateRequest | MemberPromoteRequest,
    ) -> None:
        token = ""
        if self._member.state.auth.is_enabled:
            check_admin(self._member, call)
            token = token_of(call) or ""

        def changed(result: Result) -> None:
            if result.error is not None:
                call.fail(to_rpc_error(result.error))
                return
            assert result.response is not None, f"{call.path} without response"
            self.respond(call, result.response, 0)

        self._member.change_members(request, changed, token)
