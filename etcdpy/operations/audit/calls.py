"""Follows RPCs for the audit log, and decides their outcomes.

A call that has proposed something is recorded when that is applied, even if the client has left by then.
Any other call is recorded when it ends.
"""

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from etcdpy.api.rpc.grpc.errors import FAULTS, TABLE, Code, to_rpc_error
from etcdpy.api.rpc.grpc.observation import Observation
from etcdpy.api.rpc.grpc.permissions import token_of
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.foundation.collector import drop_tracebacks
from etcdpy.foundation.redaction import hide_in_user
from etcdpy.net.tls.presented import presented_name
from etcdpy.operations.audit import operations
from etcdpy.operations.audit.keys import KeyLines
from etcdpy.operations.audit.lines import id_field, key_field, range_fields
from etcdpy.operations.audit.recorder import (
    ALL,
    CHANGED,
    LACK_OF_RIGHTS,
    REFUSED,
    UNCHANGED,
    UNKNOWN,
    WRITES,
    Caller,
)
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.fast_requests import fast_decode_put
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.stepped_write import Revoked
from etcdpy.server.interfaces import errors
from etcdpy.state.auth import AuthError
from etcdpy.state.lease import LeaseError
from etcdpy.state.mvcc import Compacted, FutureRevision

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.api.rpc.grpc.router import Method
    from etcdpy.operations.audit.operations import Operation
    from etcdpy.operations.audit.recorder import Recorder
    from etcdpy.server.interfaces.proposals import Done, Response, Result

# A Txn can have 100,000 operations. This many are visited in one step of the scheduler.
STEP_LINES: Final = 256
_WRITE_KINDS: Final = {
    "put": operations.PUT,
    "delete_range": operations.DELETE,
    "txn": operations.TXN,
    "lease_grant": operations.LEASE_GRANT,
    "lease_revoke": operations.LEASE_REVOKE,
}
_USER_FIELDS: Final[dict[type, str]] = {
    pb.AuthenticateRequest: "name",
    pb.AuthUserAddRequest: "name",
    pb.AuthUserGetRequest: "name",
    pb.AuthUserDeleteRequest: "name",
    pb.AuthUserChangePasswordRequest: "name",
    pb.AuthUserGrantRoleRequest: "user",
    pb.AuthUserRevokeRoleRequest: "name",
}
_BY_PATH: Final = operations.BY_PATH
_PUT: Final = operations.PUT
_WATCH: Final = operations.WATCH
# After any other error, a proposal may have been applied, or may still be.
_CERTAIN_REFUSALS: Final[tuple[type[Exception], ...]] = (
    AuthError,
    LeaseError,
    Compacted,
    FutureRevision,
    errors.InvalidRequest,
    errors.RequestTooLarge,
    errors.TooManyRequests,
    errors.NoSpace,
    errors.Corrupt,
)
# The work of a call that ends with one of these may go on.
_UNCERTAIN_CODES: Final = frozenset((Code.CANCELED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.UNKNOWN))
_NOT_STARTED: Final = LACK_OF_RIGHTS | {TABLE[error][1] for error in (errors.NoLeader, errors.NoSpace)}


class CallAudit:
    """Creates the observations of a member's RPCs.

    Attributes:
        unfinished: the lines of large Txns that are not recorded yet.
    """

    def __init__(self, recorder: Recorder, member: MemberView) -> None:
        self.recorder = recorder
        self.member = member
        self.unfinished: set[Iterator[None]] = set()

    def observe(self, method: Method, call: Call, data: bytes) -> Observation | None:
        operation = _BY_PATH.get(call.path)
        return None if operation is None else AuditedCall(self, operation, call, data)

    def record_in_steps(self, lines: Iterator[None]) -> None:
        """Run a generator of `KeyLines`."""
        if len(list(islice(lines, STEP_LINES))) == STEP_LINES:
            self.unfinished.add(lines)
            self.member.work.add(lambda: self.record_in_steps(lines))
        else:
            self.unfinished.discard(lines)


class AuditedCall(Observation):
    """One RPC. It keeps no reference to its `Call`, which refers to it."""

    def __init__(self, audit: CallAudit, operation: Operation, call: Call, data: bytes) -> None:
        self.audit = audit
        self.operation = operation
        self.data = data
        self.error: RpcError | None = None
        self._remote = call.peer
        # A certificate never identifies the user of a gateway call, but it does say who has connected.
        is_gateway = isinstance(call, GatewayCall)
        self._certificate = presented_name(call.transport) if is_gateway else call.certificate_name or ""
        self._token = token_of(call) if call.metadata else None
        self._user = ""
        self._has_proposed = False

    def identified(self, user: str) -> None:
        self._user = user

    def caller(self) -> Caller:
        auth = self.audit.member.state.auth
        if not self._user and self._token is not None and auth.is_enabled:
            try:  # the call was refused before its token was checked
                self._user = auth.identify(self._token).username
            except AuthError:
                self._token = None
        return self.audit.recorder.caller(self._user, self._certificate, self._remote)

    def proposing(self, kind: str, data: bytes) -> Done | None:
        self._has_proposed = True
        return _Proposal(self, _WRITE_KINDS.get(kind, self.operation), data).record

    def watching(self, request: pb.WatchCreateRequest, refusal: RpcError | None) -> None:
        recorder = self.audit.recorder
        key = request.key
        range_end = request.range_end
        if refusal is None and recorder.level < ALL:
            return
        subject = range_fields(key, range_end) + self.via(_WATCH)
        outcome = UNCHANGED if refusal is None else REFUSED
        is_skipped = recorder.skips_range(key, range_end)
        recorder.record(ALL, "watch", subject, self.caller(), refusal, outcome, is_skipped=is_skipped)

    def via(self, operation: Operation) -> str:
        """Return the field that names the call, if it has started this operation for its client."""
        return "" if operation is self.operation else f',"via":"{self.operation.name}"'

    def ended(self, error: RpcError | None) -> None:
        if error is not None:
            drop_tracebacks(error)
        self.error = error
        operation = self.operation
        recorder = self.audit.recorder
        if self._has_proposed or operation is _WATCH or (error is None and operation.level > recorder.level):
            return
        request = _decode(operation, self.data)
        if error is not None:
            _hide_password(request)
        operation = operations.with_action(operation, request)
        outcome = _outcome_of_call(error, changes=operation.changes)
        if operation is operations.LOGIN:
            name = "" if request is None else request.name
            caller = Caller(name, self._certificate, self._remote, is_verified=error is None)
            recorder.record(
                operation.level, "login", "", caller, error, UNCHANGED if error is None else REFUSED
            )
        elif operation is operations.TXN and request is not None:
            lines = KeyLines(recorder, "", self.caller(), error)
            if error is not None:
                lines.whole_txn(request, outcome)
            elif recorder.level == ALL:
                self.audit.record_in_steps(lines.read_txn(request))
        else:
            is_read = operation is operations.GET and request is not None
            is_skipped = is_read and recorder.skips_range(request.key, request.range_end)
            subject = operation.subject(request)
            recorder.record(
                operation.level, operation.name, subject, self.caller(), error, outcome, is_skipped=is_skipped
            )


class _Proposal:
    """A request that a call has proposed."""

    def __init__(self, call: AuditedCall, operation: Operation, data: bytes) -> None:
        self._call = call
        self._operation = operation
        self._data = data

    def record(self, result: Result) -> None:
        call = self._call
        operation = self._operation
        failure = result.error
        recorder = call.audit.recorder
        if failure is None:
            if operation.level > recorder.level:
                return
            put = fast_decode_put(self._data) if operation is _PUT and call.operation is _PUT else None
            if put is not None:  # the usual write, without the cost of a protobuf message
                subject = key_field("key", put.key) + id_field("lease", put.lease)
                revision = f',"revision":{result.revision}'
                is_skipped = recorder.skips_range(put.key, b"")
                recorder.record(
                    WRITES,
                    "put",
                    subject,
                    call.caller(),
                    call.error,
                    CHANGED,
                    revision,
                    is_skipped=is_skipped,
                )
            else:
                self._record_applied(result.response, result.revision, call.error)
        elif isinstance(failure, errors.AppliedWithoutSpace):
            self._record_applied(failure.response, result.revision, call.error or to_rpc_error(failure))
        else:
            self._record_failed(to_rpc_error(failure), outcome_of_failure(failure))

    def _record_applied(self, response: Response | None, revision: int, error: RpcError | None) -> None:
        call = self._call
        operation = self._operation
        recorder = call.audit.recorder
        caller = call.caller()
        via = call.via(operation)
        request = _decode(operation, self._data)
        if operation is operations.TXN:
            answer = _message(response, pb.TxnResponse)
            call.audit.record_in_steps(
                KeyLines(recorder, via, caller, error).applied_txn(request, answer, revision)
            )
        elif operation is _PUT or operation is operations.DELETE:
            answer = None if operation is _PUT else _message(response, pb.DeleteRangeResponse)
            KeyLines(recorder, via, caller, error).write(request, answer, revision)
        else:
            operation = operations.with_action(operation, request)
            subject = operation.subject(request) + via
            outcome = CHANGED if operation.changes else UNCHANGED
            result = revocation_fields(response, revision)
            recorder.record(operation.level, operation.name, subject, caller, error, outcome, result)

    def _record_failed(self, error: RpcError, outcome: str) -> None:
        call = self._call
        operation = self._operation
        recorder = call.audit.recorder
        caller = call.caller()
        via = call.via(operation)
        request = _decode(operation, self._data)
        _hide_password(request)
        # Anybody can propose a request, but without a user it is refused when it is applied.
        may_apply = bool(caller.user) or not call.audit.member.state.auth.is_enabled
        if operation is not operations.TXN:
            operation = operations.with_action(operation, request)
            outcome = outcome if operation.changes else REFUSED
            subject = operation.subject(request) + via
            recorder.record(
                operation.level, operation.name, subject, caller, error, outcome, is_proposed=may_apply
            )
        elif outcome == UNKNOWN and may_apply:
            call.audit.record_in_steps(KeyLines(recorder, via, caller, error).uncertain_txn(request))
        else:
            KeyLines(recorder, via, caller, error).whole_txn(request, outcome)


def outcome_of_failure(error: Exception) -> str:
    """Return the outcome of a proposal that has ended with an error."""
    return REFUSED if isinstance(error, _CERTAIN_REFUSALS) else UNKNOWN


def revocation_fields(response: Response | None, revision: int) -> str:
    """Return the revision and the number of keys, if a revocation has deleted some."""
    keys = response.keys if isinstance(response, Revoked) else 0
    return f',"revision":{revision},"deleted":{keys}' if keys else ""


def _outcome_of_call(error: RpcError | None, *, changes: bool) -> str:
    """Return the outcome of a call that has proposed nothing through its service."""
    if error is None:
        return CHANGED if changes else UNCHANGED
    if changes and error.code in _UNCERTAIN_CODES and error.message not in _NOT_STARTED:
        return UNKNOWN
    return UNCHANGED if error.code is Code.CANCELED else REFUSED


def _decode(operation: Operation, data: bytes) -> Any:
    """Return the request, or None if it is malformed or has no fields to record."""
    if operation.request_type is None:
        return None
    try:
        return decode_request(operation.request_type, data)
    except FAULTS:
        return None


def _hide_password(request: Any) -> None:
    """Redact the user name in a failed request, which may have failed because it is `name:password`."""
    field = _USER_FIELDS.get(type(request))
    if field is not None:
        setattr(request, field, hide_in_user(getattr(request, field)))


def _message(response: Any, message_type: Any) -> Any:
    """Return a response of the applier as a protobuf message, without reading its large ranges."""
    if isinstance(response, LargeTxnResponse):
        return response.response
    if isinstance(response, message_type):
        return response
    return message_type.FromString(response.SerializeToString())
