"""The Usage service (etcdpy.Usage), an etcdpy extension that reports what takes up database space."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import auth_info, check_admin
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Kind, Method, OnLearner
from etcdpy.api.rpc.services.base import Service
from etcdpy.proto.usage_pb2 import UsageReport, UsageRequest, UsageResponse
from etcdpy.state.auth import NO_USER, PermissionDenied
from etcdpy.state.usage.sums import check_request

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView


class Usage(Service):
    """Scans this member's store. A scan works without a quorum and while alarms are active."""

    def methods(self) -> list[Method]:
        return [Method("/etcdpy.Usage/Scan", Kind.SERVER_STREAM, self.scan, OnLearner.ALWAYS)]

    def scan(self, call: Call, data: bytes) -> None:
        """Run a scan. Stream progress updates, followed by the report."""
        request = decode_request(UsageRequest, data)
        check_admin(self._member, call)
        try:
            check_request(request)
        except ValueError as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"etcdserver: {error}") from None
        self._member.scan_usage(request, _Responses(self._member, call))


class _Responses:
    """Sends the results of a scan to a call. Implements `UsageCaller`."""

    def __init__(self, member: MemberView, call: Call) -> None:
        self._member = member
        self._call = call
        self._user = auth_info(member, call) if member.state.auth.is_enabled else NO_USER

    @property
    def is_gone(self) -> bool:
        return self._call.closed

    def progress(self, scanned_keys: int) -> None:
        if not self._call.pending_bytes:
            self._call.send(UsageResponse(scanned_keys=scanned_keys).SerializeToString())

    def finish(self, result: UsageReport | Exception) -> None:
        # The report can name keys that were written during the scan, after its user has lost the root role.
        if not self._member.state.auth.is_admin(self._user):
            result = PermissionDenied()
        if isinstance(result, UsageReport):
            self._call.send(UsageResponse(report=result).SerializeToString())
            self._call.finish()
        else:
            self._call.fail(to_rpc_error(result))
