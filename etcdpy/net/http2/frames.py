"""HTTP/2 frame layout (RFC 9113 sections 4 and 6): constants, the frame header and control frame encoders.

`sender` encodes DATA and HEADERS inline to save a function call, because there can be 100,000 per second.
"""

from struct import Struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

DATA: Final = 0x0
HEADERS: Final = 0x1
PRIORITY: Final = 0x2
RST_STREAM: Final = 0x3
SETTINGS: Final = 0x4
PUSH_PROMISE: Final = 0x5
PING: Final = 0x6
GOAWAY: Final = 0x7
WINDOW_UPDATE: Final = 0x8
CONTINUATION: Final = 0x9
UNKNOWN: Final = 0xA
"""A placeholder for all frame types that RFC 9113 does not define."""

FLAG_END_STREAM: Final = 0x1
FLAG_ACK: Final = 0x1
FLAG_END_HEADERS: Final = 0x4
FLAG_PADDED: Final = 0x8
FLAG_PRIORITY: Final = 0x20

SETTING_HEADER_TABLE_SIZE: Final = 0x1
SETTING_ENABLE_PUSH: Final = 0x2
SETTING_MAX_CONCURRENT_STREAMS: Final = 0x3
SETTING_INITIAL_WINDOW_SIZE: Final = 0x4
SETTING_MAX_FRAME_SIZE: Final = 0x5
SETTING_MAX_HEADER_LIST_SIZE: Final = 0x6

HEADER_BYTES: Final = 9
STREAM_ID_MAX: Final = 0x7FFFFFFF
WINDOW_MAX: Final = 0x7FFFFFFF
WINDOW_DEFAULT: Final = 65_535
FRAME_BYTES_DEFAULT: Final = 16_384
FRAME_BYTES_LARGEST: Final = 0xFFFFFF

# Frame header: 24-bit length (split into 8 and 16 bits), type, flags, stream ID.
FRAME_HEADER: Final = Struct(">BHBBL")
SETTING: Final = Struct(">HL")
_HEADER_AND_WORD: Final = Struct(">BHBBLL")
_GOAWAY: Final = Struct(">BHBBLLL")


def encode_frame(frame_type: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    """Encode a frame of any type. Not for the fast path."""
    length = len(payload)
    assert length <= FRAME_BYTES_LARGEST, length
    return FRAME_HEADER.pack(length >> 16, length & 0xFFFF, frame_type, flags, stream_id) + payload


def encode_rst_stream(stream_id: int, code: int) -> bytes:
    return _HEADER_AND_WORD.pack(0, 4, RST_STREAM, 0, stream_id, code)


def encode_window_update(stream_id: int, increment: int) -> bytes:
    assert 1 <= increment <= WINDOW_MAX, increment
    return _HEADER_AND_WORD.pack(0, 4, WINDOW_UPDATE, 0, stream_id, increment)


def encode_settings(values: dict[int, int]) -> bytes:
    payload = b"".join(SETTING.pack(key, value) for key, value in values.items())
    return encode_frame(SETTINGS, 0, 0, payload)


SETTINGS_ACK: Final = encode_frame(SETTINGS, FLAG_ACK, 0, b"")


def encode_ping(payload: bytes, *, ack: bool) -> bytes:
    assert len(payload) == 8, payload
    return encode_frame(PING, FLAG_ACK if ack else 0, 0, payload)


def encode_goaway(last_stream_id: int, code: int, debug: bytes = b"") -> bytes:
    return _GOAWAY.pack(0, 8 + len(debug), GOAWAY, 0, 0, last_stream_id, code) + debug
