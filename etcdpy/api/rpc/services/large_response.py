"""Large Range and Txn responses, whose keys are read over several scheduler steps.

Such a response is one gRPC message, and its length must be sent first. Normally the response is buffered in
memory while it is read. If it does not fit into the memory budget, the first pass only measures its size. A
second pass then reads the keys again, only as fast as the client receives them.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.errors import FAULTS, REPLY_BYTES_MAX, Code, RpcError, reply_too_large, to_rpc_error
from etcdpy.api.rpc.services.list_buffer import CHUNK_BYTES, ListBuffer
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
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.base.errors import Stopped
from etcdpy.state.mvcc import Compacted
from etcdpy.state.mvcc.values import STEP_BYTES
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.rpc_pb2 import TxnResponse
    from etcdpy.proto.wire.kv_requests import KeyRead
    from etcdpy.server.apply.large_txn_response import OpenRange
    from etcdpy.state.mvcc import RangeReader

# Responses within these limits are sent in one piece, and larger ones in chunks.
RESPONSE_BYTES_MAX: Final = 16 << 20
TXN_RESPONSE_BYTES_MAX: Final = 1 << 20
RESPONSE_KEYS_MAX: Final = 1 << 16
# Reading pauses above this many unsent bytes, until the client has received some of them.
PENDING_BYTES_MAX: Final = 1 << 20
# Smaller step sizes, used when a client's responses must not be buffered (see `Client.may_buffer`).
LEAN_CHUNK_BYTES: Final = 16 * 1024
LEAN_ROWS: Final = 128
# Estimated memory of one index entry held by a reader, including its key.
ROW_BYTES: Final = 200
# The bytes of a response that take about as long as one row that a step visits.
VISITED_ROW_BYTES: Final = 16
# Besides its rows, each range of a step takes about as long as this many rows.
RANGE_ROWS: Final = 16
# Under memory pressure, only one read at a time may sort more than this many bytes.
SORTED_BYTES_MAX: Final = 128 * 1024

_COMPACTED_MEANWHILE: Final = "its revision has been compacted before the client had read it"
_EMPTY_HEADER: Final = b"\x0a\x00"


class PagedRead:
    """Base class for RPCs that read ranges in steps. It schedules the steps and closes the readers.

    A Txn may have thousands of readers, so no step visits them all. Only the *active* reader may be read. It
    is the first one, until `_activate` selects another.

    Args:
        on_read: called with True once everything has been read, or with False if the RPC ends earlier.
        may_wait: whether the read may wait for memory or for a fetch. False when responding to a committed
            write, because a compaction during the wait could discard the data for the response.
        size: the expected size, or 0. Steps are scheduled by it, or by the bytes already read if larger.
    """

    def __init__(
        self,
        member: MemberView,
        call: Call,
        readers: Sequence[RangeReader],
        on_read: Callable[[bool], None] | None = None,
        *,
        may_wait: bool = True,
        size: int = 0,
    ) -> None:
        self._size = size
        self._visited_bytes = 0
        self._member = member
        self._call = call
        self._client = call.client
        self._may_wait = may_wait
        self._reader_bytes = 0
        self._sorted_bytes = 0
        self._is_sorting = False
        self._store = member.state.store
        self._readers = readers
        self._active: RangeReader | None = None
        # The memory of all readers but the active one.
        self._idle_sorted_bytes = 0
        self._idle_rows = 0
        for reader in readers:
            reader.may_put_off = may_wait
            reader.serve(self)
            self._idle_sorted_bytes += reader.sorted_bytes
            self._idle_rows += reader.rows_in_memory
        self._on_read = on_read
        self._is_scheduled = False
        self._steps_done = 0
        self._is_closed = False
        if readers:
            self._activate(readers[0])
        call.on_cancel = self._close

    def progress(self) -> object:
        """Return a value that changes when the client reads, or None if the client has nothing to read."""
        pending = self._call.pending_bytes
        return (self._steps_done, pending) if pending else None

    def give_up(self) -> tuple[str, str, str]:
        """Fail this read, because a compaction has waited too long for it.

        Return the client's address, its user name and the RPC's method.
        """
        call = self._call
        user = self._client.shared.busiest_user([call])
        self._fail(Compacted("a response has delayed a compaction for too long"))
        return call.peer, user, call.path

    def _fail(self, error: Exception) -> None:
        self._close()
        self._call.fail_with(error)

    def _close(self) -> None:
        self._is_closed = True
        for reader in self._readers:
            reader.close()
        self._readers = ()
        self._active = None
        self._idle_sorted_bytes = 0
        self._idle_rows = 0
        if self._client.shared.sorter is self:
            self._client.shared.sorter = None
            self._client.shared.wake()
        self._reserve_readers()
        self._report_read(success=False)

    def _activate(self, reader: RangeReader) -> None:
        """Select the reader that is read next. If it `is_put_off`, its fetch precedes the next step."""
        previous = self._active
        if reader is previous or self._is_closed:
            return
        if previous is not None:
            self._idle_sorted_bytes += previous.sorted_bytes
            self._idle_rows += previous.rows_in_memory
        self._idle_sorted_bytes -= reader.sorted_bytes
        self._idle_rows -= reader.rows_in_memory
        self._active = reader

    def _reserve_readers(self) -> None:
        sorted_bytes = self._idle_sorted_bytes
        rows = self._idle_rows
        reader = self._active
        if reader is not None:
            sorted_bytes += reader.sorted_bytes
            rows += reader.rows_in_memory
        self._is_sorting = sorted_bytes > max(self._sorted_bytes, SORTED_BYTES_MAX)
        self._sorted_bytes = sorted_bytes
        size = sorted_bytes + ROW_BYTES * rows
        self._client.reserve(size - self._reader_bytes)
        self._reader_bytes = size

    def _report_read(self, *, success: bool) -> None:
        on_read, self._on_read = self._on_read, None
        if on_read is not None:
            on_read(success)

    def _schedule(self, step: Callable[[], None]) -> None:
        """Run a step in the member's scheduler. Does nothing if a step is already scheduled."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._client.running_reads += 1
            self._enqueue(step)

    def _enqueue(self, step: Callable[[], None]) -> None:
        self._client.add_step(self._member.work, partial(self._run, step), self._size)

    def _count_work(self, size: int, rows: int) -> None:
        """Count a step's bytes and rows, and raise the estimated size if they exceed it."""
        self._visited_bytes += size + rows * VISITED_ROW_BYTES
        self._size = max(self._size, self._visited_bytes)

    def _wait(self, need: Need, size: int, step: Callable[[], None]) -> None:
        """Run a step once the memory budget allows it."""
        assert self._may_wait, "a compaction could discard the response of a write that has been applied"
        assert not self._is_scheduled, "two steps would read the same ranges"
        self._is_scheduled = True
        self._client.wait(self._call, need, size, partial(self._resume, step))

    def _resume(self, step: Callable[[], None]) -> None:
        self._client.running_reads += 1
        self._run(step)

    def _schedule_chunk(self, step: Callable[[], None]) -> None:
        """Schedule the step that sends the next chunk, unless too many bytes are still unsent."""
        pending_max = PENDING_BYTES_MAX if self._client.may_buffer else WRITABLE_BYTES
        if self._is_scheduled or self._call.pending_bytes > pending_max:
            return
        if not self._may_wait or self._client.admits(Need.CHUNK):
            self._schedule(step)
        else:
            self._wait(Need.CHUNK, 0, step)

    def _run(self, step: Callable[[], None]) -> None:
        assert self._is_scheduled, "a step runs twice"
        assert self._client.running_reads > 0, "a running read is not counted"
        reader = self._active
        if reader is not None and reader.fetch(partial(self._enqueue, step)):
            return
        self._is_scheduled = False
        self._client.running_reads -= 1
        self._client.shared.wake()
        if self._is_closed or self._call.closed:
            self._close()
            return
        shared = self._client.shared
        if self._is_sorting and self._may_wait and shared.is_short and shared.sorter is not self:
            if shared.sorter is not None:
                self._wait(Need.SORT, self._size, step)
                return
            shared.sorter = self
        try:
            state = self._member.state
            if state.store is not self._store:
                raise Stopped  # a snapshot from the leader has replaced the store
            if not state.damage.is_healthy:  # damage may have been found since the readers were opened
                self._member.guard.check_keys(self._reads())
            self._steps_done += 1
            step()
            self._reserve_readers()
        except FAULTS as error:
            self._fail(error)

    def _reads(self) -> list[KeyRead]:
        return [reader.key_read for reader in self._readers]

    def _finish(self) -> None:
        self._close()
        self._call.finish()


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


class LargeResponse(PagedRead):
    """Reads and sends a single-message response of any size.

    Args:
        head: the encoded header of the message.
        make_parts: called with the measured ranges; returns the rest of the message as ordered parts.
        bytes_max: a larger response is sent in chunks, if the transport can stream it.
        on_read: see PagedRead; the ranges count as read once they have been measured.
        applied: for a Txn that has written, a sentence that says so. Every error begins with it, and the read
            does not wait (see PagedRead).
        size: see PagedRead.
    """

    def __init__(
        self,
        member: MemberView,
        call: Call,
        head: bytes,
        ranges: Sequence[OpenRange],
        make_parts: Callable[[Sequence[MeasuredRange]], list[Part]],
        bytes_max: int,
        on_read: Callable[[bool], None] | None = None,
        *,
        applied: str = "",
        size: int = 0,
    ) -> None:
        readers = [open_range.reader for open_range in ranges]
        super().__init__(member, call, readers, on_read, may_wait=not applied, size=size)
        self._applied = applied
        self._is_sending = False
        self._head = head
        self._make_parts = make_parts
        self._bytes_max = bytes_max if call.client.may_buffer else 0
        self._is_buffered_whole = call.memory_of_long_reply(1) > 0
        self._is_collecting = True
        self._collected_bytes = 0
        if ranges and ranges[0].reader.is_put_off and not self._is_buffered_whole:
            # The first chunk would have counted against the admission of further reads.
            self._collected_bytes = READ_BYTES
            self._client.reserve(READ_BYTES)
        self._collected_keys = 0
        self._measured = [MeasuredRange(open_range.reader) for open_range in ranges]
        self._unmeasured: deque[MeasuredRange] = deque(self._measured)
        for measured, open_range in zip(self._measured, ranges, strict=True):
            self._add(measured, open_range.kvs)
            open_range.kvs.clear()
        self._schedule(self._measure_next)

    def _close(self) -> None:
        super()._close()
        self._free_memory()
        for measured in self._measured:
            measured.drop_buffer()

    def _fail(self, error: Exception) -> None:
        self._close()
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
            # The cause's code could make a client repeat the Txn, or take it for rejected.
            code = Code.DATA_LOSS if status.code is Code.DATA_LOSS else Code.UNKNOWN
            return RpcError(code, f"etcdserver: {self._applied}, but the response is incomplete: {reason}")
        if is_compacted and not any(measured.reader.names_revision for measured in self._measured):
            # etcd's text, which clients compare, speaks of a revision that the request has required.
            return RpcError(status.code, f"etcdserver: the response is incomplete: {_COMPACTED_MEANWHILE}")
        return status

    def _free_memory(self) -> None:
        """Stop collecting the response in one piece, and release that memory."""
        self._is_collecting = False
        self._client.reserve(-self._collected_bytes)
        self._collected_bytes = 0
        for measured in self._measured:
            measured.fields = []

    def _add(self, measured: MeasuredRange, kvs: list[bytes]) -> None:
        fields = kv_fields(kvs)
        size = total_size(fields)
        measured.size += size
        measured.keys += len(kvs)
        self._count_work(size, measured.reader.rows)
        if not self._is_collecting:
            measured.extend_buffer(fields)
            return
        measured.fields += fields
        self._collected_keys += len(kvs)
        self._collected_bytes += size
        self._client.reserve(size)
        if self._call.supports_long_reply and (
            self._collected_bytes > self._bytes_max
            or self._collected_keys > RESPONSE_KEYS_MAX
            or not self._client.may_keep_buffering
        ):
            collected = measured.fields
            self._free_memory()
            if collected and self._may_buffer_list():
                measured.buffer = ListBuffer(self._client.shared, collected, measured.size)
                measured.extend_buffer([])

    def _may_buffer_list(self) -> bool:
        """Return whether this is a single list whose client has no backlog, and receives it in chunks."""
        is_list = len(self._measured) == 1 and not self._applied
        return is_list and self._bytes_max > 0 and not self._is_buffered_whole

    def _measure_ranges(self) -> None:
        """Read the next chunk of a long range, or as many short ranges as fit into one step."""
        unmeasured = self._unmeasured
        budget = StepBudget(self._store.rows_max, STEP_BYTES)
        while True:
            measured = unmeasured[0]
            reader = measured.reader
            size_before = measured.size
            self._add(measured, reader.read(0, budget.bytes_left))
            if not reader.at_end:
                return
            # Keep the sorted results only if this is the only range and it will not wait for memory. A Txn
            # may have many sorted ranges, and only one of them should be in memory at a time.
            reader.rewind(len(self._measured) == 1 and not self._is_buffered_whole)
            unmeasured.popleft()
            if not unmeasured:
                return
            following = unmeasured[0].reader
            self._activate(following)
            if following.is_put_off or budget.spend(reader.rows + RANGE_ROWS, measured.size - size_before):
                return

    def _measure_next(self) -> None:
        self._measure_ranges()
        if self._unmeasured:
            self._schedule(self._measure_next)
            return
        self._report_read(success=True)
        parts = self._make_parts(self._measured)
        if self._is_collecting:
            collected: list[bytes] = []
            for part in parts:
                collected += [part] if isinstance(part, bytes) else part.fields
            self._reply(EncodedList(collected, _size_of(parts)))
        else:
            self._parts = deque([self._head, *parts])
            size = _size_of(self._parts)
            if size > REPLY_BYTES_MAX:
                raise reply_too_large(size)
            memory = self._call.memory_of_long_reply(size)
            if memory and self._may_wait and not self._client.admits(Need.MESSAGE, memory):
                self._wait(Need.READ, memory, partial(self._start_long_reply, size))
            else:
                self._start_long_reply(size)

    def _reply(self, encoded: EncodedList) -> None:
        self._close()
        if not self._may_wait:
            self._client.note_reply(encoded.size)
        self._call.reply_parts(self._head, encoded.parts, encoded.size)

    def _start_long_reply(self, size: int) -> None:
        """Send the message length. After this, only `fail_long_reply` can fail the RPC."""
        self._is_sending = True
        self._call.start_long_reply(size)
        if not self._may_wait:
            self._client.note_reply(size)
        if self._is_buffered_whole:
            self._may_wait = False  # the transport has already reserved all the memory
        elif self._measured[0].buffer is not None:
            self._may_wait = False  # sending frees memory
            self._measured[0].reader.close()  # so a slow client delays no compaction
        self._call.on_writable = partial(self._schedule_chunk, self._send)
        self._schedule(self._send)

    def _send(self) -> None:
        """Send the pending parts, with up to one chunk of key-values."""
        chunks: list[list[bytes]] = []
        try:
            self._take_parts(chunks)
        finally:
            # If a read fails, `_fail` counts the chunks before it as sent.
            self._write(chunks)
        if not self._parts:
            self._finish()
        else:
            self._schedule_chunk(self._send)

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
        rows_max = min(self._store.rows_max, LEAN_ROWS) if is_lean else self._store.rows_max
        budget = StepBudget(rows_max, LEAN_CHUNK_BYTES if is_lean else CHUNK_BYTES)
        parts = self._parts
        while parts:
            part = parts[0]
            if isinstance(part, bytes):
                chunks.append([part])
                parts.popleft()
                continue
            reader = part.reader
            self._activate(reader)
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


def send_txn_response(
    member: MemberView,
    encoded_header: bytes,
    call: Call,
    response: TxnResponse | LargeTxnResponse,
    *,
    applied: str = "",
    size: int = 0,
) -> None:
    """Respond to a Txn, after reading the rest of its ranges. See `LargeResponse` for the last arguments."""
    if not isinstance(response, LargeTxnResponse):
        call.reply(encoded_header + response.SerializeToString())
        return
    if call.closed:
        response.close()
        return

    def make_parts(ranges: Sequence[MeasuredRange]) -> list[Part]:
        revisions = [open_range.revision for open_range in response.ranges]
        return _txn_parts(response.response, zip(revisions, ranges, strict=True))[0]

    ranges = response.ranges
    bytes_max = TXN_RESPONSE_BYTES_MAX
    LargeResponse(member, call, encoded_header, ranges, make_parts, bytes_max, applied=applied, size=size)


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
