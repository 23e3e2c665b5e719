"""Size limits and timeouts of the HTTP/1.1 server.

An idle connection has no timeout, because closing it races with the next request of a connection pool. Nor
has an unread response. Such connections are closed only when connections or memory run short.
"""

from dataclasses import dataclass
from typing import Final

BODY_STEP_BYTES: Final = 16 * 1024


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Limits of one server, with defaults that suit a public port.

    The size of a body is limited by the handler that reads it (`Body.read`).
    """

    head_bytes_max: int = 64 * 1024
    """Maximum size of the request line and headers (status 431 if exceeded). Auth tokens take a few KiB."""
    head_seconds: float = 60.0
    """Timeout from a request's first byte to the end of its headers. Prevents slowloris attacks."""
    body_seconds: float = 60.0
    """Timeout for receiving the next `BODY_STEP_BYTES` of a body. Does not apply to streamed bodies."""
    parsed_bytes: int = 16 * 1024
    """Maximum number of bytes parsed in one step.

    The parsed requests are served, one per event loop iteration, before more is parsed. A flood of pipelined
    requests therefore cannot starve other connections.
    """
    buffered_bytes: int = 64 * 1024
    """Reading from the socket pauses when this many bytes are waiting for the parser or the handler."""
    discarded_bytes_max: int = 256 * 1024
    """Maximum unread request bytes to discard after responding. Beyond this, the connection is closed."""
    unsent_bytes_max: int = 256 * 1024 * 1024
    """Limit on total unsent bytes. Above it, stalled connections are closed, largest buffer first."""
    closing_seconds: float = 2.0
    """After the last response, wait this long before resetting the connection if the client is still sending.
    An earlier reset could discard the response before the client has read it."""
    connections_max: int | None = None
    """Maximum number of connections, or None if the caller enforces a limit.

    At the limit, a new connection evicts the one that has been silent the longest.
    """
