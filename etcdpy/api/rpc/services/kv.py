"""The KV service (etcdserverpb.KV): Range, RangeStream, Put, DeleteRange, Txn and Compact.

A write is checked here, and then proposed to Raft. A read is served from this member's store, and a
linearizable read first waits until Raft confirms that the store is up to date.

Three more things can delay a request here:

- The database is *cold*: it is larger than memory, so a read could block the event loop on the disk. A
  thread then *fetches* the request's pages first.
- Memory for responses is short. A read then waits for *admission*, in a queue for its estimated size.
- No peer could repair this member. A write then waits for a check (see `KV._propose_reading`).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS, Code, RpcError
from etcdpy.api.rpc.grpc.permissions import check_admin, check_read, check_txn_read, may_write
from etcdpy.api.rpc.grpc.request_decoding import decode_request, encode_canonical
from etcdpy.api.rpc.grpc.router import Kind, Method, OnLearner
from etcdpy.api.rpc.services.base import Service
from etcdpy.api.rpc.services.paged_reads import send_txn_response
from etcdpy.api.rpc.services.range_call import RangeCall, is_small, run_read
from etcdpy.api.rpc.services.range_compare_txn import RangeCompareTxn
from etcdpy.api.rpc.services.range_stream import RangeStream
from etcdpy.api.rpc.services.read_sizes import (
    estimate_range,
    estimate_response,
    estimate_txn,
    may_continue,
    wait_to_read,
)
from etcdpy.api.rpc.services.request_fetch import fetch_first
from etcdpy.proto.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    TxnResponse,
)
from etcdpy.proto.wire.fast_requests import (
    COMPARES_MAX,
    fast_decode_delete,
    fast_decode_put,
    fast_decode_txn,
    single_key,
)
from etcdpy.proto.wire.kv_requests import DecodedRange, MessageTxn, convert_delete, convert_put, ranges_read
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.lookups import lookups_of
from etcdpy.server.apply.request_checks import (
    check_delete,
    check_put,
    check_range,
    check_txn,
    is_txn_read_only,
    is_txn_serializable,
)
from etcdpy.server.apply.txn import read_txn
from etcdpy.server.base.errors import NoSpace
from etcdpy.state.mvcc import MvccError
from etcdpy.state.mvcc.ranking import has_filters, is_key_order

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import DecodedTxn, Operation
    from etcdpy.server.apply.quota import SizedRequest
    from etcdpy.server.base.proposals import Done, Result


class KV(Service):
    """Handles key-value RPCs. Reads access the store directly, and writes are proposed through Raft."""

    def __init__(self, member: MemberView) -> None:
        super().__init__(member)  # mypyc leaks instances that inherit `__init__`

    def methods(self) -> list[Method]:
        service = "/etcdserverpb.KV/"
        return [
            Method(service + "Range", Kind.UNARY, self.range, OnLearner.IF_SERIALIZABLE),
            Method(service + "RangeStream", Kind.SERVER_STREAM, self.range_stream),
            Method(service + "Put", Kind.UNARY, self.put, writes=True),
            Method(service + "DeleteRange", Kind.UNARY, self.delete_range, writes=True),
            Method(service + "Txn", Kind.UNARY, self.txn, writes=True),
            Method(service + "Compact", Kind.UNARY, self.compact),
        ]

    def put(self, call: Call, data: bytes) -> None:
        """Write a key."""
        decoded = fast_decode_put(data)
        if decoded is not None:
            if not self._member.has_space(decoded):  # `_check_space`, inlined for speed
                raise NoSpace
            if self._member.state.damage.is_healthy:
                self.propose_canonical(call, "put", data)
            else:
                self._propose_reading(call, "put", decoded, data)
            return
        request = decode_request(PutRequest, data)
        put = convert_put(request)
        self._check_space(put)
        check_put(request)
        self._propose_reading(call, "put", put, encode_canonical(request))

    def delete_range(self, call: Call, data: bytes) -> None:
        """Delete a key or a range of keys."""
        if fast_decode_delete(data) is not None and not self._member.is_damaged:
            self.propose_canonical(call, "delete_range", data)
            return
        request = decode_request(DeleteRangeRequest, data)
        check_delete(request)
        if request.range_end:
            self.check_room_to_delete(call, request)
        self._propose_reading(call, "delete_range", convert_delete(request), encode_canonical(request))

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

        read = partial(self._start_stream, call, request)
        self._run_read(call, read, is_serializable=request.serializable)

    def _start_stream(
        self, call: Call, request: RangeRequest, size: int | None = None, is_fetched: bool = False
    ) -> None:
        """Start a RangeStream, or arrange to be called again after a fetch or after admission.

        Args:
            size: the estimated size of the response if the call has waited for admission, otherwise None.
            is_fetched: whether its pages have been fetched.
        """
        if self._member.state.auth.is_enabled:
            check_read(self._member, call, request.key, request.range_end)
        if self._member.is_damaged:
            self._member.guard.check_keys([(request.key, request.range_end)], request.revision)
        if self._member.state.backend.is_cold and size is None and not is_fetched:
            keys = DecodedRange(request.key, request.range_end, request)
            if self._starts_fetch(call, keys, partial(self._start_stream, call, request, None, True)):
                return
        if size is not None or call.client.admits(Need.READ, READ_BYTES):
            RangeStream(self._member, self.header, call, request, size or 0)
        else:
            size = estimate_range(self._member.state.store, request)
            wait_to_read(call, size, partial(self._start_stream, call, request, size))

    def txn(self, call: Call, data: bytes) -> None:
        """Run a transaction. Read-only transactions bypass the Raft log."""
        member = self._member
        decoded = fast_decode_txn(data)
        if decoded is not None and member.config.max_txn_ops >= COMPARES_MAX:
            self._check_space(decoded)
            # `_compares_bad_entry` reads the index, which could block on the disk if the database is cold.
            # `_propose_reading` fetches the pages before it makes that check.
            is_cold = member.state.backend.is_cold
            if is_cold or member.is_damaged or decoded.compares_values or self._compares_bad_entry(decoded):
                self._propose_reading(call, "txn", decoded, data)
            else:
                self.propose_canonical(call, "txn", data)
            return
        request = decode_request(TxnRequest, data)
        txn = MessageTxn(request)
        self._check_space(txn)
        check_txn(request, member.config.max_txn_ops)
        if is_txn_read_only(request):
            read = partial(self._read_txn, call, txn)
            self._run_read(call, read, is_serializable=is_txn_serializable(request))
        else:
            self.check_room_to_delete(call, request)
            done = partial(self._send_txn_result, call)
            self._propose_reading(call, "txn", txn, encode_canonical(request), done)

    def _compares_bad_entry(self, request: DecodedTxn) -> bool:
        """Return whether the Txn compares a key whose index entry is damaged, and applying would not notice.

        A compare takes a key's revisions and version from the index, so a wrong entry could select the wrong
        branch. A member with peers verifies the entry while it applies the Txn, and halts until a peer has
        repaired it. A single member cannot be repaired, so it has to find the entry before it proposes.
        """
        store = self._member.state.store
        if not store.checks_compares:
            for compare in request.compares():
                if store.has_bad_entry(compare.key):
                    return True
        return False

    def _propose_reading(
        self,
        call: Call,
        kind: str,
        request: Operation,
        data: bytes,
        done: Done | None = None,
        is_fetched: bool = False,
    ) -> None:
        """Propose a write, after a check if this member has no peers or has found damage in its database.

        A member that cannot read a record while it applies an entry has to halt. Without a healthy peer,
        nothing can repair it. So it first reads what the write will need, and damage fails only this request.
        """
        member = self._member
        if self.refuses_write(call):
            return
        if not member.guard.checks_writes:
            self.propose_canonical(call, kind, data, done)
            return
        if member.state.backend.is_cold and not is_fetched and may_write(member, call, request):
            again = partial(self._propose_reading, call, kind, request, data, done, True)
            cost = call.client.start_write(len(data))  # the request stays in memory while it waits
            if fetch_first(member, call, lookups_of(request), partial(_continue_write, call, cost, again)):
                return
            call.client.end_write(cost)
        propose = partial(run_read, call, partial(self.propose_canonical, call, kind, data, done))
        member.guard.check_request(request, partial(may_write, member, call, request), propose)

    def _check_space(self, request: SizedRequest) -> None:
        if not self._member.has_space(request):
            raise NoSpace

    def _read_txn(
        self, call: Call, request: MessageTxn, size: int | None = None, is_fetched: bool = False
    ) -> None:
        """Run a read-only Txn and record its duration, or queue it. `size` is as in `_start_stream`."""
        member = self._member
        client = call.client
        started = member.clock()

        def on_read(success: bool) -> None:
            member.metrics.requests.observe("readonly_txn", member.clock() - started, success=success)

        is_admitted = size is not None or client.admits(Need.READ, READ_BYTES)
        store = member.state.store
        ranges_before = store.metrics.ranges
        response: TxnResponse | LargeTxnResponse | None = None
        try:
            if member.state.auth.is_enabled:
                check_txn_read(member, call, request)
            if member.is_damaged:
                values, others, _ = ranges_read(request)
                member.guard.check_keys(values + others)
            if store.backend.is_cold and size is None and not is_fetched:
                again = partial(self._read_txn, call, request, None, True)
                if self._starts_fetch(call, request, again):
                    return
            if not any(compare.range_end for compare in request.compares()):
                response = read_txn(store, request)
            elif is_admitted:
                RangeCompareTxn(member, self.header, call, request, on_read, size or 0)
                return
        except FAULTS as fault:
            on_read(not isinstance(fault, MvccError))  # etcd's metrics count "permission denied" as a success
            raise
        if response is not None and (is_admitted or _may_pass(call, response)):
            store.metrics.count_txn(store.metrics.ranges - ranges_before)
            on_read(True)
            send_txn_response(member, self.header(store.revision), call, response, size=size or 0)
            return
        size = estimate_txn(store, request) if response is None else estimate_response(response)
        if isinstance(response, LargeTxnResponse):
            response.close()
        store.metrics.ranges = ranges_before
        wait_to_read(call, size, partial(self._read_txn, call, request, size))

    def _send_txn_result(self, call: Call, result: Result) -> None:
        """Send the result of a Txn, whose ranges may be too large to be read at once."""
        response = result.response
        if isinstance(response, LargeTxnResponse):
            branch = "success" if response.response.succeeded else "failure"
            applied = f"the txn was applied at revision {result.revision} ({branch} branch)"
            send_txn_response(self._member, self.header(result.revision), call, response, applied=applied)
        else:
            self.send_result(call, result)

    def _run_read(self, call: Call, read: Callable[[], None], *, is_serializable: bool) -> None:
        """Run a potentially slow read in the scheduler. A linearizable read is confirmed first."""
        step = partial(self._member.work.run, partial(run_read, call, read), call.client)
        if is_serializable:
            step()
        else:
            self._member.confirm_read(partial(run_read, call, step))

    def _starts_fetch(self, call: Call, request: Operation, read: Callable[[], None]) -> bool:
        """Fetch the pages of a read that is permitted and confirmed. Return whether `read` follows."""
        then = partial(self._run_read, call, read, is_serializable=True)
        return fetch_first(self._member, call, lookups_of(request), then)


def _continue_write(call: Call, cost: int, propose: Callable[[], None]) -> None:
    call.client.end_write(cost)
    run_read(call, propose)


def _may_pass(call: Call, response: TxnResponse | LargeTxnResponse) -> bool:
    if isinstance(response, LargeTxnResponse):
        return False
    size = response.ByteSize()
    return is_small(call, size) or may_continue(call, size)
