"""Stream states (RFC 9113 section 5.1) as a table: which frame may arrive in which state.

The engine keeps a `Stream` only while a stream is OPEN or HALF_CLOSED_REMOTE, and checks these two states
itself on the fast path. All other cases are looked up here. Half-closed (local) does not occur: if a response
ends before its request, we reset the stream with NO_ERROR (section 8.1), as gRPC servers do. The reserved
states do not occur either, because the engine never pushes and clients are not allowed to.
"""

from enum import IntEnum
from typing import Final

from etcdpy.net.http2.frames import DATA, HEADERS, RST_STREAM, WINDOW_UPDATE

_ENTRY_BYTES: Final = 96
_SKIPPED_RANGES_MAX: Final = 64
"""Maximum number of skipped stream ID ranges to track. IDs in other ranges get a less precise error code."""


class StreamState(IntEnum):
    """The state of a stream.

    The RFC's `closed` state is split into the last three values, because each treats late frames differently.
    """

    OPEN = 0
    HALF_CLOSED_REMOTE = 1
    IDLE = 2
    CLOSED = 3
    RESET_BY_PEER = 4
    RESET_BY_US = 5


class Verdict(IntEnum):
    """How to treat a frame."""

    ACCEPT = 0
    IGNORE = 1
    STREAM_ERROR_CLOSED = 2
    CONNECTION_ERROR_CLOSED = 3
    CONNECTION_ERROR_PROTOCOL = 4


_ACCEPT: Final = Verdict.ACCEPT
_IGNORE: Final = Verdict.IGNORE
_STREAM_CLOSED: Final = Verdict.STREAM_ERROR_CLOSED
_CONNECTION_CLOSED: Final = Verdict.CONNECTION_ERROR_CLOSED
_PROTOCOL: Final = Verdict.CONNECTION_ERROR_PROTOCOL

# Columns in the order of StreamState: OPEN, HALF_CLOSED_REMOTE, IDLE, CLOSED, RESET_BY_PEER, RESET_BY_US.
_VERDICTS: Final[dict[int, tuple[Verdict, ...]]] = {
    DATA: (_ACCEPT, _STREAM_CLOSED, _PROTOCOL, _CONNECTION_CLOSED, _STREAM_CLOSED, _IGNORE),
    HEADERS: (_ACCEPT, _STREAM_CLOSED, _ACCEPT, _CONNECTION_CLOSED, _STREAM_CLOSED, _IGNORE),
    RST_STREAM: (_ACCEPT, _ACCEPT, _PROTOCOL, _IGNORE, _IGNORE, _IGNORE),
    WINDOW_UPDATE: (_ACCEPT, _ACCEPT, _PROTOCOL, _IGNORE, _IGNORE, _IGNORE),
}


def verdict_on(frame_type: int, state: StreamState) -> Verdict:
    """Return how to treat a frame of this type on a stream in `state`."""
    return _VERDICTS[frame_type][state]


class StreamHistory:
    """Records recently reset streams and which side reset them, and the stream IDs that the peer skipped.

    The history lets the engine tolerate frames that were in flight during a reset. It keeps two generations
    of at most `GENERATION_SIZE` streams each. When the younger generation is full, it replaces the older.
    Any stream up to the highest forgotten one may have been reset, so its late frames are ignored too.
    """

    GENERATION_SIZE = 2048

    __slots__ = ("_forgotten_id", "_older", "_skipped", "_younger")

    def __init__(self) -> None:
        self._younger: dict[int, StreamState] = {}
        self._older: dict[int, StreamState] = {}
        self._forgotten_id = 0
        self._skipped: list[range] = []

    def add(self, stream_id: int, state: StreamState) -> None:
        if len(self._younger) >= self.GENERATION_SIZE:
            self._forgotten_id = max(self._forgotten_id, max(self._older, default=0))
            self._older = self._younger
            self._younger = {}
        self._younger[stream_id] = state

    @property
    def held_bytes(self) -> int:
        """The approximate memory in use."""
        return (len(self._younger) + len(self._older) + len(self._skipped)) * _ENTRY_BYTES

    def forget(self) -> None:
        """Forget all resets, to free their memory."""
        self._forgotten_id = max([self._forgotten_id, *self._older, *self._younger])
        self._older.clear()
        self._younger.clear()

    def state_of(self, stream_id: int) -> StreamState:
        state = self._younger.get(stream_id) or self._older.get(stream_id)
        if state is not None:
            return state
        return StreamState.RESET_BY_US if stream_id <= self._forgotten_id else StreamState.CLOSED

    def skip(self, stream_ids: range) -> None:
        """Record skipped stream IDs, which can never be used later (section 5.1.1)."""
        if len(self._skipped) < _SKIPPED_RANGES_MAX:
            self._skipped.append(stream_ids)

    def was_skipped(self, stream_id: int) -> bool:
        return any(stream_id in skipped for skipped in self._skipped)
