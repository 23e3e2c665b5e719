"""HTTP/2 error codes and exceptions (RFC 9113 sections 5.4 and 7).

A `StreamFault` ends one stream with RST_STREAM, and a `ConnectionFault` ends the connection with GOAWAY. Both
are caused by the peer; our own bugs fail assertions instead. Neither exception escapes from the engine:
`receive_data` turns them into frames and callbacks.
"""

from enum import IntEnum


class ErrorCode(IntEnum):
    """Error codes of RST_STREAM and GOAWAY (RFC 9113 section 7)."""

    NO_ERROR = 0x0
    PROTOCOL_ERROR = 0x1
    INTERNAL_ERROR = 0x2
    FLOW_CONTROL_ERROR = 0x3
    SETTINGS_TIMEOUT = 0x4
    STREAM_CLOSED = 0x5
    FRAME_SIZE_ERROR = 0x6
    REFUSED_STREAM = 0x7
    CANCEL = 0x8
    COMPRESSION_ERROR = 0x9
    CONNECT_ERROR = 0xA
    ENHANCE_YOUR_CALM = 0xB
    INADEQUATE_SECURITY = 0xC
    HTTP_1_1_REQUIRED = 0xD


class Http2Fault(Exception):
    """Base class of HTTP/2 protocol errors. `reason` is sent as the debug data of GOAWAY."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(code, reason)
        self.code = code
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.code.name}: {self.reason}"


class ConnectionFault(Http2Fault):
    """An error that ends the connection (section 5.4.1)."""


class StreamFault(Http2Fault):
    """An error that ends one stream (section 5.4.2)."""
