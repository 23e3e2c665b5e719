"""The HTTP/2 engine's limits, which bound the resources that an untrusted peer can consume.

Every limit has a test that attacks it. Rate limits are token buckets (`TokenBucket`), with a burst large
enough for legitimate clients and a refill rate too slow for an attack.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one connection. The defaults suit a gRPC server on an untrusted network."""

    # Requests.
    streams_max: int = 10_000
    """Maximum open streams (SETTINGS_MAX_CONCURRENT_STREAMS). Each takes about 1 KiB of memory."""
    header_list_bytes_max: int = 64 * 1024
    """Maximum decoded size of a header list (SETTINGS_MAX_HEADER_LIST_SIZE). Tokens take a few KiB."""
    header_fields_max: int = 256
    """Maximum fields per header list. One byte can encode a field, so a byte limit alone is not enough."""
    header_block_bytes_max: int = 64 * 1024
    """Maximum compressed size of a header block, which is buffered until END_HEADERS arrives."""
    continuation_frames_max: int = 16
    """Maximum CONTINUATION frames per header block, to stop floods. Five full frames hold 64 KiB."""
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

    Above this limit the connection is closed, because the peer keeps triggering replies that it never reads.
    """
    stall_bytes_min: int = 1024 * 1024
    """Stall detection starts at this many queued bytes. An idle watcher may keep its window shut for days."""
    stall_seconds: float = 60.0
    """Stall timeout: how long a peer with a backlog may take to read `stall_progress_bytes`."""
    stall_progress_bytes: int = 64 * 1024
    """Minimum bytes read that count as progress, so that a trickle cannot keep a stalled connection open."""

    # Timeouts.
    preface_seconds: float = 10.0
    """Timeout for receiving the client's connection preface, including its SETTINGS."""
    header_block_seconds: float = 10.0
    """Timeout from HEADERS to END_HEADERS. An unfinished header block stalls the whole connection."""
    settings_ack_seconds: float = 60.0
    """Timeout for the peer to acknowledge our SETTINGS (RFC 9113 section 6.5.3)."""
    shutdown_seconds: float = 5.0
    """Maximum wait for the PING acknowledgement between the two GOAWAY frames of a graceful shutdown."""

    # Flood protection: each token bucket has a burst size and a refill rate per second.
    peer_resets_burst: int = 1000
    peer_resets_per_second: float = 100.0
    """Rate limit on streams that the peer resets right after opening them (rapid reset, CVE-2023-44487).

    The burst is large because a thousand callers may legitimately cancel at the same moment.
    """
    our_resets_burst: int = 200
    our_resets_per_second: float = 20.0
    """Rate limit on stream errors caused by the peer, such as exceeding `streams_max`.

    This defends against MadeYouReset (CVE-2025-8671). Legitimate clients cause no stream errors.
    """
    settings_burst: int = 50
    settings_per_second: float = 1.0
    """Rate limit on SETTINGS frames. Each costs an acknowledgement and a loop over all streams."""
    ping_burst: int = 100
    ping_per_second: float = 1.0
    """Rate limit on PINGs while we send no responses. It applies even if `ping_interval_seconds` is 0."""
    empty_frames_burst: int = 500
    empty_frames_per_second: float = 50.0
    """Rate limit on no-op frames, such as PRIORITY, unknown types and empty DATA without END_STREAM."""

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


class TokenBucket:
    """A rate limit that allows bursts."""

    __slots__ = ("_burst", "_filled_at", "_per_second", "_tokens")

    def __init__(self, burst: int, per_second: float, now: float) -> None:
        self._burst = float(burst)
        self._per_second = per_second
        self._tokens = float(burst)
        self._filled_at = now

    def take(self, now: float) -> bool:
        """Count one event at `now`; return False if it exceeds the limit."""
        tokens = min(self._burst, self._tokens + (now - self._filled_at) * self._per_second)
        self._filled_at = now
        if tokens < 1.0:
            self._tokens = tokens
            return False
        self._tokens = tokens - 1.0
        return True
