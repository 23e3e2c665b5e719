"""The KV service (etcdserverpb.KV): Range, RangeStream, Put, DeleteRange, Txn and Compact."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.mvcc import MvccError
from etcdpy.mvcc.ranking import has_filters, is_key_order
from etcdpy.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from etcdpy.rpc.grpc.errors import FAULTS, Code, RpcError, to_rpc_error
from etcdpy.rpc.grpc.permissions import check_admin, check_read, check_txn_read
from etcdpy.rpc.grpc.request_decoding import decode_request
from etcdpy.rpc.grpc.response_encoding import (
    LIST_BYTES_MIN,
    EncodedList,
    encode_list,
    encode_range,
    encode_single,
    single_key,
)
from etcdpy.rpc.grpc.router import Kind, Method, OnLearner
from etcdpy.rpc.services.base import Service
from etcdpy.rpc.services.long_range import LongRange
from etcdpy.rpc.services.paged_reads import ResponseMemory, send_txn_response
from etcdpy.rpc.services.range_compare_txn import RangeCompareTxn
from etcdpy.rpc.services.range_stream import RangeStream
from etcdpy.server.apply.fast_requests import (
    COMPARES_MAX,
    fast_decode_delete,
    fast_decode_put,
    fast_decode_txn,
)
from etcdpy.server.apply.large_txn_response import LargeTxnResponse, OpenRange
from etcdpy.server.apply.request_checks import (
    check_delete,
    check_put,
    check_range,
    check_txn,
    is_txn_read_only,
    is_txn_serializable,
)
from etcdpy.server.apply.txn import read_txn
from etcdpy.server.errors import NoSpace
from etcdpy.wire.parts import total_size

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.mvcc.range_cache import CacheKey
    from etcdpy.rpc.grpc.call import Call
    from etcdpy.rpc.grpc.member_view import MemberView
    from etcdpy.server.apply.quota import SizedRequest
    from etcdpy.server.proposals import Result


class KV(Service):
    """Requests on keys. Reads use the store directly; writes are proposed, and their results are sent."""

    def __init__(self, member: MemberView) -> None:
        super().__init__(member)  # written out: see docs/performance.md, "Compiled"
        self._memory = ResponseMemory()

    def methods(self) -> list[Method]:
        """Return the methods of this service for the router."""
        service = "/etcdserverpb.KV/"
        return [
            Method(service + "Range", Kind.UNARY, self.range, OnLearner.IF_SERIALIZABLE),
            Method(service + "RangeStream", Kind.SERVER_STREAM, self.range_stream),
            Method(service + "Put", Kind.UNARY, self.put),
            Method(service + "DeleteRange", Kind.UNARY, self.delete_range),
            Method(service + "Txn", Kind.UNARY, self.txn),
            Method(service + "Compact", Kind.UNARY, self.compact),
        ]

    def put(self, call: Call, data: bytes) -> None:
        """Write a key."""
        simple = fast_decode_put(data)
        if simple is not None:
            if not self._member.has_space(simple):  # `_check_space` without the call
                raise NoSpace
            self.propose_canonical(call, "put", data)
            return
        request = decode_request(PutRequest, data)
        self._check_space(request)
        check_put(request)
        self.propose(call, "put", request)

    def delete_range(self, call: Call, data: bytes) -> None:
        """Delete a key or a range of keys."""
        if fast_decode_delete(data) is not None:
            self.propose_canonical(call, "delete_range", data)
            return
        request = decode_request(DeleteRangeRequest, data)
        check_delete(request)
        if request.range_end:
            self.check_room_to_delete(call, request)
        self.propose(call, "delete_range", request)

    def compact(self, call: Call, data: bytes) -> None:
        """Discard revisions older than the given one."""
        if self._member.state.auth.is_enabled:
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
            self._member.work.run(range_call.run)
        else:
            self._member.confirm_read(range_call.on_confirmed)

    def read_key(self, call: Call, key: bytes) -> None:
        """Respond with the current value of one key."""
        state = self._member.state
        if state.auth.is_enabled:
            check_read(self._member, call, key)
        store = state.store
        header = self.header(store.revision)
        kv = store.get(key)
        call.reply(header if kv is None else encode_single(header, kv))

    def read_range(self, call: Call, request: RangeRequest, on_read: Callable[[bool], None]) -> None:
        """Respond to any Range request.

        `on_read` is called with True once the keys have been read, or with False if reading fails after this
        method has returned.
        """
        if self._member.state.auth.is_enabled:
            check_read(self._member, call, request.key, request.range_end)
        store = self._member.state.store
        cache_key = _range_cache_key(request)
        cached = None if cache_key is None else store.range_cache.get(cache_key)
        if cached is None:
            self._start_range(call, request, cache_key, on_read)
        elif isinstance(cached, EncodedList):
            self._send_shared(call, request, store.revision, on_read, cached)
        else:
            assert isinstance(cached, LongRange), f"a {type(cached).__name__} in the range cache"
            send = partial(self._send_shared, call, request, store.revision, on_read)
            cached.followers.append(lambda encoded: run_read(call, partial(send, encoded)))

    def _send_shared(
        self,
        call: Call,
        request: RangeRequest,
        revision: int,
        on_read: Callable[[bool], None],
        encoded: EncodedList | None,
    ) -> None:
        """Respond with the result of an equal request, or read the range if that has left none."""
        if encoded is None:
            self._start_range(call, request, None, on_read)
            return
        self._member.state.store.metrics.ranges += 1
        on_read(True)
        call.reply_parts(self.header(revision), encoded.parts, encoded.size)

    def _start_range(
        self, call: Call, request: RangeRequest, cache_key: CacheKey | None, on_read: Callable[[bool], None]
    ) -> None:
        """Do the first step of a read. Respond if it is the last one."""
        store = self._member.state.store
        reader = store.open_range(request)
        try:
            kvs = reader.read()
        except FAULTS:
            reader.close()
            raise
        header = self.header(store.revision)
        if not reader.at_end:
            opened = OpenRange(store.revision, reader, kvs)
            LongRange(self._member, call, header, opened, self._memory, cache_key, on_read)
            return
        reader.close()
        on_read(True)
        if total_size(kvs) < LIST_BYTES_MIN:
            call.reply(encode_range(header, kvs, reader.count, reader.has_more))
            return
        encoded = encode_list(kvs, reader.count, reader.has_more)
        if cache_key is not None:
            store.range_cache.add(cache_key, encoded, encoded.size)
        call.reply_parts(header, encoded.parts, encoded.size)

    def range_stream(self, call: Call, data: bytes) -> None:
        """Read a range of keys and send it in several messages."""
        request = decode_request(RangeRequest, data)
        check_range(request)
        if request.sort_order and not is_key_order(request):
            raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
        if has_filters(request):
            raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")

        def read() -> None:
            if self._member.state.auth.is_enabled:
                check_read(self._member, call, request.key, request.range_end)
            RangeStream(self._member, self.header, call, request)

        self._run_read(call, read, is_serializable=request.serializable)

    def txn(self, call: Call, data: bytes) -> None:
        """Run a transaction. A read-only one is not written to the log."""
        member = self._member
        simple = fast_decode_txn(data)
        if simple is not None and member.config.max_txn_ops >= COMPARES_MAX:
            self._check_space(simple)
            self.propose_canonical(call, "txn", data)
            return
        request = decode_request(TxnRequest, data)
        self._check_space(request)
        check_txn(request, member.config.max_txn_ops)
        if is_txn_read_only(request):
            read = partial(self._read_txn, call, request)
            self._run_read(call, read, is_serializable=is_txn_serializable(request))
        else:
            self.check_room_to_delete(call, request)
            self.propose(call, "txn", request, partial(self._send_txn_result, call))

    def _check_space(self, request: SizedRequest) -> None:
        if not self._member.has_space(request):
            raise NoSpace

    def _read_txn(self, call: Call, request: TxnRequest) -> None:
        """Respond to a read-only Txn and record its duration."""
        member = self._member
        started = member.clock()

        def on_read(success: bool) -> None:
            member.metrics.requests.observe("readonly_txn", member.clock() - started, success=success)

        try:
            if member.state.auth.is_enabled:
                check_txn_read(member, call, request)
            store = member.state.store
            if any(compare.range_end for compare in request.compare):
                RangeCompareTxn(member, self.header, call, request, self._memory, on_read)
                return
            ranges_before = store.metrics.ranges
            response = read_txn(store, request)
            store.metrics.count_txn(store.metrics.ranges - ranges_before)
        except FAULTS as fault:
            on_read(not isinstance(fault, MvccError))  # etcd counts a missing permission as a success
            raise
        on_read(True)
        send_txn_response(member, self.header(store.revision), call, response, self._memory)

    def _send_txn_result(self, call: Call, result: Result) -> None:
        """Send the result of a Txn, whose ranges may be too large to be read at once."""
        response = result.response
        if isinstance(response, LargeTxnResponse):
            send_txn_response(self._member, self.header(result.revision), call, response, self._memory)
        else:
            self.send_result(call, result)

    def _run_read(self, call: Call, read: Callable[[], None], *, is_serializable: bool) -> None:
        """Run a read that may take long in the scheduler; a linearizable one after it has been confirmed."""
        step = partial(run_read, call, read)
        if is_serializable:
            self._member.work.run(step)
        else:
            self._member.confirm_read(partial(run_read, call, partial(self._member.work.run, step)))


class RangeCall:
    """One call of Range: responds to it and records the durations of the read and of the whole request.

    Without `request` the current value of `key` is read.
    """

    __slots__ = ("_arrived", "_began", "_call", "_key", "_kv", "_member", "_request")

    def __init__(
        self, kv: KV, member: MemberView, call: Call, key: bytes, request: RangeRequest | None
    ) -> None:
        self._kv = kv
        self._member = member
        self._call = call
        self._key = key
        self._request = request
        self._arrived = self._began = member.clock()

    def on_confirmed(self, error: Exception | None) -> None:
        """Continue after the read was confirmed as linearizable, or fail the call."""
        if error is not None:
            self._call.fail(to_rpc_error(error))
            self._record_request_failure()
        elif self._request is None:
            self.run()
        else:
            self._member.work.run(self.run)

    def run(self) -> None:
        """Read and respond."""
        call = self._call
        self._began = self._member.clock()
        if call.closed:
            self._record_request_failure()
            return
        try:
            if self._request is None:
                self._kv.read_key(call, self._key)
                self._record_read(True)
            else:
                self._kv.read_range(call, self._request, self._record_read)
        except FAULTS as fault:
            call.fail(to_rpc_error(fault))
            if isinstance(fault, MvccError):
                self._record_read(False)
            else:
                self._record_request_failure()

    def _record_read(self, success: bool) -> None:
        member = self._member
        member.metrics.range_ended(self._arrived, self._began, member.clock(), success=success)

    def _record_request_failure(self) -> None:
        """Record a request that failed before anything was read."""
        member = self._member
        member.metrics.requests.observe("range", member.clock() - self._arrived, success=False)


def _range_cache_key(request: RangeRequest) -> CacheKey | None:
    """Return the key of a list of current keys in the range cache, None for requests that are not cached."""
    if request.revision > 0 or request.count_only or not is_key_order(request) or has_filters(request):
        return None
    return request.key, request.range_end, max(request.limit, 0), request.keys_only


def run_read(call: Call, read: Callable[[], None], error: Exception | None = None) -> None:
    """Run a read and fail the call on a fault. `error` comes from `confirm_read` and fails the call too."""
    if call.closed:
        return
    if error is not None:
        call.fail(to_rpc_error(error))
        return
    try:
        read()
    except FAULTS as fault:
        call.fail(to_rpc_error(fault))
