"""Encode events as `WatchResponse.events` fields, once for all watchers that receive them.

A response consists of a header, a watch id and these fields. An event has two forms, with and without the
previous value, and each is encoded on first use. Encoding is done by hand because a stored key-value is
already serialized: parsing and reserializing it would cost more than the rest of the delivery.
"""

from bisect import bisect_right
from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.key_values import encode_deleted
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.state.mvcc.records import DELETE

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.state.mvcc.records import Event

# Tags: field number << 3 | wire type, which is 2 for bytes.
_EVENTS_TAG: Final = b"\x5a"
_TYPE_DELETE: Final = b"\x08\x01"
_KV_TAG: Final = b"\x12"
_PREV_KV_TAG: Final = b"\x1a"

# A large revision can have a million events, and visiting each for each watcher would be slow. So they are
# joined into parts of this size. It is far below that of a watch fragment, which can end only between parts.
PART_BYTES_MAX: Final = 64 * 1024
# Many clients keep gRPC's limit of 4 MiB for a message, and the same events in JSON are a third larger. A
# watcher that catches up must not exceed that. So a response with several revisions has at most this many
# bytes of events.
RESPONSE_BYTES_MAX: Final = 512 * 1024
# Sending this many bytes costs about as much as one small response, so it counts as one row of work.
_ROW_BYTES: Final = 16 * 1024


class EncodedEvents:
    """The encoded events of one response.

    Attributes:
        fields: one item per event, or per group of events in a large revision. A response can be split
            between items.
        header: the encoded header of the response, which the first sink stores for the others.
        size: the total length of `fields` in bytes.
        rows: the cost of sending the events to one watcher, in the unit of `Store.rows_max`.
        origin: a token that all responses of one catch-up pass share. None for newly published events.
    """

    __slots__ = ("_count", "_data", "fields", "header", "origin", "rows", "size")

    def __init__(self, fields: Sequence[bytes], count: int = 0, size: int = 0, origin: object = None) -> None:
        self.fields = fields
        self.header = b""
        self.origin = origin
        self.size = size or sum(map(len, fields))
        self.rows = 1 + self.size // _ROW_BYTES
        self._count = count or len(fields)
        self._data: bytes | None = None

    def __len__(self) -> int:
        return self._count

    @property
    def largest_part(self) -> bytes:
        """The largest single buffer: `data` if the fields have been joined, otherwise the largest field."""
        return max(self.fields, key=len) if self._data is None else self._data

    @property
    def data(self) -> bytes:
        """All fields, joined."""
        data = self._data
        if data is None:
            data = self.fields[0] if len(self.fields) == 1 else b"".join(self.fields)
            self._data = data
        return data


class EventEncoder:
    """Encodes the events of one delivery. Each form of an event is encoded once."""

    def __init__(self, previous: Callable[[Event], bytes | None]) -> None:
        self._previous = previous
        self._without_previous: dict[int, bytes] = {}
        self._with_previous: dict[int, bytes] = {}

    def encode(self, position: int, event: Event, prev_kv: bool) -> bytes:
        """Return the encoded event. `position` is the event's index in this delivery."""
        encoded = self._with_previous if prev_kv else self._without_previous
        field = encoded.get(position)
        if field is None:
            field = encode_event(event, self._previous(event) if prev_kv else None)
            encoded[position] = field
        return field


def join_fields(fields: list[bytes]) -> list[bytes]:
    """Join encoded events into parts of at most `PART_BYTES_MAX`. A larger event gets a part to itself."""
    parts: list[bytes] = []
    start = 0
    size = 0
    for position, field in enumerate(fields):
        if size and size + len(field) > PART_BYTES_MAX:
            parts.append(b"".join(fields[start:position]))
            start = position
            size = 0
        size += len(field)
    parts.append(b"".join(fields[start:]))
    return parts


def split_revisions(revisions: list[int], start: int = 0) -> list[tuple[int, int]]:
    """Return the start and end position of each revision, given the revision of each event."""
    responses: list[tuple[int, int]] = []
    while start < len(revisions):
        end = bisect_right(revisions, revisions[start], start)
        responses.append((start, end))
        start = end
    return responses


def split_responses(fields: list[bytes], revisions: list[int]) -> list[tuple[int, int]]:
    """Divide encoded events into few responses, and return the start and end position of each.

    `revisions` has the revision of each event. A revision above `RESPONSE_BYTES_MAX` gets its own response.
    """
    if sum(map(len, fields)) <= RESPONSE_BYTES_MAX:
        return [(0, len(fields))]
    responses: list[tuple[int, int]] = []
    start = 0
    size = 0
    revision_start = 0
    revision_size = 0
    for position, field in enumerate(fields):
        if revisions[position] != revisions[revision_start]:
            revision_start = position
            revision_size = 0
        size += len(field)
        revision_size += len(field)
        if size > RESPONSE_BYTES_MAX and start < revision_start:
            responses.append((start, revision_start))
            start = revision_start
            size = revision_size
    responses.append((start, len(fields)))
    return responses


def encode_event(event: Event, previous: bytes | None) -> bytes:
    """Encode one event as a field of a `WatchResponse`."""
    if event.type == DELETE:
        head = _TYPE_DELETE
        # Re-encode the tombstone, because the stored form lacks the mod_revision that watchers need.
        kv = encode_deleted(event.key, event.mod_revision)
    else:
        head = b""
        kv = event.kv
    body = b"%b%b%b%b" % (head, _KV_TAG, encode_varint(len(kv)), kv)
    if previous is not None:
        body = b"%b%b%b%b" % (body, _PREV_KV_TAG, encode_varint(len(previous)), previous)
    return b"%b%b%b" % (_EVENTS_TAG, encode_varint(len(body)), body)
