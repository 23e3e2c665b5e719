"""The HTTP/2 engine for one server connection: parses received frames and enforces RFC 9113.

`receive_data` parses the input in one pass and dispatches each frame through a table indexed by frame type.
Each connection phase has its own table, so the common path needs no phase checks. Before the peer's SETTINGS
only SETTINGS is allowed, inside a header block only CONTINUATION, and after closing all frames are ignored.
Incomplete frames and frames beyond `frames_max` are buffered for the next call.

Protocol errors by the peer never escape as exceptions. A `StreamFault` results in RST_STREAM and `on_reset`.
A `ConnectionFault` results in GOAWAY and `on_reset` for every open stream, and sets `closed`.
"""

from collections.abc import Callable
from math import inf
from typing import Final, NoReturn

from etcdpy.net.http2 import frames
from etcdpy.net.http2.errors import ConnectionFault, ErrorCode, StreamFault
from etcdpy.net.http2.frames import DATA, HEADERS, RST_STREAM, STREAM_ID_MAX, WINDOW_MAX, WINDOW_UPDATE
from etcdpy.net.http2.handler import BoundHandler, Handler, ignore
from etcdpy.net.http2.header_block import HeaderBlock
from etcdpy.net.http2.headers import Field, RequestHeaders, build_request, build_trailers
from etcdpy.net.http2.hpack import Decoder
from etcdpy.net.http2.keepalive import Keepalive, PingPolicy
from etcdpy.net.http2.limits import Limits
from etcdpy.net.http2.queue_memory import QueueMemory
from etcdpy.net.http2.receive_windows import ReceiveWindows
from etcdpy.net.http2.request_cache import RequestCache
from etcdpy.net.http2.sender import BYTES_UNLIMITED, Sender, Stream
from etcdpy.net.http2.stalls import StallCheck
from etcdpy.net.http2.stream_states import StreamState, Verdict, verdict_on
from etcdpy.proto.wire.integers import read_u32

_OPEN: Final = StreamState.OPEN
_HALF_CLOSED_REMOTE: Final = StreamState.HALF_CLOSED_REMOTE
_SHUTDOWN_PING: Final = b"\0drain\0\0"
_KEEPALIVE_PING: Final = b"\0alive\0\0"

FRAMES_UNLIMITED: Final = 1 << 31
# Applying SETTINGS visits each setting and each open stream, so a flood of them costs more than other frames.
# It counts as one more wasted frame (see `_count_waste`) for this many bytes or open streams.
_SETTINGS_COST_STEP: Final = 64

_FrameMethod = Callable[[int, int, bytes, int, int], None]


class Engine:
    """The server side of one HTTP/2 connection. `now` arguments are monotonic time in seconds.

    Args:
        memory: the counter for queued data, shared with other connections.
    """

    def __init__(
        self, handler: Handler, limits: Limits | None = None, *, now: float, memory: QueueMemory | None = None
    ) -> None:
        limits = Limits() if limits is None else limits
        self._limits = limits
        self._handler = BoundHandler(handler)
        self.sender = Sender(limits, self._handler, QueueMemory() if memory is None else memory)
        self.windows = ReceiveWindows(limits, self.sender)
        self._streams = self.sender.streams
        self.received_at = now
        self.closed = False
        """Whether the connection has ended. If so, write any last `data_to_send` and close the transport."""
        self.fault: ConnectionFault | None = None
        """The error that ended the connection, or None if it is open or was ended by `close`."""
        self.has_more = False
        """Whether `receive_data` stopped at a limit. If so, call it again, passing b"" if nothing is new."""
        self.is_flooded = False
        """Whether it stopped at `Limits.wasted_frames_max`. The caller should then slow down."""
        self.has_refused_streams = False
        """Whether the peer has exceeded `Limits.streams_max` since the caller last cleared this."""
        self.is_draining = False
        """Whether a graceful shutdown has sent its second GOAWAY, so that new streams are refused."""
        self._unparsed = b""
        self._next_frame_start = 0
        """Offset of the next frame in the input. A frame handler may advance it to consume more frames."""
        self._queued_bytes_max = 0
        """Parsing stops once the sender has queued more than this. `stop_parsing` makes it negative."""
        self._preface_left = frames.PREFACE
        self._usual_table = self._build_table()
        self._table = self._table_with_only(
            frames.SETTINGS, self._on_first_settings, self._on_missing_settings
        )
        # Requests.
        decoder = Decoder(
            table_bytes=limits.header_table_bytes,
            list_bytes_max=limits.header_list_bytes_max,
            fields_max=limits.header_fields_max,
        )
        self._cache = RequestCache(decoder, limits.header_list_bytes_max, limits.header_fields_max)
        self._block: HeaderBlock | None = None
        # The highest stream id that the peer has used. It never decreases, and a new stream must be above it.
        self._last_stream_id = 0
        self._streams_max = limits.streams_max
        # Flood protection and timeouts.
        self._wasted_frames = 0  # since the last stop for a flood; below `Limits.wasted_frames_max`
        self._pings = PingPolicy(limits)
        self._keepalive = Keepalive(limits)
        self._are_settings_acknowledged = False
        self._control_deadline = inf
        self._preface_deadline = now + limits.preface_seconds
        self._shutdown_deadline = inf
        self._stalls = StallCheck(limits, now)
        self._paused_seconds = 0.0
        self._send_preface()

    def _build_table(self) -> tuple[_FrameMethod, ...]:
        """Return the usual dispatch table, indexed by frame type."""
        return (
            self._on_data,
            self._on_headers,
            self._on_priority,
            self._on_rst_stream,
            self._on_settings,
            self._on_push_promise,
            self._on_ping,
            self._on_goaway,
            self._on_window_update,
            self._on_stray_continuation,
            self._on_unknown,
        )

    def _table_with_only(
        self, frame_type: int, method: _FrameMethod, refuse: _FrameMethod
    ) -> tuple[_FrameMethod, ...]:
        """Return the dispatch table for a phase in which only one frame type is allowed."""
        table = [refuse] * len(self._usual_table)
        table[frame_type] = method
        return tuple(table)

    def _send_preface(self) -> None:
        """Send the server's SETTINGS and enlarge the connection's receive window."""
        limits = self._limits
        values = {
            frames.SETTING_MAX_CONCURRENT_STREAMS: limits.streams_max,
            frames.SETTING_INITIAL_WINDOW_SIZE: self.windows.first_window,
            frames.SETTING_MAX_FRAME_SIZE: limits.frame_bytes_max,
            frames.SETTING_MAX_HEADER_LIST_SIZE: limits.header_list_bytes_max,
        }
        if limits.header_table_bytes != 4096:
            values[frames.SETTING_HEADER_TABLE_SIZE] = limits.header_table_bytes
        self.sender.write_control(frames.encode_settings(values))
        extra = limits.connection_window_bytes - frames.WINDOW_DEFAULT
        if extra:
            self.sender.write_control(frames.encode_window_update(0, extra))

    # Public interface, used by the application and by the owner of the transport.

    @property
    def open_streams(self) -> int:
        """Number of requests without a complete response."""
        return len(self._streams)

    @property
    def held_bytes(self) -> int:
        """The approximate memory of buffers, tables and caches. Streams and their DATA are not included."""
        unparsed = len(self._unparsed) + (0 if self._block is None else self._block.size)
        return unparsed + self._cache.held_bytes + self.sender.held_bytes

    def drop_caches(self) -> None:
        """Free the memory that the connection can do without."""
        self._cache.clear()
        self.sender.history.forget()

    @property
    def is_stalled(self) -> bool:
        """Whether the connection was closed because the peer stopped reading."""
        return self._stalls.has_ended_connection

    @property
    def is_congested(self) -> bool:
        """Whether the peer must read its control frames before `receive_data` may be called again."""
        return self.sender.control_bytes > self._limits.control_bytes_max and self.sender.is_paused

    @property
    def drained(self) -> bool:
        """Whether a graceful shutdown is complete, so that the transport can be closed."""
        return self.is_draining and not self._streams and not self.sender.output

    def shutdown(self, now: float) -> None:
        """Start a graceful shutdown (RFC 9113 section 6.8): finish running requests and refuse new ones.

        `drained` becomes true when the shutdown is complete.
        """
        if self.closed or self.is_draining or self._shutdown_deadline != inf:
            return
        self.sender.write_control(frames.encode_goaway(STREAM_ID_MAX, ErrorCode.NO_ERROR))
        self.sender.write_control(frames.encode_ping(_SHUTDOWN_PING, ack=False))
        self._shutdown_deadline = now + self._limits.shutdown_seconds

    def close(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Send GOAWAY and end the connection immediately."""
        if not self.closed:
            self._end_connection(code, reason)

    def connection_lost(self) -> None:
        """End all streams after the transport was closed; `on_reset` is called for each."""
        self.close(ErrorCode.CANCEL, "connection lost")
        self.sender.output.clear()
        # The tables hold bound methods, which refer back to the engine. Break these cycles to free it now.
        self._table = ()
        self._usual_table = ()
        self._handler.detach()

    def receive_data(
        self,
        data: bytes,
        now: float,
        frames_max: int = FRAMES_UNLIMITED,
        response_bytes_max: int = BYTES_UNLIMITED,
    ) -> None:
        """Process a chunk of any size from the transport. Call `data_to_send` afterwards.

        Parsing stops after `frames_max` frames, or once their responses have queued more than
        `response_bytes_max` bytes. The remaining input is then buffered and `has_more` is set. A request
        handled on the fast path counts as one frame.
        """
        if self.has_more:
            self._resume_parsing()
        if self.closed:
            return
        self.received_at = now
        if self._unparsed:
            data = self._unparsed + data
            self._unparsed = b""
        try:
            if self._preface_left:
                data = self._take_preface(data)
            self._queued_bytes_max = self.sender.queued_bytes + response_bytes_max
            end = self._parse(data, frames_max)
            self._unparsed = data[end:]
            if self.sender.is_paused and self.is_congested:
                self.has_more = True
                self._control_deadline = now + self._limits.control_seconds
        except ConnectionFault as fault:
            self._fail(fault)

    def stop_parsing(self) -> None:
        """Make the running `receive_data` return after the current frame, with `has_more` set."""
        self._queued_bytes_max = -1

    def _resume_parsing(self) -> None:
        self.has_more = False
        self.is_flooded = False
        self._control_deadline = inf
        if self._pings.is_violated:
            self._fail(ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings"))

    def excuse_pause(self, seconds: float) -> None:
        """Exclude from all timeouts a time in which the caller did not read, or did not run at all.

        The peer's frames may have been waiting in the socket meanwhile, so the delay is not its fault.
        """
        self._paused_seconds += seconds
        self._preface_deadline += seconds
        self._control_deadline += seconds
        if self._block is not None:
            self._block.deadline += seconds
        self._keepalive.excuse_pause(seconds)
        self._pings.excuse_pause(seconds)

    def tick(self, now: float, unread_seconds: float = inf) -> int:
        """Enforce timeouts. Call this about once per second, followed by `data_to_send`.

        Args:
            unread_seconds: how long any queued data may stay unread. Passed only under memory pressure.

        Returns:
            The number of streams that were reset because the peer was not reading them.
        """
        if self.closed:
            return 0
        running_time = now - self._paused_seconds
        try:
            self._check_deadlines(now)
            self._check_progress(running_time, unread_seconds)
        except ConnectionFault as fault:
            self._fail(fault)
        if unread_seconds == inf or not self.sender.queued_bytes:
            return 0
        unread = self._stalls.unread_streams(self._streams, running_time, unread_seconds)
        for stream_id in unread:
            self.sender.write_control(frames.encode_rst_stream(stream_id, ErrorCode.ENHANCE_YOUR_CALM))
            self.sender.drop_stream(stream_id, StreamState.RESET_BY_US, ErrorCode.ENHANCE_YOUR_CALM)
        return len(unread)

    # Timeouts.

    def _check_deadlines(self, now: float) -> None:
        if self.is_congested and self.has_more:
            if now >= self._control_deadline:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too many unread control frames")
        elif self._block is not None:
            if now >= self._block.deadline:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "header block was not finished in time")
        elif self._table is not self._usual_table and now >= self._preface_deadline:
            raise ConnectionFault(ErrorCode.SETTINGS_TIMEOUT, "preface was not received in time")
        if now >= self._shutdown_deadline:
            self._start_draining()
        if self._keepalive.has_timed_out(now, self.received_at):
            raise ConnectionFault(ErrorCode.NO_ERROR, "keepalive PING was not answered in time")
        if self._keepalive.should_ping(now, self.received_at):
            self.sender.write_control(frames.encode_ping(_KEEPALIVE_PING, ack=False))

    def _check_progress(self, now: float, unread_seconds: float) -> None:
        """Close the connection if the peer keeps all its windows closed or does not read its socket."""
        sender = self.sender
        queued = sender.queued_bytes
        dequeued = sender.dequeued_bytes
        direct = sender.granted_bytes - sender.send_window - dequeued
        if self._stalls.is_stalled(now, queued, dequeued, direct, unread_seconds) and not sender.has_reader():
            self._stalls.has_ended_connection = True
            read = self._stalls.progress(dequeued)
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"{queued} bytes are queued, {read} were read")

    def _start_draining(self) -> None:
        """Send the second GOAWAY and refuse new streams from now on."""
        self._shutdown_deadline = inf
        self.is_draining = True
        self._streams_max = 0
        self.sender.write_control(frames.encode_goaway(self._last_stream_id, ErrorCode.NO_ERROR))

    # Errors and the end of the connection.

    def _fail(self, fault: ConnectionFault) -> None:
        if not self.closed:
            # Store a copy, because the original's traceback would form a reference cycle.
            self.fault = ConnectionFault(fault.code, fault.reason)
            self._end_connection(fault.code, fault.reason)

    def _end_connection(self, code: ErrorCode, reason: str) -> None:
        self.closed = True
        self._unparsed = b""
        self._block = None
        self._table = (ignore,) * len(self._usual_table)
        self.sender.write_control(frames.encode_goaway(self._last_stream_id, code, reason.encode()[:128]))
        self.sender.resume_writing()  # try to send the GOAWAY even if the transport's buffer is full
        self.sender.drop_all_streams(code)

    def _fail_stream(self, stream_id: int, code: ErrorCode) -> None:
        """Reset a stream after a protocol error by the peer."""
        self._count_waste()
        self.sender.write_control(frames.encode_rst_stream(stream_id, code))
        self.sender.drop_stream(stream_id, StreamState.RESET_BY_US, code)

    def _count_waste(self, frames_count: int = 1) -> None:
        """Count work that serves no request, and stop parsing at `Limits.wasted_frames_max`.

        Frames such as PRIORITY or an early RST_STREAM cost the peer almost nothing. Without this limit, a
        flood of them could take all of the server's time.
        """
        self._wasted_frames += frames_count
        if self._wasted_frames >= self._limits.wasted_frames_max:
            self._wasted_frames = 0
            self.is_flooded = True
            self.stop_parsing()

    # Parsing.

    def _take_preface(self, data: bytes) -> bytes:
        """Compare the data with the expected preface (section 3.4) and return what follows it."""
        expected = self._preface_left
        count = min(len(data), len(expected))
        if data[:count] != expected[:count]:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "not the HTTP/2 preface")
        self._preface_left = expected[count:]
        return data[count:]

    def _parse(self, data: bytes, frames_max: int) -> int:
        """Process the complete frames in `data` and return the offset of the first unprocessed byte."""
        frame_bytes_max = self._limits.frame_bytes_max
        size = len(data)
        position = 0
        for _ in range(frames_max):
            if size - position < 9:
                break
            length_and_type = read_u32(data, position)
            length = length_and_type >> 8
            frame_type = length_and_type & 0xFF
            if length > frame_bytes_max:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, f"frame of {length} bytes")
            start = position + 9
            end = start + length
            if end > size:
                break
            flags = data[position + 4]
            stream_id = read_u32(data, position + 5) & STREAM_ID_MAX
            self._next_frame_start = end
            if frame_type == HEADERS and self._table is self._usual_table:
                self._on_headers(flags, stream_id, data, start, end)  # direct call: faster when compiled
            else:
                self._table[min(frame_type, 10)](flags, stream_id, data, start, end)
            position = self._next_frame_start
            if self.sender.queued_bytes > self._queued_bytes_max:
                self.has_more = not self.closed
                break
        else:
            self.has_more = not self.closed
        return position

    def _on_missing_settings(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> NoReturn:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the preface must end with SETTINGS")

    def _on_first_settings(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        if flags & frames.FLAG_ACK:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the preface must end with SETTINGS")
        self._table = self._usual_table
        self._on_settings(flags, stream_id, data, start, end)

    def _closed_state(self, stream_id: int) -> StreamState:
        """Return the state of a stream that is not in `_streams`."""
        if stream_id > self._last_stream_id or not stream_id & 1:
            return StreamState.IDLE
        return self.sender.history.state_of(stream_id)

    def _accepts(self, frame_type: int, stream_id: int, stream: Stream | None) -> bool:
        """Return whether the stream's state allows this frame type.

        Otherwise, `verdict_on` decides whether to ignore the frame, reset the stream or fail the connection.
        """
        if stream_id == 0:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"frame type {frame_type} on stream 0")
        verdict = verdict_on(frame_type, self._closed_state(stream_id) if stream is None else stream.state)
        if verdict is Verdict.ACCEPT:
            return True
        if verdict is Verdict.IGNORE:
            # A RST_STREAM or WINDOW_UPDATE often crosses our end of the stream, so only the other types count
            # as a flood.
            if frame_type in (DATA, HEADERS):
                self._count_waste()
        elif verdict is Verdict.STREAM_ERROR_CLOSED:
            self._fail_stream(stream_id, ErrorCode.STREAM_CLOSED)
        elif verdict is Verdict.CONNECTION_ERROR_CLOSED:
            raise ConnectionFault(
                ErrorCode.STREAM_CLOSED, f"frame type {frame_type} on closed stream {stream_id}"
            )
        elif verdict is Verdict.CONNECTION_ERROR_PROTOCOL:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, f"frame type {frame_type} on idle stream {stream_id}"
            )
        return False

    def _strip(self, flags: int, data: bytes, start: int, end: int) -> tuple[int, int]:
        """Return the bounds of the payload without padding and priority fields (sections 6.1 and 6.2)."""
        padding = 0
        if flags & frames.FLAG_PADDED:
            if start == end:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "frame too short for the padding length")
            padding = data[start]
            start += 1
        if flags & frames.FLAG_PRIORITY:
            start += 5
            if start > end:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "frame too short for the priority fields")
        if padding > end - start:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "more padding than payload")
        return start, end - padding

    # DATA (section 6.1) and the receive windows (section 6.9).

    def _on_data(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        length = end - start
        self.windows.received_bytes += length
        if self.windows.received_bytes >= self.windows.connection_window_step:
            self.windows.return_connection_window()
        if flags & frames.FLAG_PADDED:
            start, end = self._strip(flags & frames.FLAG_PADDED, data, start, end)
        stream = self._streams.get(stream_id)
        if stream is None or stream.state:  # not OPEN
            self._accepts(DATA, stream_id, stream)
            return
        ended = flags & 1
        stream.received_bytes += length
        if stream.received_bytes >= self.windows.stream_window_step and not self._check_stream_window(
            stream_id, stream, ended
        ):
            return
        if stream.content_bytes_left is not None and not self._count_content(
            stream_id, stream, end - start, ended
        ):
            return
        if ended:
            stream.state = _HALF_CLOSED_REMOTE
            self._handler.on_data(stream_id, data[start:end], True)
        elif start == end:
            self._count_waste()
        else:
            self._handler.on_data(stream_id, data[start:end], False)

    def _check_stream_window(self, stream_id: int, stream: Stream, ended: int) -> bool:
        """Return False if the stream's receive window is exceeded. Otherwise replenish it if needed."""
        if stream.received_bytes > self.windows.stream_window:
            self._fail_stream(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
            return False
        if not stream.is_paused and not ended:
            self.windows.return_stream_window(stream_id, stream)
        return True

    def _count_content(self, stream_id: int, stream: Stream, length: int, ended: int) -> bool:
        """Count received body bytes against `content-length` (section 8.1.1).

        On a mismatch, reset the stream and return False.
        """
        assert stream.content_bytes_left is not None, stream_id
        stream.content_bytes_left -= length
        if stream.content_bytes_left < 0 or (ended and stream.content_bytes_left):
            self._fail_stream(stream_id, ErrorCode.PROTOCOL_ERROR)
            return False
        return True

    # HEADERS and CONTINUATION (sections 4.3, 6.2, 6.10).

    def _on_headers(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        if flags & (frames.FLAG_PADDED | frames.FLAG_PRIORITY):
            start, end = self._strip(flags, data, start, end)
        if flags & frames.FLAG_END_HEADERS:
            if flags & 1 or not self._take_whole_request(stream_id, data, start, end):
                self._take_block(stream_id, flags & 1, data[start:end])
            return
        self._block = HeaderBlock(self._limits, stream_id, flags & 1, data[start:end], self.received_at)
        self._table = self._table_with_only(
            frames.CONTINUATION, self._on_continuation, self._on_interrupted_block
        )

    def _on_continuation(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        block = self._block
        if block is None or stream_id != block.stream_id:
            self._on_interrupted_block(flags, stream_id, data, start, end)
        block.add(data[start:end])
        if flags & frames.FLAG_END_HEADERS:
            self._block = None
            self._table = self._usual_table
            self._take_block(stream_id, block.ended, b"".join(block.fragments))

    def _on_interrupted_block(
        self, flags: int, stream_id: int, data: bytes, start: int, end: int
    ) -> NoReturn:
        assert self._block is not None, "no header block is open"
        raise ConnectionFault(
            ErrorCode.PROTOCOL_ERROR,
            f"only CONTINUATION for stream {self._block.stream_id} may follow its HEADERS",
        )

    def _on_stray_continuation(
        self, flags: int, stream_id: int, data: bytes, start: int, end: int
    ) -> NoReturn:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")

    def _take_whole_request(self, stream_id: int, data: bytes, start: int, end: int) -> bool:
        """Handle a typical request on the fast path: a cached header block and a body in one DATA frame.

        The effect is the same as passing the frames to `_take_block`, `_on_window_update` and `_on_data` one
        by one. For any other request, return False without changing any state.
        """
        position = self._next_frame_start
        size = len(data)
        if (
            size - position < 9
            or stream_id - self._last_stream_id != 2
            or len(self._streams) >= self._streams_max
        ):
            return False
        length_and_type = read_u32(data, position)
        window = self.sender.peer_window_initial
        if length_and_type == 4 << 8 | WINDOW_UPDATE and size - position >= 13 + 9:
            # Clients based on gRPC's C core send a WINDOW_UPDATE between HEADERS and DATA. Accept it here, or
            # none of their requests would take the fast path.
            increment = read_u32(data, position + 9)
            window += increment
            if read_u32(data, position + 5) != stream_id or not increment or window > WINDOW_MAX:
                return False
            position += 13
            length_and_type = read_u32(data, position)
        length = length_and_type >> 8
        body_start = position + 9
        body_end = body_start + length
        limits = self._limits
        if (
            length_and_type & 0xFF != DATA
            or data[position + 4] != frames.FLAG_END_STREAM
            or read_u32(data, position + 5) != stream_id
            or body_end > size
            or length >> 16
            or length > limits.frame_bytes_max
            or self.windows.received_bytes + length > limits.connection_window_bytes
        ):
            return False
        block = data[start:end]
        headers = self._cache.exact.get(block) or self._cache.find_similar(block)
        if headers is None:
            return False
        self._last_stream_id = stream_id
        if headers.content_length is not None:
            self._open_stream(stream_id, 0, headers)
            return True
        self._next_frame_start = body_end
        self.windows.received_bytes += length
        if self.windows.received_bytes >= self.windows.connection_window_step:
            self.windows.return_connection_window()
        self._streams[stream_id] = Stream(_HALF_CLOSED_REMOTE, window, None)
        self._handler.on_request(stream_id, headers, data[body_start:body_end])
        return True

    def _take_block(self, stream_id: int, ended: int, block: bytes) -> None:
        """Handle a complete header block.

        The block is decoded even for a refused stream, to keep the HPACK table in sync with the peer's.
        """
        if stream_id <= self._last_stream_id or not stream_id & 1:
            self._take_trailers(stream_id, ended, self._cache.decoder.decode(block))
            return
        if stream_id - self._last_stream_id > 2:
            self.sender.history.skip(range(self._last_stream_id + 1, stream_id))
        self._last_stream_id = stream_id
        headers = self._cache.exact.get(block) or self._cache.find_similar(block)
        if headers is None:
            headers = self._decode_request(stream_id, block)
            if headers is None:
                return
        self._open_stream(stream_id, ended, headers)

    def _open_stream(self, stream_id: int, ended: int, headers: RequestHeaders) -> None:
        content_bytes = headers.content_length
        if len(self._streams) >= self._streams_max:
            self._refuse(stream_id)
        elif ended and content_bytes:
            self._fail_stream(stream_id, ErrorCode.PROTOCOL_ERROR)
        else:
            state = _HALF_CLOSED_REMOTE if ended else _OPEN
            window = self.sender.peer_window_initial
            self._streams[stream_id] = Stream(state, window, content_bytes)
            self._handler.on_headers(stream_id, headers, bool(ended))

    def _decode_request(self, stream_id: int, block: bytes) -> RequestHeaders | None:
        """Decode a block that is not in the cache. Reset the stream and return None if it is malformed."""
        fields = self._cache.decoder.decode(block)
        if fields is None:
            self._refuse_large_headers(stream_id)
            return None
        try:
            headers = build_request(fields)
        except StreamFault as fault:
            self._fail_stream(stream_id, fault.code)
            return None
        self._cache.add(block, fields, headers)
        return headers

    def _take_trailers(self, stream_id: int, ended: int, fields: list[Field] | None) -> None:
        """Handle HEADERS for a stream id that was used or skipped before: trailers, or an error."""
        if not stream_id & 1 or self.sender.history.was_skipped(stream_id):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"stream {stream_id} cannot be opened")
        stream = self._streams.get(stream_id)
        if not self._accepts(HEADERS, stream_id, stream):
            return
        assert stream is not None, stream_id
        if fields is None:
            self._refuse_large_headers(stream_id)
            return
        try:
            trailers = build_trailers(fields)
        except StreamFault as fault:
            self._fail_stream(stream_id, fault.code)
            return
        if not ended:
            self._fail_stream(stream_id, ErrorCode.PROTOCOL_ERROR)
        elif stream.content_bytes_left is None or self._count_content(stream_id, stream, 0, 1):
            stream.state = _HALF_CLOSED_REMOTE
            self._handler.on_trailers(stream_id, trailers)

    def _refuse_large_headers(self, stream_id: int) -> None:
        """Reset a stream whose header list is too large. Decoding it took as long as many other frames."""
        self._count_waste(self._limits.wasted_frames_max)
        self._fail_stream(stream_id, ErrorCode.ENHANCE_YOUR_CALM)

    def _refuse(self, stream_id: int) -> None:
        """Refuse a new stream. The peer may retry the request elsewhere (section 8.7)."""
        if self.is_draining:
            # No RST_STREAM is needed: the peer has received our GOAWAY.
            self.sender.history.add(stream_id, StreamState.RESET_BY_US)
            self._count_waste()
        else:
            self.has_refused_streams = True
            self._fail_stream(stream_id, ErrorCode.REFUSED_STREAM)

    # Handlers for the remaining frame types.

    def _on_priority(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Validate a PRIORITY frame, but ignore its content, as RFC 9113 recommends."""
        if stream_id == 0:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        self._count_waste()
        if end - start != 5:
            if stream_id not in self._streams:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY has an invalid size")
            self._fail_stream(stream_id, ErrorCode.FRAME_SIZE_ERROR)

    def _on_rst_stream(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Handle RST_STREAM (section 6.4)."""
        if end - start != 4:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM has an invalid size")
        stream = self._streams.get(stream_id)
        if stream is None:
            self._accepts(RST_STREAM, stream_id, None)
            return
        if stream.is_reset_wasteful():
            self._count_waste()
        self.sender.drop_stream(stream_id, StreamState.RESET_BY_PEER, int.from_bytes(data[start:end], "big"))

    def _on_settings(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Handle SETTINGS and its acknowledgement (section 6.5)."""
        if stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if flags & frames.FLAG_ACK:
            if start != end:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS acknowledgement with a payload")
            if not self._are_settings_acknowledged:
                self._are_settings_acknowledged = True
                self._cache.decoder.settings_acknowledged()
            else:
                self._count_waste()
            return
        if (end - start) % 6:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS has an invalid size")
        self._count_waste(1 + (end - start + len(self._streams)) // _SETTINGS_COST_STEP)
        self.sender.apply_settings(data[start:end])

    def _on_push_promise(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> NoReturn:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "clients cannot push")

    def _on_ping(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Handle PING (section 6.7). A PING is acknowledged even if it comes too early."""
        if stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if end - start != 8:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "PING has an invalid size")
        payload = data[start:end]
        if flags & frames.FLAG_ACK:
            if payload == _SHUTDOWN_PING and self._shutdown_deadline != inf:
                self._start_draining()
            elif payload != _KEEPALIVE_PING:
                self._count_waste()
            return
        self.sender.acknowledge_ping(payload)
        has_sent, self.sender.has_sent_since_ping = self.sender.has_sent_since_ping, False
        self._pings.count(self.received_at, has_sent=has_sent, has_streams=bool(self._streams))
        if not has_sent:
            self._count_waste()
            if self._pings.is_violated:
                # PINGs that waited during a pause of the server seem too frequent. So do not close yet: the
                # next `receive_data` does that, unless the caller first excuses a pause.
                self.stop_parsing()

    def _on_goaway(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Validate a GOAWAY (section 6.8). It has no effect, because a server never opens streams."""
        if stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
        if end - start < 8:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY has an invalid size")
        self._count_waste()

    def _on_window_update(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Handle WINDOW_UPDATE by enlarging a send window (section 6.9)."""
        if end - start != 4:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE has an invalid size")
        increment = int.from_bytes(data[start:end], "big") & WINDOW_MAX
        if stream_id == 0:
            self.sender.send_window += increment
            self.sender.granted_bytes += increment
            if not increment:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
            if self.sender.send_window > WINDOW_MAX:
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "the connection's window overflows")
            return
        stream = self._streams.get(stream_id)
        if stream is None:
            self._accepts(WINDOW_UPDATE, stream_id, None)
            return
        stream.send_window += increment
        if not increment:
            self._fail_stream(stream_id, ErrorCode.PROTOCOL_ERROR)
        elif stream.send_window > WINDOW_MAX:
            self._fail_stream(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
        elif stream.queued_bytes:
            self.sender.mark_ready(stream_id, stream)

    def _on_unknown(self, flags: int, stream_id: int, data: bytes, start: int, end: int) -> None:
        """Ignore a frame of unknown type (section 4.1), but count it as wasted."""
        self._count_waste()
