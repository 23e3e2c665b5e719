"""Takes a Range RPC through its stages, and sends the response.

    stage           it waits for                          only if                      it ends in
    confirmation    Raft's read index                     the read is linearizable     on_confirmed
    turn            the scheduler                         it is more than a plain get  run
    fetch           a thread to load its pages            the database is cold         _check_and_read
    admission       memory or CPU time for its size       either is short              _check_and_read
    sharing         the response to an identical request  one is being read            _follow

The size of a response is not known in advance, and most are small. So a read does not ask for admission
first. If backpressure allows no large read, it reads a little, and responds if that is all. Otherwise it
discards what it has read, and waits for admission with the size that it has found.

A *grant* is the result of that wait: the size of the response that the read may send without asking again.
Each stage passes it on as an argument, and keeps nothing that it has read.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, SMALL_BYTES, TINY_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.services.base import run_read
from etcdpy.api.rpc.services.read_sizes import estimate_range, may_continue, shorten_first_step, wait_to_read
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.api.rpc.services.request_fetch import fetch_first
from etcdpy.api.rpc.services.shared_list import LongRange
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

_NO_GRANT: Final = 0
# The grant of a read that was admitted by an estimate. It may read any amount, because it does so in steps.
_STEPS_GRANT: Final = SMALL_BYTES


class RangeCall(DecodedRange):
    """One Range RPC. It records the read and request durations.

    If `request` is None, the current value of `key` is read.
    """

    __slots__ = ("_arrived", "_began", "_call", "_clock", "_member", "_request", "_service", "_size")

    def __init__(
        self, service: Service, member: MemberView, call: Call, key: bytes, request: RangeRequest | None
    ) -> None:
        self._service = service
        self._member = member
        self._call = call
        super().__init__(key, b"" if request is None else request.range_end, request)
        self._request = request
        self._size = 0  # the last estimate of its size
        self._clock: Callable[[], float] = member.clock
        self._arrived = self._clock()
        self._began = self._arrived

    # The stages, in their order.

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
        """Read for the first time, or start the fetch that has to come before."""
        try:
            store = self._check()
            if store is not None and not (store.backend.is_cold and self._starts_fetch(store)):
                self._read(store, _NO_GRANT)
        except FAULTS as fault:
            self._fail(fault)

    def _starts_fetch(self, store: Store) -> bool:
        """Fetch the pages of the first step, unless the response is cached. Return whether that has begun."""
        cache_key = None if self._request is None else _range_cache_key(self._request)
        if cache_key is not None and store.range_cache.get(cache_key) is not None:
            return False
        return fetch_first(self._member, self._call, lookups_of(self), self._on_fetched)

    def _on_fetched(self) -> None:
        if self._request is None:
            self._check_and_read(_NO_GRANT)
        else:
            self._member.work.run(partial(self._check_and_read, _NO_GRANT), self._call.client)

    def _wait_to_read(self) -> None:
        """Wait for admission by the estimated size."""
        wait_to_read(self._call, self._size, partial(self._check_and_read, _STEPS_GRANT))

    def _wait_to_send(self, size: int) -> None:
        """Discard a complete response, and read again once `size` bytes fit the budget."""
        self._size = size
        call = self._call
        if size <= SMALL_BYTES:  # this queue overtakes large reads, so it must not admit one
            call.client.wait(call, Need.MESSAGE, size, partial(self._check_and_read, _NO_GRANT))
        else:
            call.client.wait(call, Need.READ, size, partial(self._check_and_read, size))

    def _check_and_read(self, grant: int) -> None:
        try:
            store = self._check()
            if store is not None:
                self._read(store, grant)
        except FAULTS as fault:
            self._fail(fault)

    def _follow(self, request: RangeRequest, revision: int, grant: int, encoded: EncodedList | None) -> None:
        """Continue in a later step, because an identical request has been read or has given up."""
        client = self._call.client

        def on_turn() -> None:
            client.running_reads -= 1
            client.shared.wake()
            run_read(self._call, partial(self._respond_as_follower, request, revision, grant, encoded))

        client.add_step(self._member.work, on_turn, self._size if encoded is None else encoded.size)

    def _respond_as_follower(
        self, request: RangeRequest, revision: int, grant: int, encoded: EncodedList | None
    ) -> None:
        """Respond with the result of an identical request, or read the range if `encoded` is None."""
        # Other responses may have taken the memory during the wait.
        has_room = self._call.client.has_room(Need.MESSAGE, READ_BYTES)
        renewed = max(grant, _STEPS_GRANT) if has_room else _NO_GRANT
        store = readable_store(self._member, self._call, self)
        if encoded is None:
            self._start_range(store, request, None, renewed)
        else:
            self._send_shared(revision, encoded, renewed)

    # Reading.

    def _check(self) -> Store | None:
        """Return the store, or None if the call has ended. Raises if the keys may not be read."""
        self._began = self._clock()
        if self._call.closed:
            self._record_request_failure()
            return None
        return readable_store(self._member, self._call, self)

    def _read(self, store: Store, grant: int) -> None:
        """Respond, or begin a wait."""
        if self._request is not None:
            self._read_range(store, self._request, grant)
            return
        call = self._call
        header = self._service.header(store.revision)
        kv = store.get(self.key)
        if kv is None:
            call.reply(header)
        elif len(kv) > TINY_BYTES and not self._may_send(len(kv), kv, grant):
            self._wait_to_send(len(kv))
            return
        elif len(kv) < LIST_BYTES_MIN:
            call.reply(encode_single(header, kv))
        else:
            encoded = encode_list([kv], 1, False)  # no copy: concurrent readers share the value
            call.reply_parts(header, encoded.parts, encoded.size)
        self._member.metrics.range_ended(self._arrived, self._began, self._clock(), success=True)

    def _read_range(self, store: Store, request: RangeRequest, grant: int) -> None:
        cache_key = _range_cache_key(request)
        cached = None if cache_key is None else store.range_cache.get(cache_key)
        if cached is None:
            self._start_range(store, request, cache_key, grant)
        elif isinstance(cached, EncodedList):
            self._send_shared(store.revision, cached, grant)
        elif grant > 0 or self._call.client.admits(Need.READ, READ_BYTES):
            assert isinstance(cached, LongRange), f"a {type(cached).__name__} in the range cache"
            self._call.client.running_reads += 1
            cached.followers.append(partial(self._follow, request, store.revision, grant))
        else:
            self._size = estimate_range(store, request)
            self._wait_to_read()

    def _send_shared(self, revision: int, encoded: EncodedList, grant: int) -> None:
        if self._may_send(encoded.size, encoded.parts, grant):
            self._record_read(True)
            self._call.reply_parts(self._service.header(revision), encoded.parts, encoded.size)
        else:
            self._wait_to_send(encoded.size)

    def _start_range(
        self, store: Store, request: RangeRequest, cache_key: CacheKey | None, grant: int
    ) -> None:
        """Run the first step of a range read, and respond if that completes it."""
        call = self._call
        client = call.client
        is_admitted = grant > 0 or client.admits(Need.READ, READ_BYTES)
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
            self._wait_to_read()
            return
        size = total_size(kvs)
        if not (is_admitted or is_small(call, size) or may_continue(call, size)):
            self._wait_to_send(size)
            return
        self._record_read(True)
        if size < LIST_BYTES_MIN:
            call.reply(encode_range(header, kvs, reader.count, reader.has_more))
            return
        encoded = encode_list(kvs, reader.count, reader.has_more)
        if cache_key is not None:
            store.range_cache.add(cache_key, encoded, encoded.size)
        call.reply_parts(header, encoded.parts, encoded.size)

    def _may_send(self, size: int, part: object, grant: int) -> bool:
        """Return whether backpressure allows sending a response that is already in memory."""
        call = self._call
        if size <= grant:
            return True
        if size <= SMALL_BYTES:
            return is_small(call, size)
        memory = call.memory_of(size, part)
        if grant > 0:
            return memory <= 2 * READ_BYTES or call.client.has_room(Need.MESSAGE, memory, True)
        return call.client.admits(Need.READ, memory)

    def _fail(self, fault: Exception) -> None:
        self._call.fail_with(fault)
        if isinstance(fault, MvccError):
            self._record_read(False)
        else:
            self._record_request_failure()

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
