"""Responses that are sent while their keys are read: RangeStream, and large responses to Range and Txn.

The keys are read in chunks, each in a step of the member's scheduler, and only as fast as the client
receives them. The response to a Range or a Txn is one message, and gRPC sends the length first. So the keys
are read twice: once to measure them, once to send them.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.mvcc import MvccError
from etcdpy.mvcc.paged_range import FIRST_CHUNK_KEYS
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.rpc.grpc.errors import FAULTS, REPLY_BYTES_MAX, reply_too_large, to_rpc_error
from etcdpy.rpc.grpc.permissions import check_read
from etcdpy.rpc.grpc.response_encoding import encode_kvs, encode_range, range_tail
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.range_steps import open_range
from etcdpy.server.apply.ranges import read_range
from etcdpy.server.errors import Stopped
from etcdpy.wire.protobuf import encode_field, encode_varint

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from etcdpy.mvcc import Store
    from etcdpy.proto.rpc_pb2 import TxnResponse
    from etcdpy.rpc.grpc.call import Call
    from etcdpy.rpc.grpc.member_view import MemberView
    from etcdpy.server.apply.range_steps import Pages

# Smaller responses are built in memory, which is faster.
RESPONSE_BYTES_MAX: Final = 16 << 20
RESPONSE_KEYS_MAX: Final = 1 << 16
# With more unsent bytes than this, the next chunk is read when the client has received some of them.
PENDING_BYTES_MAX: Final = 1 << 20

_RANGE_RESPONSE = b"\x0a"  # RangeStreamResponse.range_response = 1
_HEADER = b"\x0a"  # header = 1 in all responses
_EMPTY_HEADER = b"\x0a\x00"
_SUCCEEDED = b"\x10\x01"  # TxnResponse.succeeded = 2
_RESPONSES = b"\x1a"  # TxnResponse.responses = 3
_RESPONSE_RANGE = b"\x0a"  # ResponseOp.response_range = 1
_RESPONSE_TXN = b"\x22"  # ResponseOp.response_txn = 4


def is_single_response(store: Store, request: RangeRequest) -> bool:
    """Whether the response to a RangeStream is one message: a count, or a short range with a sort target.

    With a sort target but no order, etcd sorts each message separately, so that a response of several
    messages repeats and misses keys. Here such a response is sent in the order of the keys.
    """
    if request.count_only:
        return True
    if request.sort_target == RangeRequest.KEY:
        return False
    keys = store.range(request.key, request.range_end, revision=request.revision, count_only=True).count
    return keys <= FIRST_CHUNK_KEYS or 0 < request.limit <= FIRST_CHUNK_KEYS


def send_single_message(
    member: MemberView, header: Callable[[int], bytes], call: Call, request: RangeRequest
) -> None:
    """Respond to a RangeStream with one message."""
    started = member.clock()
    found = read_range(member.state.store, request)
    member.metrics.reads.observe(member.clock() - started)
    body = encode_range(header(found.revision), found.kvs, found.count, found.more)
    call.send(encode_field(_RANGE_RESPONSE, body))
    call.finish()


class PagedRead:
    """Base class of the calls that read ranges in steps: schedules the steps and closes the ranges.

    Args:
        on_read: called with True once everything has been read, or with False if the call ends earlier.
    """

    def __init__(
        self,
        member: MemberView,
        call: Call,
        ranges: Sequence[Pages],
        on_read: Callable[[bool], None] | None = None,
    ) -> None:
        self._member = member
        self._call = call
        self._store = member.state.store
        self._ranges = ranges
        self._on_read = on_read
        self._is_scheduled = False
        call.on_cancel = self._close

    def _close(self) -> None:
        for pages in self._ranges:
            pages.close()
        self._report_read(success=False)

    def _report_read(self, *, success: bool) -> None:
        on_read, self._on_read = self._on_read, None
        if on_read is not None:
            on_read(success)

    def _schedule(self, step: Callable[[], None]) -> None:
        """Run a step in the member's scheduler. Does nothing if one is scheduled already."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._member.work.add(lambda: self._run(step))

    def _run(self, step: Callable[[], None]) -> None:
        self._is_scheduled = False
        if self._call.closed:
            return
        try:
            if self._member.state.store is not self._store:
                raise Stopped  # a snapshot from the leader has replaced the store
            step()
        except FAULTS as error:
            self._close()
            self._call.fail(to_rpc_error(error))

    def _finish(self) -> None:
        self._close()
        self._call.finish()


class MeasuredRange:
    """A range whose size as fields of a RangeResponse is computed before the key-values are sent."""

    def __init__(self, pages: Pages) -> None:
        self.pages = pages
        self.size = 0
        self.tail = b""
        """The encoded fields after the key-values. Set when all key-values have been measured."""

    def measure_chunk(self) -> bool:
        """Add the size of the next chunk. Return whether there are more chunks."""
        pages = self.pages
        sizes = list(map(len, pages.read()))
        self.size += sum(sizes) + sum(1 + len(encode_varint(size)) for size in sizes)
        if not pages.at_end:
            return True
        self.tail = range_tail(pages.count, pages.has_more)
        pages.rewind()
        return False


Part = bytes | MeasuredRange


class LargeResponse(PagedRead):
    """A response of one message of any size, which is read twice: to compute its length, and to send it.

    Args:
        make_parts: called with the measured ranges; returns the parts of the message in their order.
        on_read: see PagedRead; the ranges count as read when they have been measured.
    """

    def __init__(
        self,
        member: MemberView,
        call: Call,
        ranges: Sequence[Pages],
        make_parts: Callable[[Sequence[MeasuredRange]], list[Part]],
        on_read: Callable[[bool], None] | None = None,
    ) -> None:
        super().__init__(member, call, ranges, on_read)
        self._make_parts = make_parts
        self._measured = [MeasuredRange(pages) for pages in ranges]
        self._unmeasured: deque[MeasuredRange] = deque(self._measured)
        self._schedule(self._measure_next)

    def _measure_next(self) -> None:
        if not self._unmeasured[0].measure_chunk():
            self._unmeasured.popleft()
        if self._unmeasured:
            self._schedule(self._measure_next)
        else:
            self._start_response()

    def _start_response(self) -> None:
        """Send the length. From here on the call can only be finished or reset."""
        self._report_read(success=True)
        self._parts = deque(self._make_parts(self._measured))
        size = _size_of(self._parts)
        if size > REPLY_BYTES_MAX:
            raise reply_too_large(size)
        self._call.start_long_reply(size)
        self._call.on_writable = lambda: self._schedule(self._send)
        self._schedule(self._send)

    def _send(self) -> None:
        """Send the parts up to the end of the next chunk of key-values."""
        parts = self._parts
        while parts:
            part = parts[0]
            if isinstance(part, bytes):
                self._call.continue_long_reply([part])
                parts.popleft()
                continue
            self._call.continue_long_reply(encode_kvs(part.pages.read()))
            if part.pages.at_end:
                part.pages.close()
                parts.popleft()
            break
        if not parts:
            self._finish()
        elif self._call.pending_bytes < PENDING_BYTES_MAX:
            self._schedule(self._send)


def send_large_range(
    member: MemberView,
    header: Callable[[int], bytes],
    call: Call,
    request: RangeRequest,
    on_read: Callable[[bool], None],
) -> None:
    """Respond to a Range whose response is too large to be built in memory."""
    store = member.state.store
    encoded_header = header(store.revision)

    def make_parts(ranges: Sequence[MeasuredRange]) -> list[Part]:
        return [encoded_header, ranges[0], ranges[0].tail]

    LargeResponse(member, call, [open_range(store, request)], make_parts, on_read)


def send_txn_response(
    member: MemberView, encoded_header: bytes, call: Call, response: TxnResponse | LargeTxnResponse
) -> None:
    """Respond to a Txn. Ranges that have not been read yet are read while they are sent."""
    if not isinstance(response, LargeTxnResponse) or not call.supports_long_reply:
        call.reply(encoded_header + response.SerializeToString())
        return
    if call.closed:
        response.close()
        return

    def make_parts(ranges: Sequence[MeasuredRange]) -> list[Part]:
        revisions = [one.revision for one in response.ranges]
        return [encoded_header, *_txn_parts(response.response, zip(revisions, ranges, strict=True))[0]]

    LargeResponse(member, call, [one.pages for one in response.ranges], make_parts)


def _txn_parts(response: TxnResponse, ranges: Iterator[tuple[int, MeasuredRange]]) -> tuple[list[Part], int]:
    """Return the parts of a TxnResponse without its header, and their size in bytes."""
    parts: list[Part] = [_SUCCEEDED] if response.succeeded else []
    for operation in response.responses:
        kind = operation.WhichOneof("response")
        inner: list[Part]
        if kind == "response_txn":
            inner, size = _txn_parts(operation.response_txn, ranges)
            inner.insert(0, _EMPTY_HEADER)
            inner.insert(0, _RESPONSE_TXN + encode_varint(size + len(_EMPTY_HEADER)))
        elif kind is None:
            revision, measured = next(ranges)
            header = encode_field(_HEADER, b"\x18" + encode_varint(revision))
            size = len(header) + measured.size + len(measured.tail)
            inner = [_RESPONSE_RANGE + encode_varint(size) + header, measured, measured.tail]
        else:
            inner = [operation.SerializeToString()]
        parts += [_RESPONSES + encode_varint(_size_of(inner)), *inner]
    return parts, _size_of(parts)


def _size_of(parts: Iterable[Part]) -> int:
    return sum(len(part) if isinstance(part, bytes) else part.size for part in parts)


class RangeStream(PagedRead):
    """A call of RangeStream: sends one message per chunk of keys.

    As in etcd, only the last message has header, count and `more`.
    """

    def __init__(
        self, member: MemberView, header: Callable[[int], bytes], call: Call, request: RangeRequest
    ) -> None:
        self._request = request
        store = member.state.store
        self._head = header(store.revision)
        self._range = store.paged_range(
            request.key,
            request.range_end,
            request.revision,
            limit=max(request.limit, 0),
            keys_only=request.keys_only,
            chunk_bytes=member.config.max_request_bytes,
        )
        super().__init__(member, call, [self._range])
        self._read_s = 0.0  # time spent so far on reading the next chunk
        call.on_writable = lambda: self._schedule(self._send)
        self._schedule(self._send)

    def _send(self) -> None:
        if self._member.state.auth.is_enabled:
            # Checked for each chunk, because the permission may have been revoked since the last one.
            check_read(self._member, self._call, self._request.key, self._request.range_end)
        kvs = self._read()
        if self._range.at_end:
            body = encode_range(self._head, kvs, self._range.count, self._range.has_more)
        else:
            body = encode_range(b"", kvs, 0, False)
        if body:
            self._call.send(encode_field(_RANGE_RESPONSE, body))
        if self._range.at_end:
            self._finish()
        elif self._call.pending_bytes < PENDING_BYTES_MAX:
            self._schedule(self._send)

    def _read(self) -> list[bytes]:
        """Return the next chunk, or an empty list while it is incomplete.

        As in etcd, each chunk is counted as a range.
        """
        clock, reads = self._member.clock, self._member.metrics.reads
        started = clock()
        try:
            kvs = self._range.read()
        except MvccError:
            reads.observe(self._read_s + clock() - started, success=False)
            raise
        self._read_s += clock() - started
        if kvs or self._range.at_end:
            reads.observe(self._read_s)
            self._read_s = 0.0
        if self._range.at_end and self._range.has_more:
            # etcd uses another range to count the keys beyond the limit.
            self._store.metrics.ranges += 1
            reads.observe(0.0)
        return kvs
