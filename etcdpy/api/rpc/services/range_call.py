"""Serves a Range RPC. It may wait for these things, in this order:

    1. confirmation   Raft confirms that the store is current    if the read is linearizable
    2. turn           the scheduler alternates between clients   if it is more than a plain get of one key
    3. fetch          a thread loads its pages, then a turn      if the database is larger than memory
    4. admission      memory or CPU time for its size            if either is short
       or sharing     the response to an identical request       if one is being read
    5. steps          a turn for each part of the range          if the first step has not read it all
    6. memory         for the whole response                     if the transport cannot stream it
    7. chunks         the client, memory and a turn for each     if it is too large to send in one piece

Most reads are answered after 1 and 2, which are plain callbacks because a generator would slow them down. The
others continue in the generator `RangeCall._waits`. The permission is checked after 2, 3 and 4, and 4 may
repeat. From 5 on, the read stays at one revision. Each step may also wait for its pages to be loaded, or for
another read to finish a large sort.

The size of a response is not known in advance, and most are small. So a read does not ask for admission
first. If backpressure allows no large read, it reads a little, and responds if that is all. Otherwise it
discards what it has read, and waits for admission with the size that it has found. A *grant* is the result of
that wait: the size of the response that the read may send without asking again.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, SMALL_BYTES, TINY_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.services.large_response import RESPONSE_BYTES_MAX, LargeResponse
from etcdpy.api.rpc.services.long_read import Admission, LongRead, Wait, admission_to_read
from etcdpy.api.rpc.services.read_sizes import (
    estimate_range,
    is_small,
    may_continue,
    may_send_at_once,
    shorten_first_step,
)
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.api.rpc.services.shared_list import SharedList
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
from etcdpy.state.mvcc import MvccError
from etcdpy.state.mvcc.ranking import has_filters, is_key_order
from etcdpy.state.mvcc.values import STEP_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.api.rpc.services.base import Service
    from etcdpy.api.rpc.services.long_read import Waits
    from etcdpy.proto.rpc_pb2 import RangeRequest
    from etcdpy.state.mvcc import Store
    from etcdpy.state.mvcc.range_cache import CacheKey

_NO_GRANT: Final = 0
# The grant of a read that was admitted by an estimate. It may read any amount, because it does so in steps.
_STEPS_GRANT: Final = SMALL_BYTES

# What remains after an attempt to respond: a wait before the next attempt, the rest of a range, or nothing.
type _Rest = Admission | SharedList | OpenRange | None


class RangeCall(DecodedRange):
    """One Range RPC. It records the read and request durations.

    If `request` is None, the current value of `key` is read.
    """

    __slots__ = ("_arrived", "_began", "_call", "_clock", "_grant", "_member", "_service", "_size")

    def __init__(
        self, service: Service, member: MemberView, call: Call, key: bytes, request: RangeRequest | None
    ) -> None:
        self._service = service
        self._member = member
        self._call = call
        super().__init__(key, b"" if request is None else request.range_end, request)
        self._size = 0  # the last estimate of the response's size
        self._grant = _NO_GRANT
        self._clock: Callable[[], float] = member.clock
        self._arrived = self._clock()
        self._began = self._arrived  # when the last attempt to respond began

    def on_confirmed(self, error: Exception | None) -> None:
        """Wait for a turn once the read is confirmed as linearizable, or fail the call."""
        if error is not None:
            self._call.fail(to_rpc_error(error))
            self._record_failure(None)
        elif self.message is None:
            self.run()
        else:
            self._member.work.run(self.run, self._call.client)

    def run(self) -> None:
        """Respond if that needs no further wait. Otherwise continue as a long read."""
        call = self._call
        self._began = self._clock()
        if call.closed:
            self._record_failure(None)
            return
        try:
            store = readable_store(self._member, call, self)
            needs_fetch = store.backend.is_cold and not self._is_cached(store)
            rest = None if needs_fetch else self._attempt(store)
        except FAULTS as fault:
            call.fail_with(fault)
            self._record_failure(fault)
            return
        if needs_fetch or rest is not None:
            read = LongRead(self._member, call, self)
            read.on_failure = self._record_failure
            read.start(self._waits(read, needs_fetch, rest))

    def _waits(self, read: LongRead, needs_fetch: bool, rest: _Rest) -> Waits[None]:
        """Take the read through waits 3 to 7."""
        if needs_fetch:
            yield Wait.FETCH
            self._began = self._clock()
            rest = self._attempt(read.store)
        # An identical request can end without a response to share, for example if it fails or is too large.
        # All reads that waited for it then read the same range independently, and bypass the range cache.
        # `may_share` is False for those reads.
        may_share = True
        while isinstance(rest, (Admission, SharedList)):
            read.size = self._size
            revision = read.store.revision
            yield rest
            may_share = isinstance(rest, Admission)
            if isinstance(rest, Admission):
                self._began = self._clock()
                rest = self._attempt(read.store)
            else:
                rest = self._follow(read.store, revision, rest.response)
        if rest is None:
            return

        read.size = self._size
        read.on_failure = self._record_unfinished
        response = LargeResponse(read, self._service.header(rest.revision), RESPONSE_BYTES_MAX)
        shared = SharedList(read.store.range_cache, _range_cache_key(self.message) if may_share else None)
        try:
            for step in response.measure([rest]):
                if not response.is_collecting:
                    shared.end(None)  # only a response in one piece can be shared
                yield step
            read.on_failure = None
            self._record_read(True)
            measured = response.measured[0]
            shared.end(response.assemble([measured, measured.tail]))
            yield from response.send()  # waits 6 and 7
        finally:
            shared.end(None)
            response.close()

    # Attempts to respond. An attempt that ends in wait 4 discards what it has read.

    def _attempt(self, store: Store) -> _Rest:
        if self.message is not None:
            return self._attempt_range(store, self.message)
        call = self._call
        header = self._service.header(store.revision)
        kv = store.get(self.key)
        if kv is None:
            call.reply(header)
        elif len(kv) > TINY_BYTES and not self._may_send(len(kv), kv):
            return self._admission_to_send(len(kv))
        elif len(kv) < LIST_BYTES_MIN:
            call.reply(encode_single(header, kv))
        else:
            encoded = encode_list([kv], 1, False)  # no copy: concurrent readers share the value
            call.reply_parts(header, encoded.parts, encoded.size)
        self._member.metrics.range_ended(self._arrived, self._began, self._clock(), success=True)
        return None

    def _attempt_range(self, store: Store, request: RangeRequest) -> _Rest:
        cache_key = _range_cache_key(request)
        cached = None if cache_key is None else store.range_cache.get(cache_key)
        if cached is None:
            return self._read_first_step(store, request, cache_key)
        if isinstance(cached, EncodedList):
            return self._send_shared(store.revision, cached)
        assert isinstance(cached, SharedList), f"a {type(cached).__name__} in the range cache"
        if self._grant > 0 or self._call.client.admits(Need.READ, READ_BYTES):
            return cached
        self._size = estimate_range(store, request)
        return self._admission_to_read()

    def _follow(self, store: Store, revision: int, shared: EncodedList | None) -> _Rest:
        """Respond with the result of an identical request, or read the range if that request has none."""
        # Other responses may have taken the memory during the wait.
        has_room = self._call.client.has_room(Need.MESSAGE, READ_BYTES)
        self._grant = max(self._grant, _STEPS_GRANT) if has_room else _NO_GRANT
        if shared is None:
            return self._read_first_step(store, self.message, None)
        return self._send_shared(revision, shared)

    def _send_shared(self, revision: int, encoded: EncodedList) -> _Rest:
        if not self._may_send(encoded.size, encoded.parts):
            return self._admission_to_send(encoded.size)
        self._record_read(True)
        self._call.reply_parts(self._service.header(revision), encoded.parts, encoded.size)
        return None

    def _read_first_step(self, store: Store, request: RangeRequest, cache_key: CacheKey | None) -> _Rest:
        """Run the first step of a range read, and respond if that completes it."""
        call = self._call
        client = call.client
        is_admitted = self._grant > 0 or client.admits(Need.READ, READ_BYTES)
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
        if not is_admitted and not reader.at_end:
            self._size = reader.estimate_size(kvs)
            is_admitted = not reader.has_met_damage and may_continue(call, self._size)
        if is_admitted and not reader.at_end:
            reader.rows_max = rows_max
            return OpenRange(store.revision, reader, kvs)
        reader.close()
        if not reader.at_end:
            return self._admission_to_read()
        size = total_size(kvs)
        if not (is_admitted or may_send_at_once(call, size)):
            return self._admission_to_send(size)
        self._record_read(True)
        header = self._service.header(store.revision)
        if size < LIST_BYTES_MIN:
            call.reply(encode_range(header, kvs, reader.count, reader.has_more))
            return None
        encoded = encode_list(kvs, reader.count, reader.has_more)
        if cache_key is not None:
            store.range_cache.add(cache_key, encoded, encoded.size)
        call.reply_parts(header, encoded.parts, encoded.size)
        return None

    def _is_cached(self, store: Store) -> bool:
        cache_key = None if self.message is None else _range_cache_key(self.message)
        return cache_key is not None and store.range_cache.get(cache_key) is not None

    # Backpressure.

    def _may_send(self, size: int, part: object) -> bool:
        """Return whether backpressure allows sending a response that is already in memory."""
        call = self._call
        if size <= self._grant:
            return True
        if size <= SMALL_BYTES:
            return is_small(call, size)
        memory = call.memory_of(size, part)
        if self._grant > 0:
            return memory <= 2 * READ_BYTES or call.client.has_room(Need.MESSAGE, memory, True)
        return call.client.admits(Need.READ, memory)

    def _admission_to_read(self) -> Admission:
        """Return the wait of a read whose size has been estimated."""
        self._grant = _STEPS_GRANT
        return admission_to_read(self._size)

    def _admission_to_send(self, size: int) -> Admission:
        """Return the wait of a complete response, which is discarded and read again afterwards."""
        self._size = size
        if size <= SMALL_BYTES:
            # A small response overtakes the large reads that wait. But the range may grow during the wait,
            # and a grant would then let a large read overtake them. So this read gets no grant.
            self._grant = _NO_GRANT
            return Admission(Need.MESSAGE, size, size)
        self._grant = size
        return Admission(Need.READ, size, size)

    # Metrics.

    def _record_read(self, success: bool) -> None:
        self._member.metrics.range_ended(self._arrived, self._began, self._clock(), success=success)

    def _record_unfinished(self, error: Exception | None) -> None:
        self._record_read(False)

    def _record_failure(self, error: Exception | None) -> None:
        """Record a failure before the steps. As in etcd, only the store's errors count as failed reads."""
        if isinstance(error, MvccError):
            self._record_read(False)
        else:
            self._member.metrics.requests.observe("range", self._clock() - self._arrived, success=False)


def _range_cache_key(request: RangeRequest) -> CacheKey | None:
    """Return the range cache key for a request, or None if the request is not cacheable."""
    if request.revision > 0 or request.count_only or not is_key_order(request) or has_filters(request):
        return None
    return request.key, request.range_end, max(request.limit, 0), request.keys_only
