"""Encodes the events of one response from the cluster once, for all clients that receive them."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.protobuf import encode_varint

if TYPE_CHECKING:
    from etcdpy.commands.proxy.grpc.namespace import Namespace
    from etcdpy.proto import kv_pb2 as kv

# Small events are joined into blocks of this size, so that the work for each client does not grow with their
# number. A fragment ends only between blocks.
BLOCK_BYTES: Final = 64 * 1024
_EVENT: Final = b"\x5a"  # WatchResponse.events = 11


class EncodedEvents:
    """The events of one response, as fields of a WatchResponse. Their keys lose the namespace prefix."""

    def __init__(self, events: list[kv.Event], namespace: Namespace) -> None:
        if namespace.prefix:
            namespace.leave_events(events)
        self._events = events
        self._blocks: dict[int, list[bytes]] = {}

    def blocks(self, from_revision: int) -> list[bytes]:
        """Return the events from `from_revision` onward. Each block holds whole events."""
        first = bisect_left(self._events, from_revision, key=lambda event: event.kv.mod_revision)
        if first not in self._blocks:
            self._blocks[first] = _encode(self._events[first:])
        return self._blocks[first]


def _encode(events: list[kv.Event]) -> list[bytes]:
    blocks: list[bytes] = []
    parts: list[bytes] = []
    size = 0
    for event in events:
        data = event.SerializeToString()
        if parts and size + len(data) > BLOCK_BYTES:
            blocks.append(b"".join(parts))
            parts = []
            size = 0
        parts += (_EVENT, encode_varint(len(data)), data)
        size += len(data)
    return [*blocks, b"".join(parts)] if parts else blocks
