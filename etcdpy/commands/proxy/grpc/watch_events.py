"""Encodes events from the cluster once, for all clients that receive them.

The cluster's responses do not show how the events should be divided for a client: a member merges revisions
if the proxy lags, and a shared watch may be another client's replay. So the proxy divides them itself.
"""

from bisect import bisect_left, bisect_right
from typing import Final, NamedTuple

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.state.mvcc.watch.backlog import is_backlog
from etcdpy.state.mvcc.watch.events import join_fields, split_responses, split_revisions
lazy from etcdpy.commands.proxy.grpc.namespace import Namespace
lazy from etcdpy.proto import kv_pb2 as kv

_EVENT: Final = b"\x5a"  # WatchResponse.events = 11


class Response(NamedTuple):
    """The events of one response to a client.

    Attributes:
        header: the encoded header field. It names the last event's revision, as clients may resume after it.
        blocks: the events, joined so that the work for each client does not grow with their number. A
            fragment ends only between blocks.
    """

    header: bytes
    blocks: list[bytes]


class EncodedEvents:
    """The events for the `watchers` of a cluster watch, as fields of a WatchResponse.

    Their keys lose the namespace prefix.
    """

    def __init__(
        self, header: pb.ResponseHeader, events: list[kv.Event], namespace: Namespace, watchers: int
    ) -> None:
        if namespace.prefix:
            namespace.leave_events(events)
        self._envelope = pb.WatchResponse(header=header)
        serialized = (event.SerializeToString() for event in events)
        self._fields = [_EVENT + encode_varint(len(data)) + data for data in serialized]
        self._revisions = [event.kv.mod_revision for event in events]
        self._is_backlog = is_backlog(len(set(self._revisions)), watchers, on_a_stream=1)
        self._responses: dict[tuple[int, int], list[Response]] = {}

    def responses(self, from_revision: int, merged_revision: int) -> list[Response]:
        """Return the events from `from_revision` onward. Those up to `merged_revision` share responses."""
        revisions = self._revisions
        first = bisect_left(revisions, from_revision)
        merged_end = len(revisions) if self._is_backlog else bisect_right(revisions, merged_revision, first)
        responses = self._responses.get((first, merged_end))
        if responses is None:
            responses = [self._encode(start, end) for start, end in self._find_borders(first, merged_end)]
            self._responses[first, merged_end] = responses
        return responses

    def _find_borders(self, first: int, merged_end: int) -> list[tuple[int, int]]:
        # etcd puts up to 1,000 revisions of any size into a response, which may be too much for a client.
        merged = split_responses(self._fields[first:merged_end], self._revisions[first:merged_end])
        borders = [(first + start, first + end) for start, end in merged if start < end]
        return borders + split_revisions(self._revisions, merged_end)

    def _encode(self, start: int, end: int) -> Response:
        self._envelope.header.revision = self._revisions[end - 1]
        return Response(self._envelope.SerializeToString(), join_fields(self._fields[start:end]))
