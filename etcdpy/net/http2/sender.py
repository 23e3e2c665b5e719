"""The sending half of the HTTP/2 engine: queues responses and writes them within the flow-control windows.

Small responses go directly into the output of the next `data_to_send`. Data that cannot be sent yet (because
of a window, the frame size, the write budget or a paused transport) stays in its stream's queue without being
copied. `data_to_send` takes at most `Limits.write_bytes` from the queues, round-robin with one frame per
stream. A 100 MB response is therefore in memory only once, and delays other streams by at most one write.
"""

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

from etcdpy.net.http2 import frames
from etcdpy.net.http2.errors import ConnectionFault, ErrorCode
from etcdpy.net.http2.frames import DATA, FLAG_END_HEADERS, FLAG_END_STREAM, FRAME_HEADER, HEADERS, WINDOW_MAX
from etcdpy.net.http2.headers import HeaderList, PreparedHeaders
from etcdpy.net.http2.hpack import Encoder
from etcdpy.net.http2.stream_states import StreamHistory, StreamState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.net.http2.handler import BoundHandler
    from etcdpy.net.http2.limits import Limits
    from etcdpy.net.http2.queue_memory import QueueMemory

CHUNK_BYTES: Final = 64 * 1024
"""Target size of the chunks into which `ChunkedParts` joins its parts.

A chunk covers several frames, so that few frames span two chunks, and still fits in the CPU cache.
"""

BYTES_UNLIMITED: Final = 1 << 61
_SMALL_WINDOW_BYTES: Final = 1 << 20
_FEW_PARTS: Final = 4
_PART_OVERHEAD_BYTES: Final = 48

_PAUSED: Final = -1
"""The value of `_write_budget` while the transport is paused, so that not even an empty body fits."""


class ChunkedParts:
    """A response body made of many small parts, which are joined chunk by chunk during sending.

    A range response with 10,000 keys is stored as one part per key. Joining all parts at once would double
    its memory use, whereas each chunk is freed as soon as it has been written.
    """

    __slots__ = ("_parts_per_chunk", "_position", "parts", "size")

    def __init__(self, parts: Sequence[bytes], size: int) -> None:
        """Wrap `parts`, whose total length is `size`."""
        assert parts, "no parts"
        self.parts = parts
        self.size = size
        self._position = 0
        # Based on the average part size, so some chunks may exceed `CHUNK_BYTES`.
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
        "queue",
        "queued_bytes",
        "read_bytes",
        "received_bytes",
        "send_window",
        "state",
        "trailers",
        "unread_since",
    )

    def __init__(self, state: StreamState, send_window: int, content_bytes_left: int | None) -> None:
        self.state = state
        self.send_window = send_window
        self.content_bytes_left = content_bytes_left
        """Bytes still expected according to `content-length`; None without that header."""
        self.received_bytes = 0
        """DATA bytes (with padding) received since the last WINDOW_UPDATE. Negative after `expect`."""
        self.is_paused = False
        """Whether WINDOW_UPDATE frames are withheld until `ReceiveWindows.resume_reading`."""
        self.has_sent_headers = False
        self.queue: deque[bytes | ChunkedParts] | None = None
        self.offset = 0
        """Bytes of the first part in `queue` that have been written."""
        self.queued_bytes = 0
        """Bytes in `queue` that have not been written."""
        self.unread_since = inf
        """When `Engine.tick` first found the send window closed under memory pressure."""
        self.read_bytes = 0
        """Bytes sent from `queue` since `unread_since`."""
        self.is_response_complete = False
        """Whether the response has been queued completely, so that only `queue` and `trailers` remain."""
        self.trailers: PreparedHeaders | HeaderList | None = None
        """Trailers to send after `queue`. They are encoded late, as HPACK blocks must be sent in order."""
        self.is_ready = False
        """Whether the stream is in `Sender._ready`."""
        self.is_choked = False
        """Whether the queue exceeded `Limits.writable_bytes` and `on_writable` has not been called since."""

    def is_reset_wasteful(self) -> bool:
        """Return whether a reset by the peer discards work.

        It does not if the response has started and nothing is queued. etcd's clients reset the stream like
        that after each lease renewal.
        """
        return self.queued_bytes > 0 or not self.has_sent_headers


class Sender:
    """Manages the send queues of all streams, the send windows, and the output buffer for the next write."""

    def __init__(self, limits: Limits, handler: BoundHandler, memory: QueueMemory) -> None:
        self._limits = limits
        self._memory = memory
        self._handler = handler
        self.streams: dict[int, Stream] = {}
        self.history = StreamHistory()
        self._encoder = Encoder(table_bytes_max=limits.encoder_table_bytes_max)
        self.output: list[bytes | memoryview] = []
        self.control_bytes = 0
        """Bytes in `output` that are not DATA."""
        self._write_budget_full = limits.write_bytes
        self._write_budget = limits.write_bytes
        """Bytes of DATA that still fit into the next write."""
        self._ready: deque[int] = deque()
        """Streams with queued data and an open window, in round-robin order."""
        self.queued_bytes = 0
        """Total DATA bytes, across all streams, that are waiting for flow control or for the next write."""
        self.dequeued_bytes = 0
        """Total DATA bytes taken from the queues since the connection was opened."""
        self.send_window = frames.WINDOW_DEFAULT
        self.granted_bytes = frames.WINDOW_DEFAULT
        """Total connection-level send window that the peer has granted so far, in bytes."""
        self.peer_window_initial = frames.WINDOW_DEFAULT
        self._peer_frame_bytes_max = frames.FRAME_BYTES_DEFAULT
        self._fast_bytes_max = -1 if self._encoder.has_pending_update else self._peer_frame_bytes_max
        """Maximum DATA size for the fast path, or -1 while an HPACK table size update is pending."""
        self.has_sent_since_ping = False
        """Whether HEADERS or DATA were sent since the peer's last PING."""
        self._ping_ack = b""
        """The frame that ends the next write, if any."""
        self.is_paused = False

    # The state of the connection.

    def pending_bytes(self, stream_id: int) -> int:
        """Return the number of bytes queued on a stream, or 0 if the stream is closed."""
        stream = self.streams.get(stream_id)
        return 0 if stream is None else stream.queued_bytes

    @property
    def held_bytes(self) -> int:
        """The approximate memory in use, excluding the streams and their DATA."""
        unsent = self.control_bytes + len(self.output) * _PART_OVERHEAD_BYTES
        return unsent + self.history.held_bytes + self._encoder.held_bytes

    @property
    def has_output(self) -> bool:
        """Whether `data_to_send` would return any bytes."""
        if self.is_paused:
            return False
        return bool(self.output) or bool(self._ping_ack) or bool(self._ready and self.send_window > 0)

    @property
    def is_starved(self) -> bool:
        """Whether the connection could send DATA, but all queued data is blocked by stream windows."""
        return not self.is_paused and self.send_window > 0 and not self._ready

    def has_reader(self) -> bool:
        """Return whether some stream could send data but has nothing queued, such as an idle watch."""
        return (
            not self.is_paused
            and self.send_window > 0
            and any(stream.send_window > 0 and not stream.queued_bytes for stream in self.streams.values())
        )

    # Sending responses. Each method returns False if the stream is already closed (after `on_reset`).

    def send_response(
        self, stream_id: int, headers: PreparedHeaders, data: bytes, trailers: PreparedHeaders
    ) -> bool:
        """Send a complete response: headers, body and trailers. This is the fast path for unary RPCs."""
        stream = self.streams.get(stream_id)
        if stream is None:
            return False
        length = len(data)
        if (
            length > self._write_budget
            or length > self.send_window
            or length > stream.send_window
            or length > self._fast_bytes_max
            or stream.queue is not None
        ):
            self.send_headers(stream_id, headers)
            self.send_data(stream_id, data)
            return self.send_headers(stream_id, trailers, end_stream=True)
        self._write_budget -= length
        self.send_window -= length
        name = stream_id.to_bytes(4, "big")
        data_prefix = (length << 16).to_bytes(5, "big")  # the frame type (DATA) and the flags are both 0
        self.output.append(b"%b%b%b%b%b" % (headers.prefix, name, headers.block, data_prefix, name))
        self.output.append(b"%b%b%b%b" % (data, trailers.end_prefix, name, trailers.block))
        self.has_sent_since_ping = True
        del self.streams[stream_id]
        if not stream.state:  # the state is OPEN
            self._abort_request(stream_id)
        return True

    def send_headers(
        self, stream_id: int, headers: PreparedHeaders | HeaderList, end_stream: bool = False
    ) -> bool:
        """Send response headers. With `end_stream`, send trailers or a response without a body."""
        stream = self.streams.get(stream_id)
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
        stream = self.streams.get(stream_id)
        if stream is None:
            return False
        assert not stream.is_response_complete, f"stream {stream_id} was ended before"
        length = len(data) if isinstance(data, bytes) else sum(map(len, data))
        if stream.queued_bytes or (
            length  # an empty frame with END_STREAM needs no window
            and (
                length > self._write_budget
                or length > self.send_window
                or length > stream.send_window
                or length > self._peer_frame_bytes_max
            )
        ):
            self._enqueue(stream_id, stream, (data,) if isinstance(data, bytes) else data, length, end_stream)
            return True
        if length or end_stream:
            self._write_budget -= length
            self.control_bytes += frames.HEADER_BYTES
            self.send_window -= length
            stream.send_window -= length
            flags = FLAG_END_STREAM if end_stream else 0
            self.output.append((length << 16 | flags).to_bytes(5, "big") + stream_id.to_bytes(4, "big"))
            if isinstance(data, bytes):
                self.output.append(data)
            else:
                self.output += data
            self.has_sent_since_ping = True
            if end_stream:
                self._end_stream(stream_id, stream)
        return True

    def send_many_parts(self, stream_id: int, head: bytes, parts: Sequence[bytes], size: int) -> bool:
        """Queue `head` followed by many small parts, which are joined during sending.

        `size` is the total length of the parts. The caller must not modify them afterwards.
        """
        stream = self.streams.get(stream_id)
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
        stream = self.streams.pop(stream_id, None)
        if stream is None:
            return False
        self._drop_queue(stream)
        self.write_control(frames.encode_rst_stream(stream_id, code))
        self.history.add(stream_id, StreamState.RESET_BY_US)
        return True

    def drop_stream(self, stream_id: int, state: StreamState, code: int) -> None:
        """Remove a stream that was reset, and notify the handler."""
        self.history.add(stream_id, state)
        stream = self.streams.pop(stream_id, None)
        if stream is not None:
            self._drop_queue(stream)
            # While the connection's window is closed, nothing else removes reset streams from `_ready`.
            if stream.is_ready and len(self._ready) > 2 * len(self.streams):
                self._remove_closed_from_ready()
            self._handler.on_reset(stream_id, code)

    def _remove_closed_from_ready(self) -> None:
        still_open = [stream_id for stream_id in self._ready if stream_id in self.streams]
        self._ready.clear()
        self._ready.extend(still_open)

    def drop_all_streams(self, code: ErrorCode) -> None:
        stream_ids = list(self.streams)
        for stream in self.streams.values():
            self._drop_queue(stream)
        self._ping_ack = b""
        self.streams.clear()
        self._ready.clear()
        for stream_id in stream_ids:
            self._handler.on_reset(stream_id, code)

    # The transport.

    def pause_writing(self) -> None:
        """Stop producing output until `resume_writing`. Call this when the transport's buffer is full."""
        self.is_paused = True
        self._write_budget_full = _PAUSED
        self._write_budget = _PAUSED

    def resume_writing(self) -> None:
        """Resume producing output. The caller should then call `data_to_send`."""
        self.is_paused = False
        self._write_budget_full = self._limits.write_bytes
        self._write_budget = self._limits.write_bytes

    def data_to_send(self, queued_bytes_max: int = BYTES_UNLIMITED) -> bytes:
        """Return the bytes to write now. Call again while `has_output` and the transport is not paused.

        Args:
            queued_bytes_max: caps the data taken from the queues, if less than `Limits.write_bytes`.
        """
        if self.is_paused:
            return b""
        if self._ready:
            self._write_queued_data(queued_bytes_max)
        if self._ping_ack:
            self._write_ping_ack()
        output = self.output
        if not output:
            return b""
        data = b"".join(output)
        output.clear()
        self._write_budget = self._write_budget_full
        self.control_bytes = 0
        return data

    # The peer's settings.

    def apply_settings(self, payload: bytes) -> None:
        """Apply and acknowledge the peer's SETTINGS."""
        window = self.peer_window_initial
        for name, value in frames.SETTING.iter_unpack(payload):
            if name == frames.SETTING_INITIAL_WINDOW_SIZE:
                if value > WINDOW_MAX:
                    raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, f"initial window of {value}")
                window = value
            else:
                self._apply_setting(name, value)
        if window != self.peer_window_initial:
            self._shift_windows(window - self.peer_window_initial)
            self.peer_window_initial = window
        self._fast_bytes_max = -1 if self._encoder.has_pending_update else self._peer_frame_bytes_max
        self.write_control(frames.SETTINGS_ACK)

    def _apply_setting(self, name: int, value: int) -> None:
        """Apply one setting (section 6.5.2). Unknown settings are ignored."""
        if name == frames.SETTING_HEADER_TABLE_SIZE:
            self._encoder.limit_table(value)
        elif name == frames.SETTING_MAX_FRAME_SIZE:
            if not frames.FRAME_BYTES_DEFAULT <= value <= frames.FRAME_BYTES_LARGEST:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"maximum frame size of {value}")
            # Cap the frame size: frames cannot be interleaved, so a huge one would block other streams.
            self._peer_frame_bytes_max = min(
                value, max(self._limits.write_bytes // 4, frames.FRAME_BYTES_DEFAULT)
            )
        elif name == frames.SETTING_ENABLE_PUSH and value > 1:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"ENABLE_PUSH of {value}")

    def _shift_windows(self, difference: int) -> None:
        """Apply a new initial window to every open stream (section 6.9.2). Windows may become negative."""
        for stream_id, stream in self.streams.items():
            stream.send_window += difference
            if stream.send_window > WINDOW_MAX:
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, f"window of stream {stream_id} overflows")
            self.mark_ready(stream_id, stream)

    # Frames and queues.

    def write_control(self, frame: bytes) -> None:
        self.output.append(frame)
        self.control_bytes += len(frame)

    def acknowledge_ping(self, payload: bytes) -> None:
        """Acknowledge a PING in the next write. While data waits for a small window, do so after that data.

        Go's gRPC client sizes its windows by the bytes that arrive before this acknowledgement. If it
        overtook them, a busy client could keep a window of 120 KiB, and its watches would lag by seconds.
        """
        self._write_ping_ack()
        self._ping_ack = frames.encode_ping(payload, ack=True)
        if not self.queued_bytes or self.peer_window_initial >= _SMALL_WINDOW_BYTES:
            self._write_ping_ack()

    def _write_ping_ack(self) -> None:
        if self._ping_ack:
            self.write_control(self._ping_ack)
            self._ping_ack = b""

    def _write_headers(self, stream_id: int, headers: PreparedHeaders | HeaderList, end_stream: bool) -> None:
        """Write HEADERS, plus CONTINUATION if the block exceeds the peer's frame size (section 4.3)."""
        self.has_sent_since_ping = True
        if isinstance(headers, PreparedHeaders):
            if self._fast_bytes_max > 0:
                prefix = headers.end_prefix if end_stream else headers.prefix
                self.output += (prefix, stream_id.to_bytes(4, "big"), headers.block)
                self.control_bytes += headers.size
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
            self.write_control(frames.encode_frame(frame_type, flags, stream_id, fragment))
            frame_type = frames.CONTINUATION
            flags = 0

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
        self.mark_ready(stream_id, stream)

    def mark_ready(self, stream_id: int, stream: Stream) -> None:
        """Add a stream to `_ready` if it has queued bytes and an open window."""
        if not stream.is_ready and stream.queued_bytes and stream.send_window > 0:
            stream.is_ready = True
            self._ready.append(stream_id)

    def _write_queued_data(self, bytes_max: int) -> None:
        """Write one frame per ready stream, round-robin, until the write budget or the window runs out."""
        ready = self._ready
        # Fast-path responses may have used the whole budget, so guarantee the queues a quarter of it.
        self._write_budget = min(max(self._write_budget, self._limits.write_bytes // 4), bytes_max)
        while ready and self._write_budget > 0 and self.send_window > 0:
            stream_id = ready.popleft()
            stream = self.streams.get(stream_id)
            if stream is None:
                continue
            stream.is_ready = False
            if stream.send_window <= 0:
                continue
            self._write_queued_frame(stream_id, stream)
            if not stream.queued_bytes:
                self._clear_queue(stream)  # the queue may still hold empty parts
            if stream.queued_bytes:
                self.mark_ready(stream_id, stream)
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
                self._handler.on_writable(stream_id)

    def _write_queued_frame(self, stream_id: int, stream: Stream) -> None:
        """Write one DATA frame from the queue, as large as windows and frame size allow."""
        queue = stream.queue
        assert queue is not None, stream_id
        size = min(stream.queued_bytes, stream.send_window, self.send_window, self._peer_frame_bytes_max)
        assert size > 0, (stream.queued_bytes, stream.send_window, self.send_window)
        stream.queued_bytes -= size
        stream.read_bytes += size
        stream.send_window -= size
        self.send_window -= size
        self.queued_bytes -= size
        self.dequeued_bytes += size
        self._write_budget -= size
        is_last = stream.is_response_complete and stream.trailers is None and not stream.queued_bytes
        flags = FLAG_END_STREAM if is_last else 0
        output = self.output
        output.append(FRAME_HEADER.pack(size >> 16, size & 0xFFFF, DATA, flags, stream_id))
        self.has_sent_since_ping = True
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
        del self.streams[stream_id]
        if stream.state == StreamState.OPEN:
            self._abort_request(stream_id)

    def _abort_request(self, stream_id: int) -> None:
        """Reset a stream whose response finished before its request did (RFC 9113 section 8.1)."""
        self.write_control(frames.encode_rst_stream(stream_id, ErrorCode.NO_ERROR))
        self.history.add(stream_id, StreamState.RESET_BY_US)

    def _drop_queue(self, stream: Stream) -> None:
        """Discard the queued data of a closed stream."""
        self.queued_bytes -= stream.queued_bytes
        stream.queued_bytes = 0
        self._clear_queue(stream)
        stream.is_response_complete = True
