"""Ends a response whose length has been sent, so that the client receives the status.

Clients differ in what they report for an error status in the middle of a message. gRPC's C core and Java
report the status. Go reports "unexpected EOF" instead, so its message is first filled up with an unknown
field. Go's unary calls discard a message that an error follows. Other clients must not get the filler: Java's
asynchronous stubs pass on a complete message before they see the status. In case a relay passes
it on, each shortened list says that there are `more` keys.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES, Call
lazy from etcdpy.api.rpc.grpc.errors import RpcError

_MORE: Final = b"\x18\x01"  # RangeResponse.more = 3, true
# Field 15, of variable length, which RangeResponse does not have.
_FILLER_TAG: Final = 15 << 3 | 2
# `_MORE`, the tag, and a length that is padded to five bytes. Every key-value is longer.
_FILLER_HEAD_BYTES: Final = 8
_ZEROS_BYTES: Final = 128 * 1024


def fail_long_reply(call: Call, rest: Sequence[bytes | int], error: RpcError) -> None:
    """Fail a call after `start_long_reply`.

    Args:
        rest: the unsent parts of the message. A number is the size in bytes of unsent key-values.
    """
    if call.speaks_grpc and "grpc-go/" in call.metadata.get("user-agent", ""):
        _Filler(call, rest, error).send()
    else:
        call.fail(error)


class _Filler:
    """Sends the rest of a message without its key-values, at the client's speed, and then the error."""

    def __init__(self, call: Call, rest: Sequence[bytes | int], error: RpcError) -> None:
        self._call = call
        self._error = error
        self._parts: deque[bytes | int] = deque()
        for part in rest:
            if isinstance(part, bytes):
                self._parts.append(part)
            elif part:
                self._parts += (_filler_head(part - _FILLER_HEAD_BYTES), part - _FILLER_HEAD_BYTES)
        call.on_writable = self.send

    def send(self) -> None:
        call = self._call
        parts = self._parts
        while parts and not call.closed:
            if call.pending_bytes > WRITABLE_BYTES:
                return
            part = parts.popleft()
            if isinstance(part, int):
                if part > _ZEROS_BYTES:
                    parts.appendleft(part - _ZEROS_BYTES)
                part = bytes(min(part, _ZEROS_BYTES))
            call.continue_long_reply([part])
        call.fail(self._error)


def _filler_head(length: int) -> bytes:
    groups = [length >> shift & 0x7F | 0x80 for shift in (0, 7, 14, 21)]
    return _MORE + bytes([_FILLER_TAG, *groups, length >> 28])
