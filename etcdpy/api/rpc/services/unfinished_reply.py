"""Ends a response whose length has been sent, so that the client receives the status.

Clients differ in what they report for an error status in the middle of a message. gRPC's C core and Java
report the status. Go reports "unexpected EOF" instead, so its message is first filled up with an unknown
field. Go's unary calls discard a message that an error follows. Other clients must not get the filler: Java's
asynchronous stubs pass on a complete message before they see the status. In case a relay passes
it on, each shortened list says that there are `more` keys.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES, Call
lazy from etcdpy.api.rpc.grpc.errors import RpcError

_MORE: Final = b"\x18\x01"  # RangeResponse.more = 3, true
# Field 15, of variable length, which RangeResponse does not have.
_FILLER_TAG: Final = 15 << 3 | 2
# A filler starts with `_MORE`, the tag, and a length that is padded to five bytes. Every key-value is longer
# than this, so a filler always fits in its place.
_FILLER_HEAD_BYTES: Final = 8
_ZEROS_BYTES: Final = 128 * 1024


def fail_long_reply(call: Call, rest: Sequence[bytes | int], error: RpcError) -> None:
    """Fail a call after `start_long_reply`.

    Args:
        rest: the unsent parts of the message. A number is the size in bytes of unsent key-values.
    """
    if call.speaks_grpc and "grpc-go/" in call.metadata.get("user-agent", ""):
        call.on_writable = partial(_send, call, _without_key_values(rest), error)
        call.on_writable()
    else:
        call.fail(error)


def _send(call: Call, pieces: Iterator[bytes], error: RpcError) -> None:
    """Send the pieces at the client's speed, and then the error."""
    while not call.closed and call.pending_bytes <= WRITABLE_BYTES:
        piece = next(pieces, None)
        if piece is None:
            call.fail(error)
        else:
            call.continue_long_reply([piece])


def _without_key_values(rest: Sequence[bytes | int]) -> Iterator[bytes]:
    """Yield the rest of a message, with a filler of the same size in place of each run of key-values."""
    for part in rest:
        if isinstance(part, bytes):
            yield part
        elif part:
            length = part - _FILLER_HEAD_BYTES
            groups = [length >> shift & 0x7F | 0x80 for shift in (0, 7, 14, 21)]
            yield _MORE + bytes([_FILLER_TAG, *groups, length >> 28])
            for start in range(0, length, _ZEROS_BYTES):
                yield bytes(min(length - start, _ZEROS_BYTES))
