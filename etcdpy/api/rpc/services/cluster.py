"""The Cluster service (etcdserverpb.Cluster): lists and changes members. Responses carry no revision."""

from functools import partial
from typing import Any

from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.api.rpc.grpc.permissions import check_admin, check_user, token_of
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.api.rpc.services.base import Service, run_read
from etcdpy.proto.rpc_pb2 import (
    MemberAddRequest,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
)
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.server.interfaces.proposals import Result


class Cluster(Service):
    """Handles cluster membership RPCs."""

    def methods(self) -> list[Method]:
        service = "/etcdserverpb.Cluster/"
        return [
            Method(service + "MemberAdd", RpcType.UNARY, partial(self._change, MemberAddRequest)),
            Method(service + "MemberRemove", RpcType.UNARY, partial(self._change, MemberRemoveRequest)),
            Method(service + "MemberUpdate", RpcType.UNARY, partial(self._change, MemberUpdateRequest)),
            Method(service + "MemberList", RpcType.UNARY, self.member_list, while_damaged=True),
            Method(service + "MemberPromote", RpcType.UNARY, partial(self._change, MemberPromoteRequest)),
        ]

    def member_list(self, call: Call, data: bytes) -> None:
        check_user(self._member, call)

        def read() -> None:
            self.respond(call, MemberListResponse(members=self._member.member_list()), 0)

        if decode_request(MemberListRequest, data).linearizable:
            # A halted member applies no entries. Its list may be out of date, and it cannot catch up.
            if self._member.guard.is_halted:
                self._member.guard.check_serving()
            self._member.confirm_read(partial(run_read, call, read))
        else:
            read()

    def _change(self, request_type: type[Any], call: Call, data: bytes) -> None:
        """Add a member, remove it permanently, replace its peer URLs, or promote a learner to a voter."""
        request = decode_request(request_type, data)
        check_admin(self._member, call)
        token = (token_of(call) or "") if self._member.state.auth.is_enabled else ""

        def changed(result: Result) -> None:
            if result.error is not None:
                call.fail(to_rpc_error(result.error))
                return
            assert result.response is not None, f"{call.path} without response"
            self.respond(call, result.response, 0)

        self._member.change_members(request, changed, token, call)
