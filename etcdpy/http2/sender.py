"""The sending half of the HTTP/2 engine: queues responses and writes them within the flow-control windows.

Small responses go directly into the output of the next `data_to_send`. Data that does not fit (window, frame
size, bytes per write, paused transport) stays in its stream's queue without being copied. `data_to_send`
takes at most `Limits.write_bytes` from the queues, one frame of each ready stream in turn. So a response of
100 MB is in memory once, and another stream waits for one write at most.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from etcdpy.http2 import frames
from etcdpy.http2.errors import ErrorCode
from etcdpy.http2.frames import DATA, FLAG_END_HEADERS, FLAG_END_STREAM, FRAME_HEADER, HEADERS
from etcdpy.http2.headers import HeaderList, PreparedHeaders
from etcdpy.http2.hpack import Encoder
from etcdpy.http2.limits import Limits
from etcdpy.http2.queue_memory import QueueMemory
from etcdpy.http2.stream_states import ResetHistory, State

CHUNK_BYTES: Final = 64 * 1024
"""Size of the chunks in which `ChunkedParts` are joined: several frames, so that few frames span two chunks,
and small enough to stay in the processor's cache."""

BYTES_UNLIMITED: Final = 1 << 61
_FEW_PARTS: Final = 4

_PAUSED: Final = -1
"""Value of `_write_budget` while the transport is paused: even a response without a body does not fit."""


class ChunkedParts:
    """A body of very many small parts, joined chunk by chunk while it is sent.

    A list of ten thousand keys is in memory key by key. Joining all of it at once would need the same amount
    of memory again; a chunk is freed as soon as it has been written.
    """

    __slots__ = ("_parts_per_chunk", "_position", "parts", "size")

    def __init__(self, parts: Sequence[bytes], size: int) -> None:
        """`size` is the total length of the parts."""
        assert parts, "no parts"
        self.parts = parts
        self.size = size
        self._position = 0
        # An average: with parts of different sizes some chunks are larger.
        self._parts_per_chunk = max(1, len(parts) * CHUNK_BYTES // max(1, size))

    @property
    def has_more(self) -> bool:
        return self._position < len(self.parts)

    def next_chunk(self) -> bytes:
        start = self._position
        self._position = start + self._parts_per_chunk
        if self._parts_per_chunk == 1:
            return self.parts[start]
        return b"".join(self.parts[start : self._position])


# A request that is reset later has timed out. `Limits.streams_max` bounds the rate of such resets.
RAPID_RESET_S: Final = 0.25


class Stream:
    """A stream in state OPEN or HALF_CLOSED_REMOTE: its windows and its queued response."""

    __slots__ = (
        "content_bytes_left",
        "has_sent_headers",
        "is_choked",
        "is_paused",
        "is_ready",
        "is_response_complete",
        "offset",
        "opened_at",
        "queue",
        "queued_bytes",
        "read_bytes",
        "received_bytes",
        "send_window",
        "state",
        "trailers",
        "unread_since",
    )

    def __init__(self, state: State, send_window: int, content_bytes_left: int | None, now: float) -> None:
        self.state = state
        self.opened_at = now
        self.send_window = send_window
        self.content_bytes_left = content_bytes_left
        """Bytes still expected according to `content-length`; None without that header."""
        self.received_bytes = 0
        """Bytes of DATA, padding included, not yet returned to the peer by WINDOW_UPDATE. Negative after
        `Engine.expect`."""
        self.is_paused = False
        """No WINDOW_UPDATE is sent until `Engine.resume_reading`."""
        self.has_sent_headers = False
        self.queue: deque[bytes | ChunkedParts] | None = None
        self.offset = 0
        """Bytes of the first part in `queue` that have been written."""
        self.queued_bytes = 0
        """Bytes in `queue` that have not been written."""
        self.unread_since = inf
        """When `Engine.tick` first found the window closed while memory was short."""
        self.read_bytes = 0
        """Bytes taken from `queue` since then."""
        self.is_response_complete = False
        """After the queue only `trailers` may follow."""
        self.trailers: PreparedHeaders | HeaderList | None = None
        """Sent after the queue, and encoded only then: HPACK blocks must be sent in the order of encoding."""
        self.is_ready = False
        """The stream is in `Sender._ready`."""
        self.is_choked = False
        """More than `Limits.writable_bytes` are queued; `on_writable` will be called."""

    def is_reset_wasteful(self, now: float) -> bool:
        """Whether a reset by the peer counts towards `Limits.peer_resets_burst`.

        It does not after the peer has read the response so far: etcd's clients end a stream this way after
        each renewal. Nor does it after a long wait: without a quorum or under overload, all calls of a client
        may time out.
        """
        return (self.queued_bytes > 0 or not self.has_sent_headers) and now - self.opened_at < RAPID_RESET_S


class Sender:
    """Queues of all streams, the peer's windows, and the output of the next write."""

    def __init__(self, limits: Limits, on_writable: Callable[[int], object], memory: QueueMemory) -> None:
        self._limits = limits
        self._memory = memory
        self._on_writable = on_writable
        self._streams: dict[int, Stream] = {}
        self._resets = ResetHistory()
        self._encoder = Encoder(table_bytes_max=limits.encoder_table_bytes_max)
        self._output: list[bytes | memoryview] = []
        self._control_bytes = 0
        """Bytes in `_output` that are not DATA."""
        self._write_budget_full = limits.write_bytes
        self._write_budget = limits.write_bytes
        """Bytes of DATA that still fit into the next write."""
        self._ready: deque[int] = deque()
        """Streams with queued bytes and an open window, in the order of their turns."""
        self.queued_bytes = 0
        """DATA of all streams that waits for the peer's windows or for the next write."""
        self._dequeued_bytes = 0
        """DATA taken from the queues since the connection began."""
        self._send_window = frames.WINDOW_DEFAULT
        self._peer_window_initial = frames.WINDOW_DEFAULT
        self._peer_frame_bytes_max = frames.FRAME_BYTES_DEFAULT
        self._fast_bytes_max = -1 if self._encoder.has_pending_update else self._peer_frame_bytes_max
        """Largest DATA frame of the fast path; -1 while a table size update must precede the next headers."""
        self._has_sent_since_ping = False
        """HEADERS or DATA were sent since the peer's last PING."""
        self._is_paused = False

    # The state of the connection.

    def pending_bytes(self, stream_id: int) -> int:
        """Return the queued bytes of one stream, 0 if it is closed."""
        stream = self._streams.get(stream_id)
        return 0 if stream is None else stream.queued_bytes

    def is_open(self, stream_id: int) -> bool:
        """Return whether anything can still be sent on the stream."""
        stream = self._streams.get(stream_id)
        return stream is not None and not stream.is_response_complete

    @property
    def has_output(self) -> bool:
        """Whether `data_to_send` would return any bytes."""
        if self._is_paused:
            return False
        return bool(self._output) or bool(self._ready and self._send_window > 0)

    @property
    def is_starved(self) -> bool:
        """Whether the connection could carry DATA, but all that is queued waits for windows of streams."""
        return not self._is_paused and self._send_window > 0 and not self._ready

    def _has_reader(self) -> bool:
        """Return whether the peer waits for data that does not exist yet, as a quiet watch does."""
        return (
            not self._is_paused
            and self._send_window > 0
            and any(one.send_window > 0 and not one.queued_bytes for one in self._streams.values())
        )

    # Responses. Each method returns False if the stream is gone; `on_reset` has been called for it.

    def send_response(
        self, stream_id: int, headers: PreparedHeaders, data: bytes, trailers: PreparedHeaders
    ) -> bool:
        """Send a whole response: headers, body, trailers. The fast path of unary calls."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return False
        length = len(data)
        if (
            length > self._write_budget
            or length > self._send_window
            or length > stream.send_window
            or length > self._fast_bytes_max
            or stream.queue is not None
        ):
            self.send_headers(stream_id, headers)
            self.send_data(stream_id, data)
            return self.send_headers(stream_id, trailers, end_stream=True)
        self._write_budget -= length
        self._send_window -= length
        name = stream_id.to_bytes(4, "big")
        data_prefix = (length << 16).to_bytes(5, "big")  # the type DATA and the flags are 0
        self._output.append(b"%b%b%b%b%b" % (headers.prefix, name, headers.block, data_prefix, name))
        self._output.append(b"%b%b%b%b" % (data, trailers.end_prefix, name, trailers.block))
        self._has_sent_since_ping = True
        del self._streams[stream_id]
        if not stream.state:  # OPEN
            self._abort_request(stream_id)
        return True

    def send_headers(
        self, stream_id: int, headers: PreparedHeaders | HeaderList, end_stream: bool = False
    ) -> bool:
        """Send the headers of a response. With `end_stream` they are its trailers, or both in one."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return False
        assert not stream.is_response_complete, f"stream {stream_id} was ended before"
        if stream.queued_bytes:
            assert end_stream, f"headers after data on stream {stream_id}"
            stream.trailers = headers
            stream.is_response_complete = True
            return True
        self._write_headers(stream_id, headers, end_stream)
        stream.has_sent_headers = True
        if end_stream:
            self._end_stream(stream_id, stream)
        return True

    def send_data(self, stream_id: int, data: bytes | Sequence[bytes], end_stream: bool = False) -> bool:
        """Send a part of the response's body, or several consecutive parts. They are not copied."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return False
        assert not stream.is_response_complete, f"stream {stream_id} was ended before"
        length = len(data) if isinstance(data, bytes) else sum(map(len, data))
        if stream.queued_bytes or (
            length  # an empty frame with END_STREAM needs no window
            and (
                length > self._write_budget
                or length > self._send_window
                or length > stream.send_window
                or length > self._peer_frame_bytes_max
            )
        ):
            self._enqueue(stream_id, stream, (data,) if isinstance(data, bytes) else data, length, end_stream)
            return True
        if length or end_stream:
            self._write_budget -= length
            self._control_bytes += frames.HEADER_BYTES
            self._send_window -= length
            stream.send_window -= length
            flags = FLAG_END_STREAM if end_stream else 0
            self._output.append((length << 16 | flags).to_bytes(5, "big") + stream_id.to_bytes(4, "big"))
            if isinstance(data, bytes):
                self._output.append(data)
            else:
                self._output += data
            self._has_sent_since_ping = True
            if end_stream:
                self._end_stream(stream_id, stream)
        return True

    def send_many_parts(self, stream_id: int, head: bytes, parts: Sequence[bytes], size: int) -> bool:
        """Queue `head` and then very many parts, which are joined while they are sent.

        `size` is the total length of the parts. The caller must not change them.
        """
        stream = self._streams.get(stream_id)
        if stream is None:
            return False
        assert not stream.is_response_complete, f"stream {stream_id} was ended before"
        queued: list[bytes | ChunkedParts] = [head]
        if len(parts) > _FEW_PARTS:
            queued.append(ChunkedParts(parts, size))
        else:
            queued += parts
        self._enqueue(stream_id, stream, queued, len(head) + size, False)
        return True

    def reset_stream(self, stream_id: int, code: int = ErrorCode.CANCEL) -> bool:
        """Reset a stream and drop its queued data. `on_reset` is not called."""
        stream = self._streams.pop(stream_id, None)
        if stream is None:
            return False
        self._drop_queue(stream)
        self._write_control(frames.encode_rst_stream(stream_id, code))
        self._resets.add(stream_id, State.RESET_BY_US)
        return True

    # The transport.

    def pause_writing(self) -> None:
        """Return no more data until `resume_writing`: the transport's buffer is full."""
        self._is_paused = True
        self._write_budget_full = self._write_budget = _PAUSED

    def resume_writing(self) -> None:
        """Return data again; the caller should call `data_to_send`."""
        self._is_paused = False
        self._write_budget_full = self._write_budget = self._limits.write_bytes

    def data_to_send(self, queued_bytes_max: int = BYTES_UNLIMITED) -> bytes:
        """Return the bytes to write now. Call again while `has_output` and the transport is not paused.

        Args:
            queued_bytes_max: a lower limit than `Limits.write_bytes` for the data taken from the queues.
        """
        if self._is_paused:
            return b""
        if self._ready:
            self._write_queued_data(queued_bytes_max)
        output = self._output
        if not output:
            return b""
        data = b"".join(output)
        output.clear()
        self._write_budget = self._write_budget_full
        self._control_bytes = 0
        return data

    # Frames and queues.

    def _write_control(self, frame: bytes) -> None:
        self._output.append(frame)
        self._control_bytes += len(frame)

    def _write_headers(self, stream_id: int, headers: PreparedHeaders | HeaderList, end_stream: bool) -> None:
        """Write HEADERS, and CONTINUATION if the block is longer than the peer's frames (section 4.3)."""
        self._has_sent_since_ping = True
        if isinstance(headers, PreparedHeaders):
            if self._fast_bytes_max > 0:
                prefix = headers.end_prefix if end_stream else headers.prefix
                self._output += (prefix, stream_id.to_bytes(4, "big"), headers.block)
                self._control_bytes += headers.size
                return
            block = self._encoder.take_pending_update() + headers.block
        else:
            block = self._encoder.encode(headers)
        self._fast_bytes_max = self._peer_frame_bytes_max
        frame_type = HEADERS
        flags = FLAG_END_STREAM if end_stream else 0
        step = self._peer_frame_bytes_max
        for start in range(0, len(block), step):
            fragment = block[start : start + step]
            if start + step >= len(block):
                flags |= FLAG_END_HEADERS
            self._write_control(frames.encode_frame(frame_type, flags, stream_id, fragment))
            frame_type, flags = frames.CONTINUATION, 0

    def _enqueue(
        self,
        stream_id: int,
        stream: Stream,
        parts: Sequence[bytes | ChunkedParts],
        length: int,
        end_stream: bool,
    ) -> None:
        if stream.queue is None:
            stream.queue = deque()
        stream.queue.extend(parts)
        stream.queued_bytes += length
        stream.is_response_complete = end_stream
        if stream.queued_bytes > self._limits.writable_bytes:
            stream.is_choked = True
        self.queued_bytes += length
        for part in parts:
            if isinstance(part, ChunkedParts):
                self._memory.add(part.parts, part.size)
            else:
                self._memory.add(part, len(part))
        self._mark_ready(stream_id, stream)

    def _mark_ready(self, stream_id: int, stream: Stream) -> None:
        """Add a stream to `_ready` if it has queued bytes and an open window."""
        if not stream.is_ready and stream.queued_bytes and stream.send_window > 0:
            stream.is_ready = True
            self._ready.append(stream_id)

    def _write_queued_data(self, bytes_max: int) -> None:
        """Write one frame of each ready stream in turn, until the write budget or a window is used up."""
        ready = self._ready
        # Responses of the fast path may have used the whole budget; queues always get a quarter of it.
        self._write_budget = min(max(self._write_budget, self._limits.write_bytes // 4), bytes_max)
        while ready and self._write_budget > 0 and self._send_window > 0:
            stream_id = ready.popleft()
            stream = self._streams.get(stream_id)
            if stream is None:
                continue
            stream.is_ready = False
            if stream.send_window <= 0:
                continue
            self._write_queued_frame(stream_id, stream)
            if not stream.queued_bytes:
                self._clear_queue(stream)  # it may end with empty parts
            if stream.queued_bytes:
                self._mark_ready(stream_id, stream)
            elif stream.trailers is not None:
                self._write_headers(stream_id, stream.trailers, True)
                self._end_stream(stream_id, stream)
            elif stream.is_response_complete:
                self._end_stream(stream_id, stream)
            if (
                stream.is_choked
                and stream.queued_bytes <= self._limits.writable_bytes
                and not stream.is_response_complete
            ):
                stream.is_choked = False
                self._on_writable(stream_id)

    def _write_queued_frame(self, stream_id: int, stream: Stream) -> None:
        """Write one DATA frame from the queue, as large as windows and frame size allow."""
        queue = stream.queue
        assert queue is not None, stream_id
        size = min(stream.queued_bytes, stream.send_window, self._send_window, self._peer_frame_bytes_max)
        assert size > 0, (stream.queued_bytes, stream.send_window, self._send_window)
        stream.queued_bytes -= size
        stream.read_bytes += size
        stream.send_window -= size
        self._send_window -= size
        self.queued_bytes -= size
        self._dequeued_bytes += size
        self._write_budget -= size
        is_last = stream.is_response_complete and stream.trailers is None and not stream.queued_bytes
        flags = FLAG_END_STREAM if is_last else 0
        output = self._output
        output.append(FRAME_HEADER.pack(size >> 16, size & 0xFFFF, DATA, flags, stream_id))
        self._has_sent_since_ping = True
        memory = self._memory
        while size:
            part = queue[0]
            if isinstance(part, ChunkedParts):
                chunk = part.next_chunk()
                if not part.has_more:
                    queue.popleft()
                    memory.remove(part.parts, part.size)
                queue.appendleft(chunk)
                memory.add(chunk, len(chunk))
                continue
            start = stream.offset
            if len(part) - start > size:
                output.append(memoryview(part)[start : start + size])
                stream.offset += size
                return
            output.append(memoryview(part)[start:] if start else part)
            size -= len(part) - start
            stream.offset = 0
            queue.popleft()
            memory.remove(part, len(part))

    def _clear_queue(self, stream: Stream) -> None:
        queue = stream.queue
        while queue:
            part = queue.pop()
            if isinstance(part, ChunkedParts):
                self._memory.remove(part.parts, part.size)
            else:
                self._memory.remove(part, len(part))

    def _end_stream(self, stream_id: int, stream: Stream) -> None:
        """Remove a stream whose response has been written."""
        stream.is_response_complete = True
        del self._streams[stream_id]
        if stream.state == State.OPEN:
            self._abort_request(stream_id)

    def _abort_request(self, stream_id: int) -> None:
        """Reset a stream whose response is complete before its request is (section 8.1)."""
        self._write_control(frames.encode_rst_stream(stream_id, ErrorCode.NO_ERROR))
        self._resets.add(stream_id, State.RESET_BY_US)

    def _drop_queue(self, stream: Stream) -> None:
        """Drop the queued data of a stream that is gone."""
        self.queued_bytes -= stream.queued_bytes
        stream.queued_bytes = 0
        self._clear_queue(stream)
        stream.is_response_complete = True
