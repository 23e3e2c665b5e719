"""Inbound flow control of the HTTP/2 engine (RFC 9113 section 6.9): how much the peer may send."""

from typing import TYPE_CHECKING

from etcdpy.net.http2 import frames
from etcdpy.net.http2.errors import ConnectionFault, ErrorCode
from etcdpy.net.http2.stream_states import StreamState

if TYPE_CHECKING:
    from etcdpy.net.http2.limits import Limits
    from etcdpy.net.http2.sender import Sender, Stream


class ReceiveWindows:
    """Sends WINDOW_UPDATE to replenish the receive windows of the connection and of unpaused streams."""

    def __init__(self, limits: Limits, sender: Sender) -> None:
        self._sender = sender
        self._connection_window = limits.connection_window_bytes
        self.received_bytes = 0
        """DATA bytes received since the last connection-level WINDOW_UPDATE."""
        self.connection_window_step = limits.connection_window_bytes // 4
        self.first_window = min(limits.first_window_bytes, limits.stream_window_bytes)
        """The initial receive window of each stream."""
        self.stream_window_step = max(1, self.first_window // 4)
        # Always allow the default window size, which the peer may use until it acknowledges our SETTINGS.
        self.stream_window = max(limits.stream_window_bytes, frames.WINDOW_DEFAULT)

    def pause_reading(self, stream_id: int) -> None:
        """Stop sending WINDOW_UPDATE for a stream. The peer can then send at most one more window of data."""
        stream = self._sender.streams.get(stream_id)
        if stream is not None:
            stream.is_paused = True

    def resume_reading(self, stream_id: int) -> None:
        """Resume sending WINDOW_UPDATE for a stream after `pause_reading`."""
        stream = self._sender.streams.get(stream_id)
        if stream is not None and stream.is_paused:
            stream.is_paused = False
            if stream.received_bytes >= self.stream_window_step and stream.state == StreamState.OPEN:
                self.return_stream_window(stream_id, stream)

    def expect(self, stream_id: int, size: int) -> None:
        """Enlarge a stream's receive window so that the peer can send `size` more bytes without waiting."""
        stream = self._sender.streams.get(stream_id)
        if stream is not None and stream.state == StreamState.OPEN and stream.received_bytes + size > 0:
            self._sender.write_control(frames.encode_window_update(stream_id, stream.received_bytes + size))
            stream.received_bytes = -size

    def set_first_window(self, size: int) -> None:
        """Change the initial receive window of all streams, including open ones (section 6.9.2)."""
        self.first_window = size
        self.stream_window_step = max(1, size // 4)
        self._sender.write_control(frames.encode_settings({frames.SETTING_INITIAL_WINDOW_SIZE: size}))
        for stream_id, stream in self._sender.streams.items():
            if not stream.is_paused and stream.state == StreamState.OPEN and stream.received_bytes > 0:
                self.return_stream_window(stream_id, stream)  # received data may already fill the new window

    def return_connection_window(self) -> None:
        if self.received_bytes > self._connection_window:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "more DATA than the connection's window")
        self._sender.write_control(frames.encode_window_update(0, self.received_bytes))
        self.received_bytes = 0

    def return_stream_window(self, stream_id: int, stream: Stream) -> None:
        self._sender.write_control(frames.encode_window_update(stream_id, stream.received_bytes))
        stream.received_bytes = 0
