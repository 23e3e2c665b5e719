"""Records the puts, deletes and Txns of one request. A Txn can have 100,000 parts, so it takes steps."""

from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

from etcdpy.operations.audit import operations
from etcdpy.operations.audit.lines import range_fields
from etcdpy.operations.audit.recorder import ALL, CHANGED, UNCHANGED, UNKNOWN, WRITES
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.operations.audit.operations import Operation
    from etcdpy.operations.audit.recorder import Caller, Recorder

# The one line of a Txn that has written nothing is made from this many of its parts.
SUMMED_PARTS_MAX: Final = 512
_EXCEEDED_LIMITS: Final = (
    "etcdserver: too many operations in txn request",
    "etcdserver: request is too large",
)


class KeyLines:
    """The lines of one request. A method that yields visits one part of a Txn for each item.

    Args:
        via: the encoded field that names the call, if that has made the request for its client.
        error: the status that the client got.
    """

    def __init__(self, recorder: Recorder, via: str, caller: Caller, error: RpcError | None) -> None:
        self._recorder = recorder
        self._via = via
        self._via_txn = via or ',"via":"txn"'
        self._caller = caller
        self._error = error

    def write(self, request: Any, response: Any, revision: int, *, is_in_txn: bool = False) -> None:
        """Record a put or a delete that was executed."""
        outcome = CHANGED
        result = f',"revision":{revision}'
        if isinstance(request, pb.DeleteRangeRequest):
            outcome = CHANGED if response.deleted else UNCHANGED
            result = f'{result if response.deleted else ""},"deleted":{response.deleted}'
        self._record(request, self._via_txn if is_in_txn else self._via, outcome, result)

    def applied_txn(self, request: pb.TxnRequest, response: pb.TxnResponse, revision: int) -> Iterator[None]:
        """Record each executed write, or one line if there was none."""
        has_written = False
        for part, answer in _executed(request, response):
            if _is_write(part):
                has_written = True
                self.write(part, answer, revision, is_in_txn=True)
            yield None
        if not has_written:
            self.whole_txn(request, UNCHANGED)

    def uncertain_txn(self, request: pb.TxnRequest) -> Iterator[None]:
        """Record each write that a proposed Txn may have executed."""
        for part in _possible(request):
            if _is_write(part):
                self._record(part, self._via_txn, UNKNOWN)
            yield None

    def read_txn(self, request: pb.TxnRequest) -> Iterator[None]:
        """Record each range that a read-only Txn may have read or compared."""
        for part in _possible(request):
            self._record(part, self._via_txn, UNCHANGED)
            yield None

    def whole_txn(self, request: pb.TxnRequest, outcome: str) -> None:
        """Record one line, which names the first key that a Txn would write, or else read."""
        parts = list(islice(_possible(request), SUMMED_PARTS_MAX))
        is_cut = len(parts) == SUMMED_PARTS_MAX
        writes = list(filter(_is_write, parts))
        level = WRITES if writes or is_cut else ALL
        named = writes or parts
        subject = (range_fields(named[0].key, _range_end(named[0])) if named else "") + self._via
        if _is_probe(request):
            subject += ',"probe":true'
            # A probe finds the server's limits by exceeding them, which is no reason for an alert.
            if self._error is not None and self._error.message in _EXCEEDED_LIMITS:
                outcome = UNCHANGED
        is_skipped = bool(named) and not is_cut and all(map(self._is_skipped, named))
        self._recorder.record(
            level, "txn", subject, self._caller, self._error, outcome, is_skipped=is_skipped
        )

    def _record(self, request: Any, via: str, outcome: str, result: str = "") -> None:
        operation = _operation_of(request)
        self._recorder.record(
            operation.level,
            operation.name,
            operation.subject(request) + via,
            self._caller,
            self._error,
            outcome,
            result,
            is_skipped=self._is_skipped(request),
            is_proposed=True,
        )

    def _is_skipped(self, request: Any) -> bool:
        return self._recorder.skips_range(request.key, _range_end(request))


def _executed(request: pb.TxnRequest, response: pb.TxnResponse) -> Iterator[tuple[Any, Any]]:
    """Yield the request and the response of each executed operation, those of nested Txns included."""
    branch = request.success if response.succeeded else request.failure
    for operation, answer in zip(branch, response.responses, strict=True):
        kind = operation.WhichOneof("request") or ""
        yield getattr(operation, kind), getattr(answer, kind.replace("request", "response"))
        if kind == "request_txn":
            yield from _executed(operation.request_txn, answer.response_txn)


def _possible(request: pb.TxnRequest) -> Iterator[Any]:
    """Yield each put, delete and range on any branch, and each compare.

    An operation without any of them gives an empty range, so that it counts as a part too.
    """
    for operation in chain(request.success, request.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_txn" and operation.request_txn.ListFields():
            yield from _possible(operation.request_txn)
        else:
            yield getattr(operation, "request_range" if kind is None or kind == "request_txn" else kind)
    yield from request.compare


def _is_probe(request: pb.TxnRequest) -> bool:
    """Return whether a Txn can execute nothing, because it requires a negative revision."""
    if request.failure or not request.compare:
        return False
    first = request.compare[0]
    return first.target == pb.Compare.MOD and first.result == pb.Compare.LESS and not first.mod_revision


def _range_end(request: Any) -> bytes:
    return b"" if isinstance(request, pb.PutRequest) else bytes(request.range_end)


def _is_write(request: Any) -> bool:
    return isinstance(request, (pb.PutRequest, pb.DeleteRangeRequest))


def _operation_of(request: Any) -> Operation:
    if isinstance(request, pb.PutRequest):
        return operations.PUT
    return operations.DELETE if isinstance(request, pb.DeleteRangeRequest) else operations.GET
