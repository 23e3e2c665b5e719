"""Large Range and Txn responses, whose keys are read over several scheduler steps.

Such a response is one gRPC message, and its length must be sent first. Normally the response is buffered in
memory while it is read. If it does not fit into the memory budget, the first pass only measures its size. A
second pass then reads the keys again, only as fast as the client receives them.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.errors import REPLY_BYTES_MAX, Code, RpcError, reply_too_large, to_rpc_error
from etcdpy.api.rpc.services.list_buffer import CHUNK_BYTES, ListBuffer
from etcdpy.api.rpc.services.long_read import (
    LEAN_CHUNK_BYTES,
    LEAN_ROWS,
    PENDING_BYTES_MAX,
    RANGE_ROWS,
    Admission,
    Wait,
)
from etcdpy.api.rpc.services.unfinished_reply import fail_long_reply
from etcdpy.proto.wire.parts import total_size
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.proto.wire.responses import (
    RESPONSE_RANGE,
    RESPONSE_TXN,
    RESPONSES,
    SUCCEEDED,
    EncodedList,
    encode_kvs,
    encode_operation_header,
    kv_fields,
    range_tail,
)
from etcdpy.state.mvcc import Compacted
from etcdpy.state.mvcc.values import STEP_BYTES
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from etcdpy.api.rpc.services.long_read import LongRead, Waits
    from etcdpy.proto.rpc_pb2 import TxnResponse
    from etcdpy.server.apply.large_txn_response import LargeTxnResponse, OpenRange
    from etcdpy.state.mvcc import RangeReader

# Responses within these limits are sent in one piece, and larger ones in chunks.
RESPONSE_BYTES_MAX: Final = 16 << 20
TXN_RESPONSE_BYTES_MAX: Final = 1 << 20
RESPONSE_KEYS_MAX: Final = 1 << 16

_COMPACTED_MEANWHILE: Final = "its revision has been compacted before the client had read it"
_EMPTY_HEADER: Final = b"\x0a\x00"


class MeasuredRange:
    """One range within a response, with its encoded size.

    Attributes:
        size: the size of the key-values read so far, encoded as RangeResponse fields.
        keys: their number.
        sent_bytes: the part of `size` that has been sent in chunks.
        fields: the encoded fields, kept only while the response can be sent in one piece.
        buffer: the fields of a larger response, or None if they must be read again.
    """

    def __init__(self, reader: RangeReader) -> None:
        self.reader = reader
        self.size = 0
        self.keys = 0
        self.sent_bytes = 0
        self.fields: list[bytes] = []
        self.buffer: ListBuffer | None = None

    @property
    def tail(self) -> bytes:
        """The encoded fields that follow the key-values. Valid once the whole range has been measured."""
        return range_tail(self.reader.count, self.reader.has_more)

    def extend_buffer(self, fields: list[bytes]) -> None:
        """Add fields to the buffer, if there is one. Drop it unless the rest of the range will fit too."""
        buffer = self.buffer
        if buffer is not None:
            buffer.add(fields)
            if not buffer.has_capacity(self.reader.keys_left * self.size // self.keys):
                self.drop_buffer()

    def drop_buffer(self) -> None:
        """Free the buffer, if there is one."""
        if self.buffer is not None:
            self.buffer.close()
            self.buffer = None


Part = bytes | MeasuredRange


class LargeResponse:
    """A single-message response of any size.

    Yield from `measure`, call `assemble`, and yield from `send`. Always call `close` afterwards.

    Args:
        head: the encoded header of the message.
        bytes_max: a larger response is sent in chunks, if the transport can stream it.
        applied: for a Txn with writes, "the txn was applied at ...". Every error message begins with it.

    Attributes:
        is_collecting: whether all key-values so far are kept, to be sent in one piece.
        measured: one entry for each range, to be passed to `assemble`.
    """

    def __init__(self, read: LongRead, head: bytes, bytes_max: int, applied: str = "") -> None:
        self._read = read
        self._call = read.call
        self._client = read.client
        self._head = head
        self._bytes_max = bytes_max if read.client.may_buffer else 0
        self._applied = applied
        # Some transports cannot stream a message, and keep all of its chunks in memory.
        self._is_buffered_whole = read.call.memory_of_long_reply(1) > 0
        self._is_sending = False
        self.is_collecting = True
        self._collected_bytes = 0
        self._collected_keys = 0
        self.measured: list[MeasuredRange] = []
        self._whole: EncodedList | None = None
        self._parts: deque[Part] = deque()  # what remains to be sent in chunks

    def measure(self, ranges: Sequence[OpenRange]) -> Waits[None]:
        """Take over the ranges and what has been read of them, and read the rest in steps."""
        read = self._read
        # While the response to an applied write waits, a compaction could discard the keys that it needs.
        read.may_wait = not self._applied
        read.send_error = self._send_error
        read.hold([open_range.reader for open_range in ranges])
        if ranges[0].reader.is_put_off and not self._is_buffered_whole:
            # The first chunk has yet to be loaded from the disk, so this read uses no memory so far.
            # Without a reservation, backpressure would admit any number of such reads.
            self._collected_bytes = READ_BYTES
            self._client.reserve(READ_BYTES)
        self.measured = [MeasuredRange(open_range.reader) for open_range in ranges]
        for measured, open_range in zip(self.measured, ranges, strict=True):
            self._add(measured, kv_fields(open_range.kvs), len(open_range.kvs))
            open_range.kvs.clear()
        unmeasured = deque(self.measured)
        while unmeasured:
            yield Wait.STEP
            self._measure_some(unmeasured)

    def _measure_some(self, unmeasured: deque[MeasuredRange]) -> None:
        """Read the next chunk of a long range, or as many short ranges as fit into one step."""
        budget = StepBudget(self._read.store.rows_max, STEP_BYTES)
        while True:
            measured = unmeasured[0]
            reader = measured.reader
            size_before = measured.size
            fields, keys = reader.read_fields(budget.bytes_left)
            self._add(measured, fields, keys)
            if not reader.at_end:
                return
            # Keep the sorted results only if this is the only range and it will not wait for memory. A Txn
            # may have many sorted ranges, and only one of them should be in memory at a time.
            reader.rewind(len(self.measured) == 1 and not self._is_buffered_whole)
            unmeasured.popleft()
            if not unmeasured:
                return
            following = unmeasured[0].reader
            self._read.activate(following)
            if following.is_put_off or budget.spend(reader.rows + RANGE_ROWS, measured.size - size_before):
                return

    def assemble(self, parts: list[Part]) -> EncodedList | None:
        """Set the message after its header. Return it if it will be sent in one piece."""
        if self.is_collecting:
            collected: list[bytes] = []
            for part in parts:
                collected += [part] if isinstance(part, bytes) else part.fields
            self._whole = EncodedList(collected, _size_of(parts))
        else:
            self._parts = deque([self._head, *parts])
        return self._whole

    def send(self) -> Waits[None]:
        """Send the message in one piece or in chunks, and end the RPC."""
        read = self._read
        call = self._call
        whole = self._whole
        size = _size_of(self._parts) if whole is None else whole.size
        if whole is None and size > REPLY_BYTES_MAX:
            raise reply_too_large(size)
        if self._applied:
            self._client.note_reply(size)
        if whole is not None:
            # The transport counts the message against the budget, so release its memory here first.
            self.close()
            read.close()
            call.reply_parts(self._head, whole.parts, size)
            return
        memory = call.memory_of_long_reply(size)
        if memory and read.may_wait and not self._client.admits(Need.MESSAGE, memory):
            yield Admission(Need.READ, memory, memory)
        self._start_chunks(size)
        yield Wait.STEP
        self._send_chunk()
        while self._parts:
            yield Wait.CHUNK
            self._send_chunk()
        call.finish()

    def close(self) -> None:
        """Release the memory of all key-values that have been kept."""
        self._stop_collecting()
        for measured in self.measured:
            measured.drop_buffer()

    def _send_error(self, error: Exception) -> None:
        status = self._status_of(error)
        if self._is_sending and not self._is_buffered_whole:
            rest = [part if isinstance(part, bytes) else part.size - part.sent_bytes for part in self._parts]
            fail_long_reply(self._call, rest, status)
        else:
            self._call.fail(status)

    def _status_of(self, error: Exception) -> RpcError:
        status = to_rpc_error(self._client.shared.guard.explain(error))
        is_compacted = isinstance(error, Compacted)
        if self._applied:
            reason = _COMPACTED_MEANWHILE if is_compacted else status.message.removeprefix("etcdserver: ")
            # With the error's own status code, a client could repeat the Txn, or assume that it was rejected.
            code = Code.DATA_LOSS if status.code is Code.DATA_LOSS else Code.UNKNOWN
            return RpcError(code, f"etcdserver: {self._applied}, but the response is incomplete: {reason}")
        if is_compacted and not any(measured.reader.names_revision for measured in self.measured):
            # etcd's text says that the *required* revision is compacted, but this request has named none.
            return RpcError(status.code, f"etcdserver: the response is incomplete: {_COMPACTED_MEANWHILE}")
        return status

    def _stop_collecting(self) -> None:
        """Stop collecting the response in one piece, and release that memory."""
        self.is_collecting = False
        self._client.reserve(-self._collected_bytes)
        self._collected_bytes = 0
        for measured in self.measured:
            measured.fields = []

    def _add(self, measured: MeasuredRange, fields: list[bytes], keys: int) -> None:
        size = total_size(fields)
        measured.size += size
        measured.keys += keys
        self._read.count_work(size, measured.reader.rows)
        if not self.is_collecting:
            measured.extend_buffer(fields)
            return
        measured.fields += fields
        self._collected_keys += keys
        self._collected_bytes += size
        self._client.reserve(size)
        if self._call.supports_long_reply and (
            self._collected_bytes > self._bytes_max
            or self._collected_keys > RESPONSE_KEYS_MAX
            or not self._client.may_keep_buffering
        ):
            collected = measured.fields
            self._stop_collecting()
            if collected and self._may_buffer_list():
                measured.buffer = ListBuffer(self._client.shared, collected, measured.size)
                measured.extend_buffer([])

    def _may_buffer_list(self) -> bool:
        """Return whether a `ListBuffer` may keep the key-values, which saves reading them again."""
        is_list = len(self.measured) == 1 and not self._applied
        return is_list and self._bytes_max > 0 and not self._is_buffered_whole

    def _start_chunks(self, size: int) -> None:
        """Send the message length. After this, only `fail_long_reply` can fail the RPC."""
        self._is_sending = True
        self._call.start_long_reply(size)
        if self._is_buffered_whole:
            self._read.may_wait = False  # the transport has already reserved all the memory
        elif self.measured[0].buffer is not None:
            self._read.may_wait = False  # sending from the buffer frees memory
            self.measured[0].reader.close()  # an open reader would let a slow client delay compactions

    def _send_chunk(self) -> None:
        """Send the pending parts, with up to one chunk of key-values."""
        chunks: list[list[bytes]] = []
        try:
            self._take_parts(chunks)
        finally:
            # `_send_error` assumes that all chunks taken so far were sent, so write them even after an error.
            self._write(chunks)

    def _write(self, chunks: list[list[bytes]]) -> None:
        if self._call.speaks_grpc:
            # A Txn may have thousands of short parts, and each write can become a frame of its own.
            self._call.continue_long_reply([piece for chunk in chunks for piece in chunk])
        else:
            # The conversion to JSON needs key-values apart from other fields.
            for chunk in chunks:
                self._call.continue_long_reply(chunk)

    def _take_parts(self, chunks: list[list[bytes]]) -> None:
        """Move one step's worth of the pending parts to `chunks`."""
        client = self._client
        has_room = client.held_bytes < PENDING_BYTES_MAX and client.has_room(Need.MESSAGE, CHUNK_BYTES)
        is_lean = not (has_room or client.may_buffer or self._is_buffered_whole)
        store = self._read.store
        rows_max = min(store.rows_max, LEAN_ROWS) if is_lean else store.rows_max
        budget = StepBudget(rows_max, LEAN_CHUNK_BYTES if is_lean else CHUNK_BYTES)
        parts = self._parts
        while parts:
            part = parts[0]
            if isinstance(part, bytes):
                chunks.append([part])
                parts.popleft()
                continue
            reader = part.reader
            self._read.activate(reader)
            if is_lean:
                reader.rows_max = min(reader.rows_max, LEAN_ROWS)
            buffer = part.buffer
            chunk = encode_kvs(reader.read(0, budget.bytes_left)) if buffer is None else [buffer.take()]
            size = total_size(chunk)
            part.sent_bytes += size
            chunks.append(chunk)
            if not (reader.at_end if buffer is None else part.sent_bytes == part.size):
                return
            reader.close()
            parts.popleft()
            if budget.spend(reader.rows + RANGE_ROWS, size):
                return


def send_large_txn(read: LongRead, head: bytes, txn: LargeTxnResponse, applied: str = "") -> Waits[None]:
    """Read the rest of a Txn's ranges, and send its response. See `LargeResponse` for the arguments."""
    response = LargeResponse(read, head, TXN_RESPONSE_BYTES_MAX, applied)
    try:
        yield from response.measure(txn.ranges)
        revisions = [open_range.revision for open_range in txn.ranges]
        response.assemble(_txn_parts(txn.response, zip(revisions, response.measured, strict=True))[0])
        yield from response.send()
    finally:
        response.close()


def _txn_parts(response: TxnResponse, ranges: Iterator[tuple[int, MeasuredRange]]) -> tuple[list[Part], int]:
    """Return the parts of a TxnResponse without its header, and their size in bytes."""
    parts: list[Part] = [SUCCEEDED] if response.succeeded else []
    for operation in response.responses:
        kind = operation.WhichOneof("response")
        body: list[Part] = []
        size = 0
        if kind == "response_txn":
            body, size = _txn_parts(operation.response_txn, ranges)
            head = RESPONSE_TXN + encode_varint(len(_EMPTY_HEADER) + size) + _EMPTY_HEADER
        elif kind is None:
            revision, measured = next(ranges)
            header = encode_operation_header(revision)
            tail = measured.tail
            body = [measured, tail]
            size = measured.size + len(tail)
            head = RESPONSE_RANGE + encode_varint(len(header) + size) + header
        else:
            head = operation.SerializeToString()
        parts.append(RESPONSES + encode_varint(len(head) + size) + head)
        parts += body
    return parts, _size_of(parts)


def _size_of(parts: Iterable[Part]) -> int:
    return sum([len(part) if isinstance(part, bytes) else part.size for part in parts])
