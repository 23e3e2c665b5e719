"""The Usage service (etcdpy.Usage), an etcdpy extension that reports what takes up database space."""

from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import check_read, user_info
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.api.rpc.services.base import Service
from etcdpy.foundation.key_prefixes import prefix_end
from etcdpy.proto.usage_pb2 import DatabaseUsage, UsageReport, UsageRequest, UsageResponse
from etcdpy.proto.wire.kv_requests import DecodedRange
from etcdpy.state.auth.errors import PermissionDenied
from etcdpy.state.auth.store import ROOT, Account
from etcdpy.state.usage.sums import check_request
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView


class Usage(Service):
    """Scans this member's store. A scan works without a quorum and while alarms are active."""

    def methods(self) -> list[Method]:
        return [Method("/etcdpy.Usage/Scan", RpcType.SERVER_STREAM, self.scan, OnLearner.ALWAYS)]

    def scan(self, call: Call, data: bytes) -> None:
        """Run a scan. Stream progress updates, followed by the report."""
        request = decode_request(UsageRequest, data)
        responses = _Responses(self._member, call, request.prefix)
        try:
            check_request(request)
        except ValueError as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"etcdserver: {error}") from None
        self._member.scan_usage(request, responses)


class _Responses:
    """Sends the results of a scan to a call. Implements `UsageCaller`.

    The caller must have the role root, or be allowed to read the prefix. Otherwise this raises an AuthError.
    """

    def __init__(self, member: MemberView, call: Call, prefix: bytes) -> None:
        self._member = member
        self._call = call
        self._keys = (prefix or b"\0", prefix_end(prefix))
        self._account: Account | None = None
        auth = member.state.auth
        if auth.is_enabled:
            info = user_info(member, call)
            if not auth.is_admin(info):
                check_read(member, call, DecodedRange(*self._keys, None))
            self._account = auth.account_of(info.username)

    @property
    def is_gone(self) -> bool:
        return self._call.closed

    def progress(self, scanned_keys: int) -> None:
        if not self._call.pending_bytes and self._may_read():
            self._call.send(UsageResponse(scanned_keys=scanned_keys).SerializeToString())

    def finish(self, result: UsageReport | Exception) -> None:
        # The report can name keys that were written during the scan, after its user has lost the permission.
        if not self._may_read():
            result = PermissionDenied()
        if isinstance(result, UsageReport):
            response = UsageResponse(report=result)  # a copy, because callers share a scan
            auth = self._member.state.auth
            if auth.is_enabled and not (self._account and auth.has_role(self._account.username, ROOT)):
                response.report.database.CopyFrom(_without_sizes(result.database))
            self._call.send(response.SerializeToString())
            self._call.finish()
        else:
            self._call.fail(to_rpc_error(result))

    def _may_read(self) -> bool:
        auth = self._member.state.auth
        return not auth.is_enabled if self._account is None else auth.may_read(self._account, *self._keys)


def _without_sizes(database: DatabaseUsage) -> DatabaseUsage:
    """Return only what a reader of any key can find out. The sizes would tell about other keys."""
    return DatabaseUsage(
        member_id=database.member_id,
        revision=database.revision,
        compact_revision=database.compact_revision,
        is_compacting=database.is_compacting,
    )
