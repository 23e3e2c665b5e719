"""Runs a Range RPC: reads the keys, subject to backpressure, and sends the response."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, SMALL_BYTES, TINY_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.services.long_range import LongRange
from etcdpy.api.rpc.services.read_sizes import estimate_range, may_continue, shorten_first_step, wait_to_read
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.api.rpc.services.request_fetch import fetch_first
from etcdpy.proto.wire.kv_requests import DecodedRange
from etcdpy.proto.wire.parts import total_size
from etcdpy.proto.wire.responses import (
    LIST_BYTES_MIN,
    EncodedList,
    encode_list,
    encode_range,
    encode_single,
)
from etcdpy.server.apply.large_txn_response import OpenRange
from etcdpy.server.apply.lookups import lookups_of
from etcdpy.state.mvcc import MvccError
from etcdpy.state.mvcc.ranking import has_filters, is_key_order
from etcdpy.state.mvcc.values import STEP_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.api.rpc.services.base import Service
    from etcdpy.proto.rpc_pb2 import (
        RangeRequest,
    )
    from etcdpy.state.mvcc import Store
    from etcdpy.state.mvcc.range_cache import CacheKey


class RangeCall(DecodedRange):
    """One Range RPC. Sends the response and records the read and request durations.

    If `request` is None, the current value of `key` is read. The size of a response is not known in advance,
    so if backpressure does not allow a large read, we read only a small amount at first. If that does not
    complete the response, the RPC needs admission by its estimated size. If it has to wait for that, it
    starts over. It also starts over after a fetch, if the file is larger than memory.
    """

    __slots__ = (
        "_admitted_bytes",
        "_arrived",
        "_began",
        "_call",
        "_clock",
        "_is_admitted",
        "_is_fetched",
        "_member",
        "_request",
        "_service",
        "_size",
    )

    def __init__(
        self, service: Service, member: MemberView, call: Call, key: bytes, request: RangeRequest | None
    ) -> None:
        self._service = service
        self._member = member
        self._call = call
        super().__init__(key, b"" if request is None else request.range_end, request)
        self._request = request
        self._is_admitted = False
        self._is_fetched = False
        self._size = 0  # the last estimate of its size
        self._admitted_bytes = 0  # the memory for which it has waited, if its response was complete
        self._clock: Callable[[], float] = member.clock
        self._arrived = self._clock()
        self._began = self._arrived

    def on_confirmed(self, error: Exception | None) -> None:
        """Continue after the read was confirmed as linearizable, or fail the call."""
        if error is not None:
            self._call.fail(to_rpc_error(error))
            self._record_request_failure()
        elif self._request is None:
            self.run()
        else:
            self._member.work.run(self.run, self._call.client)

    def run(self) -> None:
        """Read the key or range and send the response."""
        call = self._call
        self._began = self._clock()
        if call.closed:
            self._record_request_failure()
            return
        try:
            if self._request is None:
                self._read_key()
            else:
                self._read_range(self._request)
        except FAULTS as fault:
            call.fail_with(fault)
            if isinstance(fault, MvccError):
                self._record_read(False)
            else:
                self._record_request_failure()

    def _read_key(self) -> None:
        call = self._call
        store = readable_store(self._member, call, self)
        if store.backend.is_cold and self._starts_fetch(self.run):
            return
        header = self._service.header(store.revision)
        kv = store.get(self.key)
        if kv is None:
            call.reply(header)
        elif len(kv) > TINY_BYTES and not self._may_send(len(kv), kv):
            self._wait(len(kv))
            return
        elif len(kv) < LIST_BYTES_MIN:
            call.reply(encode_single(header, kv))
        else:
            encoded = encode_list([kv], 1, False)  # no copy: concurrent readers share the value
            call.reply_parts(header, encoded.parts, encoded.size)
        self._member.metrics.range_ended(self._arrived, self._began, self._clock(), success=True)

    def _read_range(self, request: RangeRequest) -> None:
        store = readable_store(self._member, self._call, self)
        cache_key = _range_cache_key(request)
        cached = None if cache_key is None else store.range_cache.get(cache_key)
        if cached is None:
            if not (store.backend.is_cold and self._starts_fetch(self._run_in_turn)):
                self._start_range(store, request, cache_key)
        elif isinstance(cached, EncodedList):
            self._send_shared(store.revision, cached)
        elif self._is_admitted or self._call.client.admits(Need.READ, READ_BYTES):
            assert isinstance(cached, LongRange), f"a {type(cached).__name__} in the range cache"
            self._call.client.running_reads += 1
            cached.followers.append(partial(self._follow, request, store.revision))
        else:
            self._size = estimate_range(store, request)
            wait_to_read(self._call, self._size, self._resume)

    def _starts_fetch(self, then: Callable[[], None]) -> bool:
        """Fetch the pages of the first step, unless that has been done. Return whether `then` follows."""
        if self._is_fetched:
            return False
        self._is_fetched = True
        return fetch_first(self._member, self._call, lookups_of(self), then)

    def _run_in_turn(self) -> None:
        self._member.work.run(self.run, self._call.client)

    def _follow(self, request: RangeRequest, revision: int, encoded: EncodedList | None) -> None:
        """Respond with the result of an identical request, or read the range if `encoded` is None."""
        client = self._call.client

        def respond() -> None:
            store = readable_store(self._member, self._call, self)
            if encoded is None:
                self._start_range(store, request, None)
            else:
                self._send_shared(revision, encoded)

        def on_turn() -> None:
            client.running_reads -= 1
            client.shared.wake()
            self._is_admitted = client.has_room(Need.MESSAGE, READ_BYTES)
            run_read(self._call, respond)

        client.add_step(self._member.work, on_turn, self._size if encoded is None else encoded.size)

    def _send_shared(self, revision: int, encoded: EncodedList) -> None:
        self._member.state.store.metrics.ranges += 1
        if self._may_send(encoded.size, encoded.parts):
            self._record_read(True)
            self._call.reply_parts(self._service.header(revision), encoded.parts, encoded.size)
        else:
            self._wait(encoded.size)

    def _start_range(self, store: Store, request: RangeRequest, cache_key: CacheKey | None) -> None:
        """Run the first step of a range read, and respond if that completes it."""
        call = self._call
        client = call.client
        is_admitted = self._is_admitted or client.admits(Need.READ, READ_BYTES)
        reader = store.open_range(request)
        reader.may_put_off = is_admitted
        rows_max = reader.rows_max
        if not is_admitted:
            shorten_first_step(reader, request)
        try:
            kvs = reader.read(0, STEP_BYTES if is_admitted and client.may_buffer else SMALL_BYTES)
        except FAULTS:
            reader.close()
            raise
        header = self._service.header(store.revision)
        if not is_admitted and not reader.at_end:
            self._size = reader.estimate_size(kvs)
            is_admitted = not reader.has_met_damage and may_continue(call, self._size)
        if is_admitted and not reader.at_end:
            reader.rows_max = rows_max
            opened = OpenRange(store.revision, reader, kvs)
            LongRange(self._member, call, header, opened, cache_key, self._record_read, self._size)
            return
        reader.close()
        if not reader.at_end:
            store.metrics.ranges -= 1
            wait_to_read(call, self._size, self._resume)
            return
        size = total_size(kvs)
        if not (is_admitted or is_small(call, size) or may_continue(call, size)):
            self._wait(size)
            return
        self._record_read(True)
        if size < LIST_BYTES_MIN:
            call.reply(encode_range(header, kvs, reader.count, reader.has_more))
            return
        encoded = encode_list(kvs, reader.count, reader.has_more)
        if cache_key is not None:
            store.range_cache.add(cache_key, encoded, encoded.size)
        call.reply_parts(header, encoded.parts, encoded.size)

    def _may_send(self, size: int, part: object) -> bool:
        """Return whether backpressure allows sending a response that is already in memory."""
        call = self._call
        if size <= SMALL_BYTES:
            return self._is_admitted or is_small(call, size)
        memory = call.memory_of(size, part)
        if self._is_admitted:
            return (
                memory <= 2 * READ_BYTES
                or size <= self._admitted_bytes
                or call.client.has_room(Need.MESSAGE, memory, True)
            )
        return call.client.admits(Need.READ, memory)

    def _wait(self, size: int) -> None:
        """Discard the partial read, and start over once a response of `size` bytes fits the budget."""
        self._member.state.store.metrics.ranges -= 1
        self._is_admitted = False
        self._size = size
        self._admitted_bytes = size
        need = Need.MESSAGE if size <= SMALL_BYTES else Need.READ
        self._call.client.wait(self._call, need, size, self._resume if need is Need.READ else self.run)

    def _resume(self) -> None:
        self._is_admitted = True
        self.run()

    def _record_read(self, success: bool) -> None:
        self._member.metrics.range_ended(self._arrived, self._began, self._clock(), success=success)

    def _record_request_failure(self) -> None:
        """Record a request that failed before anything was read."""
        self._member.metrics.requests.observe("range", self._clock() - self._arrived, success=False)


def is_small(call: Call, size: int) -> bool:
    """Return whether a response is small enough to overtake waiting large reads."""
    return size <= TINY_BYTES or (size <= SMALL_BYTES and call.client.admits(Need.MESSAGE, size))


def _range_cache_key(request: RangeRequest) -> CacheKey | None:
    """Return the range cache key for a request, or None if the request is not cacheable."""
    if request.revision > 0 or request.count_only or not is_key_order(request) or has_filters(request):
        return None
    return request.key, request.range_end, max(request.limit, 0), request.keys_only


def run_read(call: Call, read: Callable[[], None], error: Exception | None = None) -> None:
    """Run `read`, and fail the RPC if it raises. If `error` is set, fail the RPC without reading."""
    if call.closed:
        return
    if error is not None:
        call.fail(to_rpc_error(error))
        return
    try:
        read()
    except FAULTS as fault:
        call.fail_with(fault)
