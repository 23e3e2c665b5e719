"""Follows the requests of the v2 API for the audit log."""

from typing import Any, Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.v2.extension import V2Result
from etcdpy.api.v2.store import KEYS_ROOT, StoreFault, V2Error
from etcdpy.net.tls.presented import presented_name
from etcdpy.operations.audit import operations
from etcdpy.operations.audit.calls import outcome_of_failure
from etcdpy.operations.audit.lines import text_field
from etcdpy.operations.audit.recorder import ADMIN, ALL, CHANGED, REFUSED, UNCHANGED, WRITES, Caller, Recorder
from etcdpy.state.cluster.membership import MembershipError
lazy from etcdpy.net.http1.messages import Request as HttpRequest
lazy from etcdpy.proto.etcdserver_pb2 import Request
lazy from etcdpy.server.interfaces.proposals import Done, Result

_VIA: Final = ',"via":"v2"'
_WRITES: Final = {"PUT": "put", "POST": "put", "DELETE": "delete"}
_MEMBER_CHANGES: Final = {
    "POST": operations.MEMBER_ADD,
    "PUT": operations.MEMBER_UPDATE,
    "DELETE": operations.MEMBER_REMOVE,
}


class V2Audit:
    """Implements `V2Observer`."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    def key_request(self, http: HttpRequest, request: Request, user: str, *, is_watch: bool) -> Done:
        caller = self._caller(http, user)
        write = _WRITES.get(request.Method)
        if write is None:
            level = ALL
            op = "watch" if is_watch else "get"
        else:
            level = WRITES
            op = write

        def record(result: Result) -> None:
            path = request.Path
            outcome = UNCHANGED
            fields = ""
            if result.error is not None:
                outcome = REFUSED if write is None else _outcome(result.error)
            elif write is not None and isinstance(result, V2Result) and result.event is not None:
                # The key of a POST is known only now.
                path = result.event.node.key
                outcome = CHANGED
                fields = f',"v2_index":{result.event.index}'
            key = path.removeprefix(KEYS_ROOT) or "/"
            is_skipped = self._recorder.skips_range(key.encode("utf-8", "surrogatepass"), b"")
            subject = text_field("key", key) + _VIA
            error = _status(result.error)
            self._recorder.record(
                level, op, subject, caller, error, outcome, fields, is_skipped=is_skipped, is_proposed=True
            )

        return record

    def member_change(self, http: HttpRequest, request: Any) -> Done:
        caller = self._caller(http)
        operation = _MEMBER_CHANGES[http.method]

        def record(result: Result) -> None:
            outcome = CHANGED if result.error is None else _outcome(result.error)
            subject = operation.subject(request) + _VIA
            self._recorder.record(ADMIN, operation.name, subject, caller, _status(result.error), outcome)

        return record

    def _caller(self, http: HttpRequest, user: str = "") -> Caller:
        return self._recorder.caller(user, presented_name(http.transport), http.peer)


def _outcome(error: Exception) -> str:
    return REFUSED if isinstance(error, V2Error | StoreFault | MembershipError) else outcome_of_failure(error)


def _status(error: Exception | None) -> RpcError | None:
    if isinstance(error, V2Error):
        return RpcError(Code.FAILED_PRECONDITION, "")  # its text may quote values
    return None if error is None else to_rpc_error(error)
