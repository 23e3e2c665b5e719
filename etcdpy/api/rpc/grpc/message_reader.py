"""Splits a gRPC request body into messages, and decompresses them.

This is only needed for messages that are compressed, span several frames or share a frame. Most messages
arrive alone in one DATA frame, and `http2_calls` delivers them directly.
"""

import zlib
from typing import Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError, message_too_large

PREFIX_BYTES: Final = 5
# Input and output limits of one decompression step. They keep a step to about a millisecond for any data.
STEP_INPUT_BYTES: Final = 16 * 1024
STEP_OUTPUT_BYTES: Final = 256 * 1024
_GZIP_WINDOW_BITS: Final = 31
# The state and the window of a decompressor.
_ZLIB_BYTES: Final = 40 * 1024
# Before buffering a message larger than this, we check with a trial allocation that it fits in memory.
LONG_MESSAGE_BYTES: Final = 1024 * 1024


class MessageReader:
    """Splits the body of one request into messages.

    Args:
        size_max: maximum length of a message, before and after decompression.
        encoding: the request's `grpc-encoding`.
    """

    __slots__ = ("_buffer", "_encoding", "_has_tested_memory", "_inflater", "_size_max")

    def __init__(self, size_max: int, encoding: str) -> None:
        self._size_max = size_max
        self._encoding = encoding
        self._buffer = bytearray()
        self._inflater: Inflater | None = None
        self._has_tested_memory = False

    def feed(self, data: bytes) -> None:
        self._buffer += data

    @property
    def size(self) -> int:
        """The number of bytes that this reader holds in memory."""
        inflater = self._inflater
        return len(self._buffer) + (0 if inflater is None else inflater.size + _ZLIB_BYTES)

    @property
    def has_message(self) -> bool:
        """Whether the next message has arrived completely.

        Raises:
            RpcError: it is too large.
            MemoryError: the process cannot allocate enough memory for it.
        """
        if self._inflater is not None:
            return True
        buffer = self._buffer
        if len(buffer) < PREFIX_BYTES:
            return False
        size = int.from_bytes(buffer[1:PREFIX_BYTES], "big")
        if size > self._size_max:
            raise message_too_large(size, self._size_max)
        if size > LONG_MESSAGE_BYTES and not self._has_tested_memory:
            # Fail early with a trial allocation, instead of using up memory that others need and failing
            # later. `take` needs two copies of the message.
            bytes(2 * size)
            self._has_tested_memory = True
        return len(buffer) >= PREFIX_BYTES + size

    @property
    def missing_bytes(self) -> int:
        """Bytes still missing from the next message; 0 if it is complete or its length is unknown."""
        buffer = self._buffer
        if len(buffer) < PREFIX_BYTES or self._inflater is not None:
            return 0
        return max(0, PREFIX_BYTES + int.from_bytes(buffer[1:PREFIX_BYTES], "big") - len(buffer))

    @property
    def is_compressed(self) -> bool:
        """Whether the next message must be decompressed. Also true for unknown flags."""
        return self._inflater is not None or self._buffer[0] != 0

    def take(self) -> bytes | None:
        """Return the next message, or None if `take` must be called again to finish decompressing it.

        Raises:
            RpcError: the message is invalid or cannot be decompressed.
        """
        inflater = self._inflater
        if inflater is None:
            flag, message = self._take_frame()
            if not flag:
                return message
            if flag != 1:
                raise RpcError(Code.INTERNAL, f"grpc: received unexpected payload format {flag}")
            if self._encoding != "gzip":
                raise RpcError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
            inflater = Inflater(message, self._size_max)
            self._inflater = inflater
        if not inflater.run():
            return None
        self._inflater = None
        return inflater.message

    def _take_frame(self) -> tuple[int, bytes]:
        buffer = self._buffer
        flag = buffer[0]
        end = PREFIX_BYTES + int.from_bytes(buffer[1:PREFIX_BYTES], "big")
        message = bytes(memoryview(buffer)[PREFIX_BYTES:end])
        del buffer[:end]
        self._has_tested_memory = False
        return flag, message


class Inflater:
    """Decompresses one message in steps."""

    __slots__ = ("_data", "_decompressor", "_output", "_position", "_size_max", "size")

    def __init__(self, data: bytes, size_max: int) -> None:
        self._data = data
        self._position = 0
        self._size_max = size_max
        self._decompressor = zlib.decompressobj(wbits=_GZIP_WINDOW_BITS)
        self._output: list[bytes] = []
        self.size = len(data)
        """The compressed and decompressed bytes held in memory."""

    @property
    def message(self) -> bytes:
        """The decompressed data."""
        return self._output[0] if len(self._output) == 1 else b"".join(self._output)

    def run(self) -> bool:
        """Decompress some data; return whether the message is complete.

        Raises:
            RpcError: the data is not valid gzip, or the decompressed message is too large.
        """
        data = self._data
        decompressor = self._decompressor
        start = self._position
        piece = data[start : start + STEP_INPUT_BYTES]
        try:
            output = decompressor.decompress(piece, STEP_OUTPUT_BYTES)
        except zlib.error as error:
            raise _unreadable(str(error), is_first=not start) from None
        rest = decompressor.unused_data if decompressor.eof else decompressor.unconsumed_tail
        self._position = start + len(piece) - len(rest)
        self._output.append(output)
        self.size += len(output)
        if self.size - len(data) > self._size_max:
            text = f"grpc: received message after decompression larger than max {self._size_max}"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text)
        is_at_end = self._position == len(data)
        if decompressor.eof and not is_at_end:  # gzip allows several concatenated streams
            self._decompressor = zlib.decompressobj(wbits=_GZIP_WINDOW_BITS)
        elif is_at_end and not decompressor.eof and len(output) < STEP_OUTPUT_BYTES:
            raise _unreadable("unexpected EOF", is_first=False)
        return decompressor.eof and is_at_end


def _unreadable(reason: str, *, is_first: bool) -> RpcError:
    """Return etcd's error for invalid gzip data, with the text of Go's gzip package."""
    if "incorrect" in reason:
        reason = f"gzip: invalid {'header' if 'header' in reason else 'checksum'}"
        if is_first and reason.endswith("header"):
            return RpcError(Code.INTERNAL, f"grpc: failed to decompress the message: {reason}")
    return RpcError(Code.INTERNAL, f"grpc: failed to read decompressed data: {reason}")
