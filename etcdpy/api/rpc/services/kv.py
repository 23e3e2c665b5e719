"""The KV service (etcdserverpb.KV): Range, RangeStream, Put, DeleteRange, Txn and Compact.

A write is validated here, and then proposed to Raft. A read is served from this member's store, and a
linearizable read first waits until Raft confirms that the store is up to date.

These modules continue a request that may have to wait for more than that:

    range_call       a Range
    range_stream     a RangeStream
    read_only_txn    a Txn without writes
    checked_write    a write on a member that has no peers, or has found damage

The first three are generators that yield what they wait for, and `long_read` runs them.
"""

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.permissions import check_admin
from etcdpy.api.rpc.grpc.request_decoding import decode_request, encode_canonical
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.api.rpc.services.base import Service
from etcdpy.api.rpc.services.checked_write import CheckedWrite
from etcdpy.api.rpc.services.large_response import send_large_txn
from etcdpy.api.rpc.services.long_read import LongRead
from etcdpy.api.rpc.services.range_call import RangeCall
from etcdpy.api.rpc.services.range_stream import stream_range
from etcdpy.api.rpc.services.read_only_txn import ReadOnlyTxn
from etcdpy.proto.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from etcdpy.proto.wire.fast_requests import (
    COMPARES_MAX,
    fast_decode_delete,
    fast_decode_flat_txn,
    fast_decode_put,
    fast_decode_txn,
    single_key,
)
from etcdpy.proto.wire.kv_requests import (
    DecodedDelete,
    DecodedPut,
    DecodedRange,
    MessageTxn,
    convert_delete,
    convert_put,
)
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.request_checks import (
    check_delete,
    check_put,
    check_range,
    check_txn,
    is_txn_read_only,
    is_txn_serializable,
)
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.state.mvcc.ranking import has_filters, is_key_order

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import DecodedTxn, Operation, ShortTxn
    from etcdpy.server.apply.quota import SizedRequest
    from etcdpy.server.interfaces.proposals import Done, Result
    from etcdpy.server.member.state import State


class KV(Service):
    """Handles key-value RPCs. Reads access the store directly, and writes are proposed through Raft."""

    def __init__(self, member: MemberView) -> None:
        super().__init__(member)  # mypyc leaks instances that inherit `__init__`

    def methods(self) -> list[Method]:
        service = "/etcdserverpb.KV/"
        return [
            Method(service + "Range", RpcType.UNARY, self.range, OnLearner.IF_SERIALIZABLE),
            Method(service + "RangeStream", RpcType.SERVER_STREAM, self.range_stream),
            Method(service + "Put", RpcType.UNARY, self.put, writes=True),
            Method(service + "DeleteRange", RpcType.UNARY, self.delete_range, writes=True),
            Method(service + "Txn", RpcType.UNARY, self.txn, writes=True),
            Method(service + "Compact", RpcType.UNARY, self.compact),
        ]

    def put(self, call: Call, data: bytes) -> None:
        """Write a key."""
        decoded = fast_decode_put(data)
        if decoded is not None:
            state = self._member.state
            if not state.quota.fits_any_request:
                self._check_space(decoded)
            # The fast decoder accepts only a key, a value and a lease, and applying that reads no value.
            if state.damage.is_healthy and state.store.can_write(decoded.key):
                self.propose_canonical(call, "put", data)
            else:
                self._propose_write(call, "put", decoded, data)
            return
        request = decode_request(PutRequest, data)
        put = convert_put(request)
        self._check_space(put)
        check_put(request)
        self._propose_write(call, "put", put, encode_canonical(request))

    def delete_range(self, call: Call, data: bytes) -> None:
        """Delete a key or a range of keys."""
        decoded = fast_decode_delete(data)
        state = self._member.state
        if decoded is not None and state.damage.is_healthy and state.store.can_write(decoded.key):
            self.propose_canonical(call, "delete_range", data)
            return
        request = decode_request(DeleteRangeRequest, data)
        check_delete(request)
        if request.range_end:
            self.check_room_to_delete(call, request)
        self._propose_write(call, "delete_range", convert_delete(request), encode_canonical(request))

    def compact(self, call: Call, data: bytes) -> None:
        """Discard all history before the requested revision."""
        check_admin(self._member, call)
        self.propose(call, "compaction", decode_request(CompactionRequest, data))

    def range(self, call: Call, data: bytes) -> None:
        """Read a key or a range of keys."""
        single = single_key(data)
        if single is not None:
            key, is_serializable = single
            range_call = RangeCall(self, self._member, call, key, None)
            if is_serializable:
                range_call.run()
            else:
                self._member.confirm_read(range_call.on_confirmed)
            return
        request = decode_request(RangeRequest, data)
        check_range(request)
        call.request = data  # for `etcdpyctl top`, which may be started while a long read is running
        range_call = RangeCall(self, self._member, call, request.key, request)
        if request.serializable:
            self._member.work.run(range_call.run, call.client)
        else:
            self._member.confirm_read(range_call.on_confirmed)

    def range_stream(self, call: Call, data: bytes) -> None:
        """Read a range of keys and send it in several messages."""
        request = decode_request(RangeRequest, data)
        check_range(request)
        if request.sort_order and not is_key_order(request):
            raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
        if has_filters(request):
            raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")
        read = LongRead(self._member, call, DecodedRange(request.key, request.range_end, request))
        read.start(stream_range(read, self, request))

    def txn(self, call: Call, data: bytes) -> None:
        """Run a transaction. Read-only transactions bypass the Raft log."""
        member = self._member
        decoded = fast_decode_txn(data)
        if decoded is not None and member.config.max_txn_ops >= COMPARES_MAX:
            state = member.state
            if not state.quota.fits_any_request:
                self._check_space(decoded)
            if _may_meet_damage(state, decoded):
                self._propose_write(call, "txn", decoded, data)
            else:
                self.propose_canonical(call, "txn", data)
            return
        flat = fast_decode_flat_txn(data, member.config.max_txn_ops)
        if flat is not None:
            self._check_space(flat)
            if flat.writes:
                self._propose_write(call, "txn", flat, data, partial(self._send_txn_result, call))
            else:
                self._read_txn(call, flat, False)
            return
        request = decode_request(TxnRequest, data)
        txn = MessageTxn(request)
        self._check_space(txn)
        check_txn(request, member.config.max_txn_ops)
        if is_txn_read_only(request):
            self._read_txn(call, txn, is_txn_serializable(request))
        else:
            self.check_room_to_delete(call, request)
            done = partial(self._send_txn_result, call)
            self._propose_write(call, "txn", txn, encode_canonical(request), done)

    def _read_txn(self, call: Call, txn: DecodedTxn, is_serializable: bool) -> None:
        read = LongRead(self._member, call, txn)
        read.start(ReadOnlyTxn(read, self, txn).waits(is_serializable))

    def _propose_write(
        self, call: Call, kind: str, operation: Operation, data: bytes, done: Done | None = None
    ) -> None:
        """Propose a write, after a check if this member has no peers or has found damage in its database."""
        if self.refuses_write(call):
            return
        if self._member.guard.checks_writes:
            CheckedWrite(self, self._member, call, kind, operation, data, done).start()
        else:
            self.propose_canonical(call, kind, data, done)

    def _check_space(self, request: SizedRequest) -> None:
        if not self._member.has_space(request):
            raise NoSpace

    def _send_txn_result(self, call: Call, result: Result) -> None:
        """Send the result of a Txn, whose ranges may be too large to be read at once."""
        response = result.response
        if not isinstance(response, LargeTxnResponse):
            self.send_result(call, result)
        elif call.closed:
            response.close()
        else:
            branch = "success" if response.response.succeeded else "failure"
            applied = f"the txn was applied at revision {result.revision} ({branch} branch)"
            read = LongRead(self._member, call, None)
            read.start(send_large_txn(read, self.header(result.revision), response, applied))


def _may_meet_damage(state: State, request: ShortTxn) -> bool:
    """Return whether applying a Txn of the commonest shape could read a damaged record.

    That would halt a member without peers, so such a Txn has to go through `_propose_write`.
    """
    # `_compares_bad_entry` reads the index, which could block on the disk if the database is cold.
    # `CheckedWrite` fetches the pages before it makes that check.
    if state.backend.is_cold:
        return True
    if not state.damage.is_healthy or request.compares_values or _compares_bad_entry(state, request):
        return True
    return _writes_bad_entry(state, request.success) or _writes_bad_entry(state, request.failure)


def _writes_bad_entry(state: State, operation: Operation) -> bool:
    if isinstance(operation, DecodedPut):
        return not state.store.can_write(operation.key)
    return isinstance(operation, DecodedDelete) and not state.store.can_write(operation.key)


def _compares_bad_entry(state: State, request: DecodedTxn) -> bool:
    """Return whether the Txn compares a key whose index entry is damaged, and applying would not notice.

    A compare takes a key's revisions and version from the index, so a wrong entry could select the wrong
    branch. A member with peers verifies the entry while it applies the Txn, and halts until a peer has
    repaired it. A single member cannot be repaired, so it has to find the entry before it proposes.
    """
    store = state.store
    if not store.checks_compares:
        for compare in request.compares():
            if store.has_bad_entry(compare.key, compare.number == 0):
                return True
    return False
