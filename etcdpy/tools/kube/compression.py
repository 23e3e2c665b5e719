"""Expands the frames in which Kubernetes 1.38 and later can store a value.

A frame has the magic, a byte for the algorithm, a little-endian CRC32C of all other bytes, and the body.
The body is either the value itself, or its length as a varint and a raw DEFLATE stream.
"""

import zlib
from typing import Final

import google_crc32c

from etcdpy.proto.wire.protobuf import decode_varint
from etcdpy.tools.kube.documents import Malformed

FRAME_MAGIC: Final = b"\0k8s"
# The API server neither compresses nor expands a larger value. DEFLATE can expand data a thousandfold.
EXPANDED_BYTES_MAX: Final = 1472 * 1024
_STORED: Final = 0
_DEFLATE: Final = 1
_CHECKSUM_START: Final = 5
_BODY_START: Final = 9
_DAMAGED: Final = "its compressed value is damaged"


def expand(value: bytes) -> bytes:
    """Return the content of a frame, and any other value unchanged. Raises Malformed."""
    if not value.startswith(FRAME_MAGIC):
        return value
    head = value[:_CHECKSUM_START]
    body = value[_BODY_START:]
    if value[_CHECKSUM_START:_BODY_START] != google_crc32c.value(head + body).to_bytes(4, "little"):
        raise Malformed(_DAMAGED)
    algorithm = head[-1]
    if algorithm not in (_STORED, _DEFLATE):
        raise Malformed(f"its value is compressed with the unknown algorithm {algorithm}")
    return body if algorithm == _STORED else _inflate(body)


def _inflate(body: bytes) -> bytes:
    inflater = zlib.decompressobj(-zlib.MAX_WBITS)
    try:
        size, start = decode_varint(body, 0)
        if size > EXPANDED_BYTES_MAX:
            raise Malformed(
                f"its value would expand beyond Kubernetes' limit of {EXPANDED_BYTES_MAX:,} bytes"
            )
        content = inflater.decompress(body[start:], size + 1)
    except ValueError, IndexError, zlib.error:
        raise Malformed(_DAMAGED) from None
    if len(content) != size or not inflater.eof or inflater.unused_data:
        raise Malformed(_DAMAGED)
    return content
