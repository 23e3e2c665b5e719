"""The HTTP/2 engine's limits, which bound the resources that an untrusted peer can consume.

Every limit has a test that attacks it. A limit closes the connection only for what no correct client does.
A flood of valid frames is read more slowly instead.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one connection. The defaults suit a gRPC server on an untrusted network."""

    # Requests.
    streams_max: int = 0x7FFFFFFF
    """Maximum open streams (SETTINGS_MAX_CONCURRENT_STREAMS). The application must limit their memory.

    The default exceeds the number of stream ids, and is still positive for a client that reads it as signed.
    """
    header_list_bytes_max: int = 64 * 1024
    """Maximum decoded size of a header list (SETTINGS_MAX_HEADER_LIST_SIZE). Tokens take a few KiB."""
    header_fields_max: int = 256
    """Maximum fields per header list. One byte can encode a field, so a byte limit alone is not enough."""
    header_block_bytes_max: int = 128 * 1024
    """Maximum compressed size of a header block, which is buffered until END_HEADERS arrives.

    A block that is not decoded leaves the HPACK table out of sync, so a larger one closes the connection.
    This is twice the limit of the list, so that a request that merely exceeds that limit fails alone.
    """
    continuation_frames_max: int = 16
    """Maximum CONTINUATION frames per header block, to stop floods. Eight full frames hold 128 KiB."""
    header_table_bytes: int = 4096
    """Size of the decoder's dynamic table (SETTINGS_HEADER_TABLE_SIZE). This is RFC 7541's default."""
    encoder_table_bytes_max: int = 4096
    """Maximum size of the encoder's dynamic table, even if the peer allows more."""

    # Receiving.
    frame_bytes_max: int = 16_384
    """Largest accepted frame (SETTINGS_MAX_FRAME_SIZE). This also bounds the buffer for a partial frame."""
    connection_window_bytes: int = 16 * 1024 * 1024
    """The connection's receive window. It allows 1.3 Gbit/s with a round-trip time of 100 ms."""
    stream_window_bytes: int = 4 * 1024 * 1024
    """Maximum bytes that may arrive on a stream after `pause_reading`. Exceeding it is a stream error."""
    first_window_bytes: int = 4 * 1024 * 1024
    """Initial receive window of a stream (SETTINGS_INITIAL_WINDOW_SIZE), capped at `stream_window_bytes`.

    `ReceiveWindows.expect` enlarges the window for one message.
    """

    # Sending.
    write_bytes: int = 256 * 1024
    """Maximum queued DATA bytes per `data_to_send`. A larger value means fewer writes but less fairness."""
    writable_bytes: int = 64 * 1024
    """`on_writable` is called when a stream's send queue drains back down to this size."""
    control_bytes_max: int = 1024 * 1024
    """Maximum bytes of control frames, such as acknowledgements, buffered while the transport is paused.

    Above this limit parsing stops, because further frames would trigger further replies.
    """
    control_seconds: float = 60.0
    """How long the peer may leave more than `control_bytes_max` unread before the connection is closed."""
    stall_progress_bytes: int = 64 * 1024
    """Minimum bytes read that count as progress, so that a trickle cannot keep a stalled connection open."""

    # Timeouts.
    preface_seconds: float = 10.0
    """Timeout for receiving the client's connection preface, including its SETTINGS."""
    header_block_seconds: float = 10.0
    """Timeout from HEADERS to END_HEADERS. An unfinished header block stalls the whole connection."""
    shutdown_seconds: float = 5.0
    """Maximum wait for the PING acknowledgement between the two GOAWAY frames of a graceful shutdown."""

    # Floods.
    wasted_frames_max: int = 32
    """Parsing stops after this many frames that cost work but serve no request, see `Engine.is_flooded`.

    These are early resets (CVE-2023-44487), stream errors (CVE-2025-8671), SETTINGS, PINGs while we send
    nothing, and frames without effect. An expensive frame counts as several.
    """

    # gRPC keepalive. Zero disables a rule.
    ping_interval_seconds: float = 5.0
    """Minimum interval between client PINGs while requests are running (`--grpc-keepalive-min-time`)."""
    ping_interval_idle_seconds: float = 7200.0
    """Minimum interval between client PINGs while no request is running."""
    ping_strikes_max: int = 2
    """Number of too-early PINGs tolerated before we send GOAWAY with "too_many_pings"."""
    keepalive_seconds: float = 7200.0
    """Idle time after which we send a keepalive PING to the client (`--grpc-keepalive-interval`)."""
    keepalive_timeout_seconds: float = 20.0
    """How long to wait for any data after a keepalive PING before closing (`--grpc-keepalive-timeout`)."""

    def __post_init__(self) -> None:
        assert 16_384 <= self.frame_bytes_max <= 0xFFFFFF, self.frame_bytes_max
        assert 1 <= self.stream_window_bytes <= 0x7FFFFFFF, self.stream_window_bytes
        assert 65_535 <= self.connection_window_bytes <= 0x7FFFFFFF, self.connection_window_bytes
        assert 0 <= self.streams_max <= 0xFFFFFFFF, self.streams_max
