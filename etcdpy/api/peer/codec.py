"""Encoders and decoders for the two kinds of Raft stream.

Members send each other Raft messages over long-lived HTTP responses. A peer may be etcd, so the bytes are in
etcd's format.

A `message` stream is a sequence of length-prefixed messages. A `msgapp` stream (codec v2) is a compact form
for appends, which are most of the traffic: if an append continues where the previous one ended, only its
entries and the commit index are sent. Both ends track the term and index of that position.

All lengths are big-endian uint64. A *link heartbeat* is a keepalive that resets the reader's timeout. It is
not passed to Raft.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.peer.errors import MalformedStream
from etcdpy.proto.wire.integers import read_u64
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.errors import MalformedMessage
from etcdpy.raft.messages import Entry, Message, MessageType

if TYPE_CHECKING:
    from collections.abc import Iterator

# etcd's limit for one message.
MESSAGE_BYTES_MAX: Final = 512 * 1024 * 1024
ENTRIES_MAX: Final = 1 << 20

_LINK_HEARTBEAT: Final = raft_codec.encode_message(Message(MessageType.HEARTBEAT))

# The first byte of a frame in a `msgapp` stream.
_APP_HEARTBEAT: Final = b"\x00"
_APP_ENTRIES: Final = b"\x01"
_APP_FULL: Final = b"\x02"


class MessageEncoder:
    """Encodes the frames of a `message` stream."""

    def __init__(self) -> None:
        self.heartbeat = _with_length(_LINK_HEARTBEAT)

    def encode(self, message: Message) -> bytes:
        return _with_length(raft_codec.encode_message(message))


class AppEncoder:
    """Encodes the frames of a `msgapp` stream."""

    def __init__(self) -> None:
        self.heartbeat = _APP_HEARTBEAT
        # The position after the previous append. `AppDecoder` tracks the same two numbers, so a compact frame
        # can omit them.
        self._term = 0
        self._index = 0

    def encode(self, message: Message) -> bytes:
        """Return the frame for an append, in compact form if it continues the previous append."""
        entries = message.entries
        continues = message.index == self._index and message.log_term == self._term == message.term
        if continues:
            self._index += len(entries)
            parts = [_APP_ENTRIES, len(entries).to_bytes(8, "big")]
            for entry in entries:
                body = raft_codec.encode_entry(entry)
                parts.append(len(body).to_bytes(8, "big"))
                parts.append(body)
            parts.append(message.commit.to_bytes(8, "big"))
            return b"".join(parts)
        self._term = message.term
        self._index = entries[-1].index if entries else message.index
        return _APP_FULL + _with_length(raft_codec.encode_message(message))


def _with_length(body: bytes) -> bytes:
    return len(body).to_bytes(8, "big") + body


class _Input:
    """Buffer of undecoded stream bytes.

    A large message arrives in many chunks. Appending each chunk to one buffer would copy the earlier bytes
    again and again. So chunks are joined only once, when enough have arrived.
    """

    def __init__(self) -> None:
        self._data = b""
        self._position = 0
        self._chunks: list[bytes] = []
        self._chunk_bytes = 0

    def add(self, data: bytes) -> None:
        if self._chunks or self._position < len(self._data):
            self._chunks.append(data)
            self._chunk_bytes += len(data)
        else:
            self._data = data
            self._position = 0

    def has(self, size: int) -> bool:
        """Return whether at least `size` bytes are available."""
        left = len(self._data) - self._position
        if left >= size:
            return True
        if not left:
            self._data = b""  # free the consumed buffer, which may be large
            self._position = 0
        if left + self._chunk_bytes < size:
            return False
        if left:
            self._chunks.insert(0, self._data[self._position :])
        self._data = b"".join(self._chunks)
        self._position = 0
        self._chunks = []
        self._chunk_bytes = 0
        return True

    def take(self, size: int) -> bytes:
        """Consume and return `size` bytes. `has(size)` must have returned True."""
        self._position += size
        return self._data[self._position - size : self._position]

    def take_number(self) -> int | None:
        """Consume a uint64, or return None if it is incomplete."""
        if self._position + 8 > len(self._data) and not self.has(8):
            return None
        self._position += 8
        return read_u64(self._data, self._position - 8)

    def take_field(self) -> bytes | None:
        """Consume a length-prefixed field, or return None if it is incomplete."""
        if self._position + 8 > len(self._data) and not self.has(8):
            return None
        length = read_u64(self._data, self._position)
        if length > MESSAGE_BYTES_MAX:
            raise MalformedStream(f"a message of {length} bytes")
        if self._position + 8 + length > len(self._data) and not self.has(8 + length):
            return None
        start = self._position + 8
        self._position = start + length
        return self._data[start : self._position]


class MessageDecoder:
    """Decodes a `message` stream from chunks of any size."""

    def __init__(self) -> None:
        self._input = _Input()

    def feed(self, data: bytes) -> Iterator[Message]:
        """Add `data` and yield each message that is now complete, skipping link heartbeats.

        Raises:
            MalformedStream: the data is invalid.
        """
        self._input.add(data)
        while (body := self._input.take_field()) is not None:
            try:
                message = raft_codec.decode_message(body)
            except MalformedMessage as error:
                raise MalformedStream(str(error)) from error
            if message.from_:  # only a link heartbeat may lack a sender
                yield message


class AppDecoder:
    """Decodes a `msgapp` stream from the member `remote_id` to `local_id`."""

    def __init__(self, local_id: int, remote_id: int) -> None:
        self._local_id = local_id
        self._remote_id = remote_id
        self._input = _Input()
        self._term = 0
        self._index = 0
        # A frame can end in a later chunk. These fields keep what was read of it: its first byte, its entry
        # count, and the entries decoded.
        self._kind = b""
        self._count: int | None = None
        self._entries: list[Entry] = []

    def feed(self, data: bytes) -> Iterator[Message]:
        """Add `data` and yield each message that is now complete, skipping link heartbeats.

        Raises:
            MalformedStream: the data is invalid.
        """
        self._input.add(data)
        while self._kind or self._input.has(1):
            self._kind = self._kind or self._input.take(1)
            if self._kind == _APP_HEARTBEAT:
                self._kind = b""
                continue
            if self._kind == _APP_ENTRIES:
                message = self._take_entries()
            elif self._kind == _APP_FULL:
                message = self._take_full()
            else:
                raise MalformedStream(f"frame kind {self._kind[0]} in a msgapp stream")
            if message is None:
                return
            self._kind = b""
            yield message

    def _take_full(self) -> Message | None:
        """Decode a frame that holds a full message. Return None if the frame is incomplete."""
        body = self._input.take_field()
        if body is None:
            return None
        message = _decode_message(body)
        self._term = message.term
        self._index = message.entries[-1].index if message.entries else message.index
        return message

    def _take_entries(self) -> Message | None:
        """Decode a compact frame into an append message. Return None if the frame is incomplete."""
        count = self._input.take_number() if self._count is None else self._count
        self._count = count
        if count is None:
            return None
        if count > ENTRIES_MAX:
            raise MalformedStream(f"{count} entries in one frame")
        entries = self._entries
        while len(entries) < count:
            body = self._input.take_field()
            if body is None:
                return None
            entries.append(_decode_entry(body))
        commit = self._input.take_number()
        if commit is None:
            return None
        self._count = None
        self._entries = []
        message = Message(
            MessageType.APP,
            to=self._local_id,
            from_=self._remote_id,
            term=self._term,
            log_term=self._term,
            index=self._index,
            entries=entries,
            commit=commit,
        )
        _check(message)
        self._index += count
        return message


def _decode_message(body: bytes) -> Message:
    try:
        return raft_codec.decode_message(body)
    except MalformedMessage as error:
        raise MalformedStream(str(error)) from error


def _check(message: Message) -> None:
    try:
        raft_codec.check_message(message)
    except MalformedMessage as error:
        raise MalformedStream(str(error)) from error


def _decode_entry(body: bytes) -> Entry:
    try:
        entry = raft_codec.decode_entry(body)
    except MalformedMessage as error:
        raise MalformedStream(str(error)) from error
    entry.encoded = body  # the WAL writes these bytes, so the entry is not encoded again
    return entry
