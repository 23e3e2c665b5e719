"""Executes puts, deletes and transactions on the store.

A Txn is executed in three passes:

1. Evaluate all compares, including those of nested Txns, on the state before the Txn. This selects the
   branches.
2. Validate every operation on the selected branches against the same state, so that a Txn never fails
   halfway.
3. Run the operations in order. Each one sees the results of the previous ones.

Everything here runs while an entry is applied and depends only on the state and the request. The outermost
response header is left unset; the member that sends the response fills it in. Ranges change nothing, so only
that member reads them. Together, a Txn's ranges may read one step's worth of rows and `RESPONSE_BYTES_MAX`
bytes. The rest is read after the Txn is applied (see `LargeTxnResponse`).

Each pass is a generator (`server.apply.steps`), so that a large Txn can be applied in steps. No pass is
recursive, because Go members may accept Txns that are nested thousands of levels deep.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest, TxnResponse
from etcdpy.proto.wire.fast_requests import revision_of_get, single_key
from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedPut, DecodedRange, DecodedTxn, nested_txns
from etcdpy.proto.wire.protobuf import encode_field, encode_varint
from etcdpy.proto.wire.responses import (
    PART_BYTES_MIN,
    RESPONSE_PUT,
    RESPONSE_RANGE,
    RESPONSES,
    encode_operation_header,
    encode_single,
)
from etcdpy.server.apply.compares import RangeCompares, key_compare_holds
from etcdpy.server.apply.large_txn_response import LargeTxnResponse, OpenRange
from etcdpy.server.apply.steps import Steps, run_to_end
from etcdpy.server.interfaces.errors import KeyNotFound
from etcdpy.state.lease import LeaseNotFound
from etcdpy.state.mvcc import Compacted, FutureRevision
from etcdpy.storage.backend import READ_ERRORS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.proto.rpc_pb2 import DeleteRangeResponse, ResponseOp
    from etcdpy.proto.wire.kv_requests import Operation
    from etcdpy.server.apply.compares import TxnReader
    from etcdpy.state.lease import Lessor
    from etcdpy.state.mvcc import WriteTxn


# Maximum total bytes that a Txn's ranges may read while the Txn is being applied.
RESPONSE_BYTES_MAX: Final = 1 << 20
_PREV_KVS: Final = b"\x1a"  # DeleteRangeResponse.prev_kvs = 3
_PREV_KV: Final = b"\x12"  # PutResponse.prev_kv = 2
_JOINED_FIELDS_MAX: Final = 256


def apply_put(writer: WriteTxn, lessor: Lessor, put: DecodedPut) -> bytes | None:
    """Write a key and attach it to its lease. Return the previous KeyValue if it exists and is requested.

    Raises:
        LeaseNotFound, KeyNotFound: the Put is rejected. Nothing has been written.
    """
    value = put.value
    lease = put.lease
    if lease:
        _check_lease(lessor, lease)
    keeps_field = put.ignore_value or put.ignore_lease
    previous = None
    if keeps_field:
        previous = writer.get(put.key)
        if previous is None:
            raise KeyNotFound
        kv = KeyValue.FromString(previous)
        value = kv.value if put.ignore_value else value
        if put.ignore_lease:
            lease = kv.lease
            _check_lease(lessor, lease)
    elif put.prev_kv:
        previous = get_for_response(writer, put.key)
    writer.put(put.key, value, lease)
    if lease or lessor.lease_by_key:
        lessor.move_key(put.key, lease)
    return previous if put.prev_kv else None


def get_for_response(writer: WriteTxn, key: bytes) -> bytes | None:
    """Read a key on which no write depends. Damage fails the response, but not the entry."""
    try:
        return writer.get(key)
    except READ_ERRORS as error:
        writer.fail_response(error)
        return None


class TxnPlan:
    """The branches and operations that a Txn will execute, given the current state.

    Attributes:
        outcomes: whether the compares hold, for the Txn and each selected nested Txn, in depth-first order.
        operations: the number of operations on the selected branches.
        deletes: the delete operations on the selected branches.
    """

    def __init__(self, request: DecodedTxn, outcomes: Sequence[bool]) -> None:
        self.request = request
        self.outcomes = outcomes
        self.operations = 0
        self.deletes: list[DecodedDelete] = []


def plan_steps(reader: TxnReader, lessor: Lessor | None, request: DecodedTxn) -> Steps[TxnPlan]:
    """Evaluate the compares of a Txn and validate the selected branches. Nothing is written.

    Raises:
        LeaseNotFound, KeyNotFound, Compacted, FutureRevision: the Txn is rejected.
    """
    outcomes = yield from _evaluate_compares(reader, request)
    plan = TxnPlan(request, outcomes)
    yield from _Validation(reader, lessor, plan).steps()
    return plan


def write_steps(
    writer: WriteTxn, lessor: Lessor, plan: TxnPlan, needs_response: bool
) -> Steps[TxnResponse | LargeTxnResponse]:
    """Execute a planned Txn. Its ranges are read only if `needs_response`."""
    return _Execution(writer, writer, lessor, needs_response=needs_response).steps(plan)


def delete_steps(
    writer: WriteTxn,
    lessor: Lessor,
    request: DecodedDelete,
    response: DeleteRangeResponse,
    needs_response: bool,
) -> Steps[None]:
    """Execute a DeleteRange and fill its response. Previous key-values are read only if `needs_response`."""
    deleted = 0
    fields: list[bytes] = []  # parsing several at once is twice as fast
    for key, kv in writer.deleting(request.key, request.range_end, request.prev_kv and needs_response):
        if key:
            deleted += 1
            if lessor.lease_by_key:
                lessor.move_key(key, 0)
            if kv:
                fields.append(_PREV_KVS + encode_varint(len(kv)))
                fields.append(kv)
                if len(fields) >= _JOINED_FIELDS_MAX or len(kv) >= PART_BYTES_MIN:
                    response.MergeFromString(b"".join(fields))
                    fields = []
        yield 1
    if fields:
        response.MergeFromString(b"".join(fields))
    response.deleted = deleted


def read_txn(reader: TxnReader, request: DecodedTxn) -> TxnResponse | LargeTxnResponse:
    """Execute a read-only Txn."""
    return read_branches(reader, request, run_to_end(_evaluate_compares(reader, request)))


def read_branches(
    reader: TxnReader, request: DecodedTxn, outcomes: Sequence[bool]
) -> TxnResponse | LargeTxnResponse:
    """Execute a read-only Txn whose compares have already been evaluated."""
    plan = TxnPlan(request, outcomes)
    run_to_end(_Validation(reader, None, plan).steps())
    return run_to_end(_Execution(reader, None, None).steps(plan))


# First pass: compares.


def _evaluate_compares(reader: TxnReader, request: DecodedTxn) -> Steps[list[bool]]:
    """Evaluate the compares and return the results for `TxnPlan.outcomes`."""
    outcomes: list[bool] = []
    ranges: RangeCompares | None = None
    waiting = [request]
    while waiting:
        txn = waiting.pop()
        succeeded = True
        for compare in txn.compares():
            if not compare.range_end:
                succeeded = key_compare_holds(reader, compare)
            else:
                if ranges is None:
                    ranges = RangeCompares(
                        [
                            nested_compare
                            for other in nested_txns(request)
                            for nested_compare in other.compares()
                        ]
                    )
                    yield from ranges.steps(reader)
                succeeded = ranges.holds(compare)
            yield 1
            if not succeeded:
                break
        outcomes.append(succeeded)
        operations = txn.branch(succeeded)
        waiting += [operation for operation in reversed(operations) if isinstance(operation, DecodedTxn)]
        if txn is not request:
            yield len(operations)  # `branch` converts each operation, and there may be 100,000.
    return outcomes


# Second pass: validation.


class _Validation:
    """Validates the selected branches before anything is written.

    Operations are checked in execution order (depth first), because a client receives only the first error.
    """

    def __init__(self, reader: TxnReader, lessor: Lessor | None, plan: TxnPlan) -> None:
        self._reader = reader
        self._lessor = lessor
        self._plan = plan
        self._deleted_from: bytes | None = None  # the lowest start of a delete without an end

    def steps(self) -> Steps[None]:
        """Validate each operation and fill in the plan. Raises the first error found."""
        remaining = iter(self._plan.outcomes)
        levels = [iter(self._plan.request.branch(next(remaining)))]
        while levels:
            for operation in levels[-1]:
                self._check_operation(operation)
                self._plan.operations += 1
                yield 1
                if isinstance(operation, DecodedTxn):
                    levels.append(iter(operation.branch(next(remaining))))
                    break
            else:
                levels.pop()

    def _check_operation(self, operation: Operation) -> None:
        assert operation is not None, "an empty operation passed check_txn"
        if isinstance(operation, DecodedPut):
            self._check_put(operation)
        elif isinstance(operation, DecodedRange):
            if operation.message is not None and operation.message.revision:
                self._check_revision(operation.message.revision)
        elif isinstance(operation, DecodedDelete):
            self._plan.deletes.append(operation)
            if operation.range_end == b"\0" and not self._is_deleted(operation.key):
                self._deleted_from = operation.key

    def _is_deleted(self, key: bytes) -> bool:
        return self._deleted_from is not None and self._deleted_from <= key

    def _check_put(self, request: DecodedPut) -> None:
        assert self._lessor is not None, "a put in a read-only Txn"
        _check_lease(self._lessor, request.lease)
        if request.ignore_value or request.ignore_lease:
            # The duplicate check ignores deletes that extend to the end of the key space, so such a delete
            # may precede this put in the same Txn. Detect that now, because a failure during execution would
            # leave the Txn partly applied.
            current = None if self._is_deleted(request.key) else self._reader.current(request.key)
            if current is None:
                raise KeyNotFound
            if request.ignore_lease:
                _check_lease(self._lessor, current.lease)

    def _check_revision(self, revision: int) -> None:
        if revision > self._reader.revision:
            raise FutureRevision(f"revision {revision} is ahead of {self._reader.revision}")
        # `compact_revision` is -1 before the first compaction, so revision -1 is accepted until then.
        if revision < self._reader.compact_revision:
            raise Compacted(f"revision {revision} is before {self._reader.compact_revision}")


# Third pass: execution.


class _Execution:
    """Executes the operations of the selected branches. A read-only Txn has neither writer nor lessor."""

    def __init__(
        self,
        reader: TxnReader,
        writer: WriteTxn | None,
        lessor: Lessor | None,
        *,
        needs_response: bool = True,
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._lessor = lessor
        self._needs_response = needs_response
        self._range_rows = 0
        self._bytes_left = RESPONSE_BYTES_MAX
        self._open_ranges: list[OpenRange] = []
        # The encoded responses of the last puts and gets. Adding each to the message would take longer.
        self._encoded: list[bytes] = []

    def steps(self, plan: TxnPlan) -> Steps[TxnResponse | LargeTxnResponse]:
        """Execute all operations in order."""
        request = plan.request
        remaining = iter(plan.outcomes)
        outermost = TxnResponse()
        response = outermost
        response.succeeded = next(remaining)
        levels = [(iter(request.branch(response.succeeded)), response)]
        while levels:
            operations, response = levels[-1]
            operation = next(operations, None)
            if operation is None:
                self._add_encoded(response)
                levels.pop()
                continue
            if isinstance(operation, DecodedTxn):
                nested = self._add_operation(response).response_txn
                nested.header.SetInParent()
                nested.succeeded = next(remaining)
                levels.append((iter(operation.branch(nested.succeeded)), nested))
            elif isinstance(operation, DecodedRange):
                if self._needs_response:
                    yield self._try_range(operation, response)
            elif isinstance(operation, DecodedPut):
                self._put(operation, response)
            else:
                yield from self._delete(operation, self._add_operation(response).response_delete_range)
            yield 1
        return LargeTxnResponse(outermost, self._open_ranges) if self._open_ranges else outermost

    def _add_encoded(self, response: TxnResponse) -> None:
        if self._encoded:
            response.MergeFromString(b"".join(self._encoded))
            self._encoded = []

    def _add_operation(self, response: TxnResponse) -> ResponseOp:
        self._add_encoded(response)
        return response.responses.add()

    def _encode_operation(self, response: TxnResponse, tag: bytes, body: bytes) -> None:
        size = encode_varint(len(body))
        self._encoded.append(
            b"%b%b%b%b%b" % (RESPONSES, encode_varint(1 + len(size) + len(body)), tag, size, body)
        )
        if len(self._encoded) >= _JOINED_FIELDS_MAX or len(body) >= PART_BYTES_MIN:
            self._add_encoded(response)

    def _put(self, request: DecodedPut, response: TxnResponse) -> None:
        writer = self._writer
        lessor = self._lessor
        assert writer is not None, "a put in a read-only Txn"
        assert lessor is not None, "a put in a read-only Txn"
        previous = apply_put(writer, lessor, request)
        if self._needs_response:
            body = encode_operation_header(writer.revision)
            if previous is not None:
                body += encode_field(_PREV_KV, previous)
            self._encode_operation(response, RESPONSE_PUT, body)

    def _delete(self, request: DecodedDelete, response: DeleteRangeResponse) -> Steps[None]:
        writer = self._writer
        lessor = self._lessor
        assert writer is not None, "a delete in a read-only Txn"
        assert lessor is not None, "a delete in a read-only Txn"
        yield from delete_steps(writer, lessor, request, response, self._needs_response)
        response.header.revision = writer.revision

    def _try_range(self, read: DecodedRange, response: TxnResponse) -> int:
        """Like `_range`. In a Txn that writes, damage fails the response, but not the entry."""
        try:
            revision = _revision_to_get(read) if self._bytes_left > 0 else -1
            if revision < 0:
                request = RangeRequest(key=read.key) if read.message is None else read.message
                return self._range(request, self._add_operation(response))
            self._get(read.key, revision, response)
        except READ_ERRORS as error:
            if self._writer is None:
                for open_range in self._open_ranges:
                    open_range.reader.close()
                raise
            self._writer.fail_response(error)
            return 1
        return 0

    def _get(self, key: bytes, revision: int, response: TxnResponse) -> None:
        """Fast path of `_range` for one key, which needs no range reader."""
        data = encode_operation_header(self._reader.revision)
        kv = self._reader.get_at(key, revision) if revision else self._reader.get(key)
        if kv is not None:
            self._bytes_left -= len(kv)
            data = encode_single(data, kv)
        self._encode_operation(response, RESPONSE_RANGE, data)

    def _range(self, request: RangeRequest, operation: ResponseOp) -> int:
        """Open a range and read its first step if the budget allows. Return the number of rows visited."""
        revision = self._reader.revision
        reader = self._reader.open_range(request)
        reader.may_put_off = self._writer is None  # an entry cannot wait for a fetch here
        kvs: list[bytes] = []
        if self._range_rows < reader.rows_max and self._bytes_left > 0:
            try:
                kvs = reader.read(0, self._bytes_left)
            except READ_ERRORS:
                reader.close()
                raise
            self._range_rows += reader.rows
            self._bytes_left -= sum(map(len, kvs))
        if not reader.at_end:
            self._open_ranges.append(OpenRange(revision, reader, kvs))
            return reader.rows
        reader.close()
        response = operation.response_range
        response.header.revision = revision
        response.count = reader.count
        response.more = reader.has_more
        for kv in kvs:
            response.kvs.add().MergeFromString(kv)
        return reader.rows


def _revision_to_get(read: DecodedRange) -> int:
    """Return the revision of a plain get, which is 0 for the current one. Return -1 for other reads."""
    if read.message is None:
        return 0
    data = b"" if read.range_end else read.message.SerializeToString()
    return 0 if single_key(data) else revision_of_get(data) or -1


def _check_lease(lessor: Lessor, lease: int) -> None:
    """Raise LeaseNotFound if a lease does not exist. Lease 0 means no lease.

    In a database written by etcd, a key may refer to a lease that does not exist.
    """
    if lease and lessor.lookup(lease) is None:
        raise LeaseNotFound(lease)
