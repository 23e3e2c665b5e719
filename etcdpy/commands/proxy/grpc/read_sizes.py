"""Reserves memory for the response to a read before the read is sent, and so before its size is known.

A response arrives whole, so only the number of concurrent reads limits the memory. If every list reserved
enough for a large one, small lists would queue for one round trip after another. So while many lists are in
flight, the proxy first finds out the size of the next one:

- If an equal request is in flight, it waits for the size of that response. It cannot use the response itself,
  which may be too old or meant for another user.
- Otherwise it requests one key. That *sample* completes a list of one key. For a longer list, it shows the
  number of keys and the size of one. The others can be far larger, so each counts as a key of unknown size.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final, NamedTuple

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, SMALL_BYTES, Need
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.api.rpc.grpc.call import Call

# A Txn that is read-only contains nothing but ranges.
type Read = pb.RangeRequest | pb.TxnRequest
type ReadResponse = pb.RangeResponse | pb.TxnResponse

# The proxy holds three copies of each response: as received, parsed and re-serialized.
COPIES: Final = 3
# The memory for a list of unknown size, and for one key of unknown size.
LIST_BYTES: Final = 16 * READ_BYTES
VALUE_BYTES: Final = READ_BYTES
# Responses up to this size are small. It is also the least memory for a measured read.
KEY_BYTES: Final = READ_BYTES // 4
# A sampled list with more keys counts as large, whatever the size of the sample.
FEW_KEYS: Final = 8
# The fields with which a member has to load a whole range, even for one key.
_SLOW_FIELDS: Final = (
    "sort_order",
    "sort_target",
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
)


class Reservation(NamedTuple):
    """The memory for one response. A MESSAGE overtakes the large reads, and is not limited in number."""

    size: int
    need: Need


class ReadSizes:
    """Estimates the memory that reads need."""

    def __init__(self) -> None:
        self._list_bytes = LIST_BYTES
        self._in_flight: dict[tuple[type, bytes], asyncio.Future[Reservation | None]] = {}

    def note_response(self, size: int) -> None:
        """Use the size of a response to update the estimate for lists."""
        self._list_bytes = max(LIST_BYTES, COPIES * size, self._list_bytes * 15 // 16)

    def estimate(self, request: Read) -> Reservation:
        """Return the reservation for a read without a sample."""
        ranges = [range_request for range_request in _ranges(request) if not range_request.count_only]
        size = max(SMALL_BYTES, len(ranges) * VALUE_BYTES)
        if size >= LIST_BYTES or any(map(_is_list, ranges)):
            return Reservation(self._list_bytes, Need.READ)
        return Reservation(size, Need.MESSAGE)

    @contextmanager
    def measuring(self, request: Read) -> Iterator[Callable[[Reservation], None]]:
        """Mark a request as in flight. Yield a function that passes its reservation to equal requests."""
        key = _key(request)
        found = asyncio.get_running_loop().create_future()
        self._in_flight.setdefault(key, found)
        try:
            yield found.set_result
        finally:
            if self._in_flight.get(key) is found:
                del self._in_flight[key]
            if not found.done():
                found.set_result(None)

    async def learn_from_equal(self, request: Read) -> Reservation | None:
        """Wait for an equal request, and return its reservation. Return None if there is none or it fails."""
        found = self._in_flight.get(_key(request))
        return None if found is None else await asyncio.shield(found)

    def make_sample(self, request: Read) -> Read | None:
        """Return the request for a sample, or None if that would be a large read too."""
        sample = type(request).FromString(request.SerializeToString())
        for range_request in filter(_is_list, _ranges(sample)):
            range_request.limit = 1
            for name in _SLOW_FIELDS:
                range_request.ClearField(name)
        return sample if self.estimate(sample).need is Need.MESSAGE else None

    def estimate_from(self, request: Read, sampled: ReadResponse) -> Reservation:
        """Return the reservation for a read, given the response to its sample."""
        limits = [range_request.limit for range_request in _ranges(request) if _is_list(range_request)]
        # Large responses raise the estimate for a key, up to about the largest value that a member accepts.
        unknown_bytes = min(VALUE_BYTES * self._list_bytes // LIST_BYTES, 4 * VALUE_BYTES)
        expected = 0
        size = 0
        unknown_keys = 0
        for found in _range_responses(sampled):
            if found.kvs:
                keys = min(found.count, max(limits)) if min(limits) > 0 else found.count
                key_bytes = found.kvs[0].ByteSize()
                expected += keys * key_bytes
                size += COPIES * key_bytes + (keys - 1) * max(unknown_bytes, COPIES * key_bytes)
                unknown_keys += keys - 1
        need = Need.MESSAGE if unknown_keys < FEW_KEYS and expected <= KEY_BYTES else Need.READ
        return Reservation(min(max(size, KEY_BYTES), self._list_bytes), need)


def should_measure(call: Call, reservation: Reservation) -> bool:
    """Return whether a read with this guessed reservation would have to wait, or would make others wait."""
    client = call.client
    if reservation.need is not Need.READ:
        return False
    has_spare_memory = client.memory.used + reservation.size <= client.shared.short_bytes // 2
    return not (has_spare_memory and client.admits(Need.READ, reservation.size))


def reservation_for(size: int) -> Reservation:
    """Return the reservation for a read whose response has just had this size."""
    return Reservation(max(COPIES * size, KEY_BYTES), Need.MESSAGE if size <= KEY_BYTES else Need.READ)


def is_complete(request: Read, sampled: ReadResponse) -> bool:
    """Return whether the response to a sample is also the response to the request."""
    is_simplified = any(
        getattr(range_request, name) for range_request in _ranges(request) for name in _SLOW_FIELDS
    )
    return not is_simplified and not any(found.more for found in _range_responses(sampled))


@asynccontextmanager
async def reserve(call: Call, reservation: Reservation) -> AsyncIterator[Callable[[], None]]:
    """Wait for memory, and hold it until the block ends. Yield a function that releases it earlier."""
    admitted: asyncio.Future[Callable[[], None]] = asyncio.get_running_loop().create_future()

    def start(release: Callable[[], None]) -> None:
        if admitted.cancelled():
            release()
        else:
            admitted.set_result(release)

    call.client.read_in_turn(call, start, reservation.size, reservation.need)
    try:
        yield await admitted
    finally:
        if admitted.done() and not admitted.cancelled():
            admitted.result()()


def _key(request: Read) -> tuple[type, bytes]:
    return type(request), request.SerializeToString()


def _is_list(request: pb.RangeRequest) -> bool:
    return bool(request.range_end) and not request.count_only and request.limit != 1


def _ranges(request: Read) -> list[pb.RangeRequest]:
    if isinstance(request, pb.RangeRequest):
        return [request]
    return [operation.request_range for operation in (*request.success, *request.failure)]


def _range_responses(response: ReadResponse) -> list[pb.RangeResponse]:
    if isinstance(response, pb.RangeResponse):
        return [response]
    return [result.response_range for result in response.responses]
