"""All limits of the engine, each with its reason. They bound what an untrusted peer can cost the server.

Every limit has a test that attacks it. Rates are token buckets (`TokenBucket`): a burst that honest clients
may need, and a refill per second that is too slow for an attack.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one connection. The defaults suit a gRPC server on an untrusted network."""

    # Requests.
    streams_max: int = 10_000
    """Requests open at once (SETTINGS_MAX_CONCURRENT_STREAMS); more are refused. An open stream costs about
    1 KiB."""
    header_list_bytes_max: int = 64 * 1024
    """Decoded size of one header list, counted as for SETTINGS_MAX_HEADER_LIST_SIZE. Tokens may have a few
    KiB."""
    header_fields_max: int = 256
    """Fields in one header list. One compressed byte can stand for a field, so bytes alone do not bound the
    work."""
    header_block_bytes_max: int = 64 * 1024
    """Compressed bytes of one header block in HEADERS and CONTINUATION, which are kept until END_HEADERS."""
    continuation_frames_max: int = 16
    """CONTINUATION frames of one block. Five full ones carry 64 KiB, so many small ones are a flood."""
    header_table_bytes: int = 4096
    """Size of the decoder's dynamic table (SETTINGS_HEADER_TABLE_SIZE); the default of RFC 7541."""
    encoder_table_bytes_max: int = 4096
    """Size of the encoder's dynamic table, even if the peer allows more."""

    # Receiving.
    frame_bytes_max: int = 16_384
    """Largest accepted frame (SETTINGS_MAX_FRAME_SIZE), and so the most that is kept of an unfinished one."""
    connection_window_bytes: int = 16 * 1024 * 1024
    """Receive window of the connection. It allows 1.3 Gbit/s at a round trip of 100 ms."""
    stream_window_bytes: int = 4 * 1024 * 1024
    """The most that can still arrive on a stream after `Engine.pause_reading`; more is a stream error."""
    first_window_bytes: int = 4 * 1024 * 1024
    """Receive window that streams begin with (SETTINGS_INITIAL_WINDOW_SIZE), if it is lower. `Engine.expect`
    enlarges it for one message."""

    # Sending.
    write_bytes: int = 256 * 1024
    """Most queued DATA in one `data_to_send`: large enough for few writes, small enough for fairness."""
    writable_bytes: int = 64 * 1024
    """A stream with more queued is choked; `on_writable` is called when its queue has shrunk to this size."""
    control_bytes_max: int = 1024 * 1024
    """Acknowledgements and resets that may wait while the transport is paused. Above it the connection is
    closed: the peer causes responses but does not read."""
    stall_bytes_min: int = 1024 * 1024
    """With less queued a peer may stop reading: an idle watcher may keep its window closed for days."""
    stall_seconds: float = 60.0
    """How long a peer may have `stall_bytes_min` queued and read less than `stall_progress_bytes`."""
    stall_progress_bytes: int = 64 * 1024
    """The least that counts as reading, so that one byte a minute does not."""

    # Timeouts.
    preface_seconds: float = 10.0
    """From the start of the connection to the complete preface with its SETTINGS."""
    header_block_seconds: float = 10.0
    """From HEADERS to END_HEADERS. An unfinished block stops all other streams of the connection."""
    settings_ack_seconds: float = 60.0
    """Until the acknowledgement of our SETTINGS (section 6.5.3)."""
    shutdown_seconds: float = 5.0
    """Between the two GOAWAY of a graceful shutdown, if the PING between them is not answered."""

    # Floods: burst and refill per second.
    peer_resets_burst: int = 1000
    peer_resets_per_second: float = 100.0
    """RST_STREAM soon after the request, before the response has started (rapid reset, CVE-2023-44487). A
    thousand callers may cancel at the same moment."""
    our_resets_burst: int = 200
    our_resets_per_second: float = 20.0
    """Stream errors caused by the peer, such as a stream beyond `streams_max` (MadeYouReset, CVE-2025-8671).
    Honest clients cause none."""
    settings_burst: int = 50
    settings_per_second: float = 1.0
    """SETTINGS frames. Each costs an acknowledgement and a loop over all streams."""
    ping_burst: int = 100
    ping_per_second: float = 1.0
    """PING frames without a response of ours in between. Applies even if `ping_interval_seconds` is 0."""
    empty_frames_burst: int = 500
    empty_frames_per_second: float = 50.0
    """Frames without effect: empty DATA without END_STREAM, PRIORITY, unknown types, frames for closed
    streams."""

    # gRPC keepalive. Zero disables a rule.
    ping_interval_seconds: float = 5.0
    """Shortest time between two PINGs of a client with running requests (`--grpc-keepalive-min-time`)."""
    ping_interval_idle_seconds: float = 7200.0
    """The same without running requests."""
    ping_strikes_max: int = 2
    """PINGs that may come too early before GOAWAY with "too_many_pings"."""
    keepalive_seconds: float = 7200.0
    """Time without received data after which the client is pinged (`--grpc-keepalive-interval`)."""
    keepalive_timeout_seconds: float = 20.0
    """Time without received data after that PING (`--grpc-keepalive-timeout`)."""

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
