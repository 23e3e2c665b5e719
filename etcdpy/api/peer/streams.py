"""The path of each Raft message through the streams between two members. `remote_member` opens the streams.

The messages of one batch share a write, because a TLS record and a system call cost more than a message.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.raft.messages import Message, MessageType

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.api.peer.codec import AppDecoder, AppEncoder, MessageDecoder, MessageEncoder
    from etcdpy.api.peer.metrics import PeerMetrics
    from etcdpy.api.peer.remote_member import RemoteMember

MESSAGE_STREAM: Final = "message"
APP_STREAM: Final = "msgapp"

# Maximum data buffered for a peer that is not reading. etcd's limit is 4096 messages of any size.
STREAM_BUFFER_BYTES_MAX: Final = 64 * 1024 * 1024
# Raft sends a dropped append again, but not a forwarded write. So only appends have a lower limit.
APPEND_BUFFER_BYTES_MAX: Final = scale_to_memory(4 * 1024 * 1024, STREAM_BUFFER_BYTES_MAX)
# Frames are written as soon as they add up to this size, which limits the memory for joining them.
CHUNK_BYTES: Final = 64 * 1024


class StreamWriter:
    """Writes messages to a stream that the peer has opened. A stream is an endless HTTP response.

    Args:
        is_chunked: False for a response to HTTP/1.0, which has no chunks. It is nginx's default.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        encoder: MessageEncoder | AppEncoder,
        metrics: PeerMetrics,
        is_chunked: bool = True,
    ) -> None:
        self._is_chunked = is_chunked
        self._metrics = metrics
        self._transport = transport
        self._encoder = encoder
        self._frames: list[bytes] = []
        self.frame_bytes = 0  # queued until `flush`
        self._written = 0
        self._written_at_check = 0
        # Total bytes written to the socket, and the time when that total last grew.
        self._sent = 0
        self._sent_at = asyncio.get_running_loop().time()
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def is_open(self) -> bool:
        """Whether messages can be written."""
        return not self.closed.done() and not self._transport.is_closing()

    def add(self, message: Message) -> bool:
        """Queue a message until `flush`. Return False if the buffer is full."""
        if not self._frames and (buffered := self._transport.get_write_buffer_size()):
            is_append = message.type is MessageType.APP
            if buffered > STREAM_BUFFER_BYTES_MAX or (is_append and buffered > APPEND_BUFFER_BYTES_MAX):
                return False
        frame = self._encoder.encode(message)
        self._frames.append(frame)
        self.frame_bytes += len(frame)
        if self.frame_bytes >= CHUNK_BYTES:
            self.flush()
        return True

    def flush(self) -> None:
        """Write the queued messages as one chunk."""
        if self._frames:
            frames = self._frames
            size = self.frame_bytes
            self._frames = []
            self.frame_bytes = 0
            self._write_chunk(frames, size)

    def keep_alive(self) -> None:
        """Write a link heartbeat unless anything has been written since the start of the previous call."""
        is_silent = self._written == self._written_at_check
        self._written_at_check = self._written
        if is_silent:
            self.write_heartbeat()

    def write_heartbeat(self) -> None:
        """Write a link heartbeat, which keeps the peer's read timeout from expiring."""
        self._write_chunk([self._encoder.heartbeat], len(self._encoder.heartbeat))

    def _write_chunk(self, frames: list[bytes], size: int) -> None:
        chunk = b"".join([f"{size:x}\r\n".encode(), *frames, b"\r\n"] if self._is_chunked else frames)
        self._written += len(chunk)
        self._metrics.sent_bytes += size
        self._transport.write(chunk)

    def is_stuck(self, now: float, timeout_s: float) -> bool:
        """Return whether data is buffered and none of it could be sent for longer than the timeout."""
        buffered = self._transport.get_write_buffer_size()
        sent = self._written - buffered
        if sent > self._sent or not buffered:
            self._sent = sent
            self._sent_at = now
        return now - self._sent_at > timeout_s

    def abort(self) -> None:
        """Close the connection and discard the buffered data."""
        self._transport.abort()
        self.close()

    def close(self) -> None:
        if not self.closed.done():
            self.closed.set_result(None)


class StreamReader:
    """Decodes a stream that we have opened, and passes its messages to `step`.

    Args:
        unknown_metrics: counts the bytes that complete no message.
    """

    def __init__(
        self,
        decoder: MessageDecoder | AppDecoder,
        step: Callable[[Message], None],
        metrics: PeerMetrics,
        unknown_metrics: PeerMetrics,
    ) -> None:
        self._decoder = decoder
        self._step = step
        self._metrics = metrics
        self._unknown_metrics = unknown_metrics

    def receive(self, data: bytes) -> None:
        """Process the next bytes of the stream. Raises MalformedStream."""
        metrics = self._unknown_metrics
        for message in self._decoder.feed(data):
            metrics = self._metrics
            self._step(message)
        metrics.received_bytes += len(data)


def stream_messages(
    remotes: dict[int, RemoteMember], messages: Sequence[Message]
) -> dict[int, list[Message]]:
    """Write a batch to the streams of these members. Return, by member, what needs another way."""
    left = {}
    for member_id, batch in group_by_receiver(messages).items():
        remote = remotes.get(member_id)
        rest = batch if remote is None else write_messages(remote.writers, batch, remote.report_unsent)
        if rest:
            left[member_id] = rest
    return left


def write_messages(
    writers: dict[str, StreamWriter], messages: Sequence[Message], on_dropped: Callable[[], None]
) -> list[Message]:
    """Write messages to the open streams of one member, and return those that no stream can carry.

    Args:
        on_dropped: called for each message whose stream is full because the peer reads too slowly.
    """
    rest = []
    for message in messages:
        writer = open_writer(writers, APP_STREAM) if message.type is MessageType.APP else None
        writer = writer or open_writer(writers, MESSAGE_STREAM)
        if writer is None or message.type is MessageType.SNAP:
            rest.append(message)
        elif not writer.add(message):
            on_dropped()
    for used in writers.values():
        if used.frame_bytes:
            used.flush()
    return rest


def open_writer(writers: dict[str, StreamWriter], kind: str) -> StreamWriter | None:
    """Return the writer of this kind, or None if its stream is not open."""
    writer = writers.get(kind)
    return writer if writer is not None and writer.is_open else None


def group_by_receiver(messages: Sequence[Message]) -> dict[int, list[Message]]:
    """Return the messages for each member in their order, leaving out any that are redundant."""
    batches: dict[int, list[Message]] = {}
    for message in drop_redundant(messages) if len(messages) > 1 else messages:
        batches.setdefault(message.to, []).append(message)
    return batches


def drop_redundant(messages: Sequence[Message]) -> list[Message]:
    """Drop the messages that a later message in the batch supersedes, and return the rest.

    Only the last append response to each member matters. An append without entries carries only the commit
    index, so it is redundant if another append at the same log position follows.
    """
    responded: set[int] = set()
    next_appends: dict[int, Message] = {}
    kept = []
    for message in reversed(messages):
        if message.type is MessageType.APP_RESP:
            if message.to in responded:
                continue
            responded.add(message.to)
        elif message.type is MessageType.APP:
            following = next_appends.get(message.to)
            if not message.entries and following is not None and _continues(message, following):
                continue
            next_appends[message.to] = message
        kept.append(message)
    kept.reverse()
    return kept


def _continues(message: Message, following: Message) -> bool:
    return (
        following.index == message.index
        and following.term == message.term
        and following.log_term == message.log_term
        and following.commit >= message.commit
    )
