"""Runs a RangeStream RPC: sends one message per chunk of keys, as fast as the client receives them."""

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.services.large_response import LEAN_CHUNK_BYTES, LEAN_ROWS, PagedRead
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.parts import total_size
from etcdpy.proto.wire.responses import encode_stream_chunk, range_tail
from etcdpy.state.mvcc import MvccError
from etcdpy.state.mvcc.values import STEP_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import DecodedRange
    from etcdpy.state.mvcc import Store

# The first chunk is small, so that the client gets a response quickly. Later chunks grow towards
# --max-request-bytes.
FIRST_CHUNK_KEYS: Final = 10
CHUNK_KEYS_MAX: Final = 1024


class RangeStream(PagedRead):
    """One RangeStream RPC. As in etcd, only the last message has the header, `count` and `more`.

    A sort target without an order applies to the whole range. etcd sorts each message separately, and so
    repeats some keys and skips others.
    """

    def __init__(
        self,
        member: MemberView,
        store: Store,
        header: Callable[[int], bytes],
        call: Call,
        read: DecodedRange,
        size: int,
    ) -> None:
        request: RangeRequest = read.message
        self._range = read
        self._request = request
        self._head = header(store.revision)
        self._chunk_keys = FIRST_CHUNK_KEYS
        self._chunk_bytes = member.config.max_request_bytes
        self._clock = member.clock
        self._read_times = member.metrics.reads
        self._read_s = 0.0  # time spent so far on reading the next chunk
        self._reader = store.open_range(request)
        super().__init__(member, call, [self._reader], size=size)
        call.on_writable = partial(self._schedule_chunk, self._send)
        self._schedule(self._send)

    def _send(self) -> None:
        readable_store(self._member, self._call, self._range)  # as in etcd, each chunk needs the permission
        kvs = self._read()
        reader = self._reader
        if reader.at_end:
            tail = range_tail(reader.count, reader.has_more)
            self._call.send_parts(encode_stream_chunk(self._head, kvs, tail))
            self._finish()
            return
        if kvs:
            self._call.send_parts(encode_stream_chunk(b"", kvs, b""))
        self._schedule_chunk(self._send)

    def _read(self) -> list[bytes]:
        """Return the next chunk of key-values, or an empty list if reading it takes more steps.

        As in etcd, the metrics count each chunk as one range.
        """
        clock = self._clock
        reads = self._read_times
        reader = self._reader
        chunk_bytes = self._chunk_bytes
        started = clock()
        try:
            if self._client.may_buffer:
                # The byte limit leaves space for the first chunk's ten keys, however large they are.
                kvs = reader.read(self._chunk_keys, max(FIRST_CHUNK_KEYS * chunk_bytes, STEP_BYTES))
            else:
                reader.rows_max = min(reader.rows_max, LEAN_ROWS)
                kvs = reader.read(min(self._chunk_keys, LEAN_ROWS), LEAN_CHUNK_BYTES)
        except MvccError:
            reads.observe(self._read_s + clock() - started, success=False)
            raise
        self._read_s += clock() - started
        size = total_size(kvs)
        self._count_work(size, reader.rows)
        if kvs or reader.at_end:
            reads.observe(self._read_s)
            self._read_s = 0.0
            self._resize(size, chunk_bytes)
        if reader.at_end and reader.has_more and self._request.sort_target == RangeRequest.KEY:
            # Match etcd's metrics: it runs an extra range to count the keys beyond the limit.
            reads.observe(0.0)
        return kvs

    def _resize(self, size: int, intended: int) -> None:
        if size < intended // 2:
            self._chunk_keys = min(2 * self._chunk_keys, CHUNK_KEYS_MAX)
        elif size > 2 * intended:
            self._chunk_keys = max(1, self._chunk_keys // 2)
