"""Runs a RangeStream RPC: sends one message per chunk of keys, as fast as the client receives them."""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.services.long_read import LEAN_CHUNK_BYTES, LEAN_ROWS, Wait, admission_to_read
from etcdpy.api.rpc.services.read_sizes import estimate_range
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.parts import total_size
from etcdpy.proto.wire.responses import encode_stream_chunk, range_tail
from etcdpy.state.mvcc import MvccError
from etcdpy.state.mvcc.values import STEP_BYTES

if TYPE_CHECKING:
    from etcdpy.api.rpc.services.base import Service
    from etcdpy.api.rpc.services.long_read import LongRead, Waits

# The first chunk is small, so that the client gets a response quickly. Later chunks grow towards
# --max-request-bytes.
FIRST_CHUNK_KEYS: Final = 10
CHUNK_KEYS_MAX: Final = 1024


def stream_range(read: LongRead, service: Service, request: RangeRequest) -> Waits[None]:
    """Serve one RangeStream RPC. As in etcd, only the last message has the header, `count` and `more`.

    A sort target without an order applies to the whole range. etcd sorts each message separately, and so
    repeats some keys and skips others.
    """
    if not request.serializable:
        yield Wait.CONFIRMATION
    yield Wait.TURN
    if read.store.backend.is_cold:
        yield Wait.FETCH
    if not read.client.admits(Need.READ, READ_BYTES):
        yield admission_to_read(estimate_range(read.store, request))
    chunks = _Chunks(read, request, service.header(read.store.revision))
    read.hold([chunks.reader])
    yield Wait.STEP
    while chunks.send_next():
        yield Wait.CHUNK
    read.call.finish()


class _Chunks:
    """Divides a range into the messages of a stream."""

    def __init__(self, read: LongRead, request: RangeRequest, head: bytes) -> None:
        self.reader = read.store.open_range(request)
        self._read = read
        self._request = request
        self._head = head
        self._chunk_keys = FIRST_CHUNK_KEYS
        self._read_s = 0.0  # time spent so far on reading the next chunk

    def send_next(self) -> bool:
        """Read for one step, and send a message if that completes one. Return whether more steps follow."""
        self._read.check_permission()  # as in etcd, each chunk needs the permission
        kvs = self._read_some()
        reader = self.reader
        if reader.at_end:
            tail = range_tail(reader.count, reader.has_more)
            self._read.call.send_parts(encode_stream_chunk(self._head, kvs, tail))
        elif kvs:
            self._read.call.send_parts(encode_stream_chunk(b"", kvs, b""))
        return not reader.at_end

    def _read_some(self) -> list[bytes]:
        """Return the next chunk of key-values, or an empty list if reading it takes more steps.

        As in etcd, the metrics count each chunk as one range.
        """
        member = self._read.member
        clock = member.clock
        reads = member.metrics.reads
        reader = self.reader
        chunk_bytes = member.config.max_request_bytes
        started = clock()
        try:
            if self._read.client.may_buffer:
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
        self._read.count_work(size, reader.rows)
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
