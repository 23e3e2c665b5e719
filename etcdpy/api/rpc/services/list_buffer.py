"""Holds a list that is too large to send in one piece, so that it need not be read a second time."""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.parts import total_size

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.backpressure import Backpressure

# A cancelled list is freed in one step, which must stay short on a machine with any amount of memory.
BUFFERED_BYTES_MAX: Final = 256 << 20
# One step sends a chunk, and the gateway also converts it to JSON.
CHUNK_BYTES: Final = 1 << 18
CHUNK_KEYS_MAX: Final = 1024


class ListBuffer:
    """The key-values of one response, encoded by `kv_fields`, from their read until they are sent.

    They count against the member's memory, but not against the backlog of their connection, whose other reads
    would otherwise wait for the whole list.

    Args:
        fields: the first key-values. Later ones are joined into chunks at once, because freeing a million
            objects would block the event loop.
        size: their size in bytes.
    """

    def __init__(self, shared: Backpressure, fields: list[bytes], size: int) -> None:
        self._shared = shared
        self._fields = fields
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._reserve(size)

    def has_capacity(self, size: int) -> bool:
        """Return whether the member's memory budget allows `size` more bytes of this list."""
        shared = self._shared
        return shared.memory.used + size < min(shared.short_bytes // 2, BUFFERED_BYTES_MAX)

    def add(self, fields: list[bytes]) -> None:
        """Move further key-values from `fields` into the buffer."""
        self._reserve(total_size(fields))
        while fields:
            self._chunks.append(_take_chunk(fields))

    def take(self) -> bytes:
        """Remove and return the next chunk of whole key-values. The buffer must not be empty."""
        chunk = _take_chunk(self._fields) if self._fields else self._chunks.popleft()
        self._reserve(-len(chunk))
        return chunk

    def close(self) -> None:
        """Release the memory of the remaining key-values. The buffer must not be used afterwards."""
        self._reserve(-self._size)
        self._shared.wake()

    def _reserve(self, size: int) -> None:
        self._size += size
        self._shared.memory.used += size


def _take_chunk(fields: list[bytes]) -> bytes:
    """Remove the first pairs of parts, and return them joined. A pair has one or more whole key-values."""
    end = 0
    size = 0
    while end < min(len(fields), 2 * CHUNK_KEYS_MAX) and size < CHUNK_BYTES:
        size += len(fields[end + 1])
        end += 2
        if not fields[end - 2]:  # this pair has all keys of a step of `RangeReader.read_fields`
            break
    chunk = b"".join(fields[:end])
    del fields[:end]
    return chunk
