"""The prefix of `--namespace`: added to the keys in requests, removed from those in responses.

Clients of the proxy see only the keys below the prefix, without it. This also applies to locks and elections.
Permissions of roles and snapshots always concern the whole cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.client.keys import prefix as keys_with_prefix
from etcdpy.proto import election_pb2 as election
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import lock_pb2 as lock
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.rpc.grpc.request_decoding import discard_unknown_fields

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

_TO_THE_END: Final = b"\0"
# Messages with a key and the end of a range. Permissions also have these fields, but belong to the cluster.
_RANGES: Final = (pb.RangeRequest, pb.DeleteRangeRequest, pb.Compare)
_KEYS: Final = (pb.PutRequest, kv.KeyValue, lock.LockResponse, lock.UnlockRequest, election.LeaderKey)
_NAMES: Final = (lock.LockRequest, election.CampaignRequest, election.LeaderRequest, election.LeaderKey)


class Namespace:
    """Changes messages in place."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix

    def enter_range(self, key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
        """Return the range of the cluster's keys for a range of the client's keys."""
        if range_end == _TO_THE_END and self.prefix:
            range_end = keys_with_prefix(self.prefix).end
        elif range_end:
            range_end = self.prefix + range_end
        return self.prefix + key, range_end

    def enter(self, request: Message) -> None:
        """Add the prefix to all keys of a request, and remove its unknown fields.

        The cluster might read keys from these fields, which would be outside the namespace.
        """
        discard_unknown_fields(request)
        if not self.prefix:
            return
        for message in _walk(request):
            if isinstance(message, _NAMES):
                message.name = self.prefix + message.name
            # A missing key stays missing, so that the cluster refuses the request.
            if isinstance(message, _KEYS) and message.key:
                message.key = self.prefix + message.key
            if isinstance(message, _RANGES) and message.key:
                message.key, message.range_end = self.enter_range(message.key, message.range_end)

    def leave(self, response: Message) -> None:
        """Remove the prefix from all keys of a response."""
        if not self.prefix:
            return
        for message in _walk(response):
            if isinstance(message, _NAMES):
                message.name = self.strip(message.name)
            if isinstance(message, _KEYS):
                message.key = self.strip(message.key)
            if isinstance(message, pb.LeaseTimeToLiveResponse):
                # A lease may also have keys of others.
                message.keys[:] = [self.strip(key) for key in message.keys if key.startswith(self.prefix)]

    def strip(self, key: bytes) -> bytes:
        """Remove the prefix from a key."""
        return key[len(self.prefix) :]


def _walk(message: Message) -> Iterator[Message]:
    """Yield a message and all messages in it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for part in value if field.is_repeated else (value,):
                yield from _walk(part)
