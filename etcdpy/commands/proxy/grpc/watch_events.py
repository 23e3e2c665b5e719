"""Encodes the events of one response from the cluster once, for all clients that receive them."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.state.mvcc.watch.events import join_fields, split_responses

if TYPE_CHECKING:
    from etcdpy.commands.proxy.grpc.namespace import Namespace
    from etcdpy.proto import kv_pb2 as kv

_EVENT: Final = b"\x5a"  # WatchResponse.events = 11


class Response(NamedTuple):
    """The events of one response to a client.

    Attributes:
        revision: the revision of the last event.
        blocks: the events, joined so that the work for each client does not grow with their number. A
            fragment ends only between blocks.
    """

    revision: int
    blocks: list[bytes]


class EncodedEvents:
    """The events of one response, as fields of a WatchResponse. Their keys lose the namespace prefix."""

    def __init__(self, events: list[kv.Event], namespace: Namespace) -> None:
        if namespace.prefix:
            namespace.leave_events(events)
        self._events = events
        self._revisions = [event.kv.mod_revision for event in events]
        self._responses: dict[int, list[Response]] = {}

    def responses(self, from_revision: int) -> list[Response]:
        """Return the events from `from_revision` onward.

        etcd puts up to 1,000 revisions of any size into a response, so a client may need several.
        """
        first = bisect_left(self._revisions, from_revision)
        if first not in self._responses:
            self._responses[first] = _encode(self._events[first:], self._revisions[first:])
        return self._responses[first]


def _encode(events: list[kv.Event], revisions: list[int]) -> list[Response]:
    if not events:
        return []
    serialized = (event.SerializeToString() for event in events)
    fields = [_EVENT + encode_varint(len(data)) + data for data in serialized]
    return [
        Response(revisions[end - 1], join_fields(fields[start:end]))
        for start, end in split_responses(fields, revisions)
    ]
