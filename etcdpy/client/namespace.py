"""Namespaces: a prefix that is added to the keys in requests and removed from the keys in responses.

The translation works on protobuf messages, so it covers every RPC and recipe of a client. The gRPC proxy also
uses it.
"""

from collections.abc import Iterable, Iterator
from typing import Final

lazy from google.protobuf.message import Message

from etcdpy.client.keys import FIRST_KEY, UNBOUNDED, prefix_end
from etcdpy.proto import election_pb2 as election
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import lock_pb2 as lock
from etcdpy.proto import rpc_pb2 as pb

# Messages with `key` and `range_end`. Permissions also have these fields, but are never translated.
_RANGES: Final = (pb.RangeRequest, pb.DeleteRangeRequest, pb.Compare)
_KEYS: Final = (pb.PutRequest, kv.KeyValue, lock.LockResponse, lock.UnlockRequest, election.LeaderKey)
_NAMES: Final = (lock.LockRequest, election.CampaignRequest, election.LeaderRequest, election.LeaderKey)
_PERMISSION_REQUESTS: Final = (
    pb.AuthRoleGrantPermissionRequest,
    pb.AuthRoleRevokePermissionRequest,
    pb.AuthRoleGetRequest,
)


class Namespace:
    """Translates between a client's keys and the keys stored in the cluster, which begin with `prefix`."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix

    def enter_copy[Request: Message](self, request: Request) -> Request:
        """Return a copy of a request with its keys prefixed. Raises ValueError for a permission request."""
        if isinstance(request, _PERMISSION_REQUESTS):
            raise ValueError(
                f"permissions name keys of the whole cluster, and this client has the namespace "
                f"{self.prefix!r}; use the client without a namespace"
            )
        entered = type(request)()
        entered.CopyFrom(request)
        self.enter(entered)
        return entered

    def enter(self, request: Message) -> None:
        """Add the prefix to all keys of a request, in place."""
        if not self.prefix:
            return
        for message in _walk(request):
            if isinstance(message, _NAMES):
                message.name = self.prefix + message.name
            # Leave an empty key empty, so that the cluster rejects the request.
            if isinstance(message, _KEYS) and message.key:
                message.key = self.prefix + message.key
            if isinstance(message, _RANGES) and message.key:
                message.key, message.range_end = self.enter_range(message.key, message.range_end)
            if isinstance(message, pb.WatchCreateRequest):  # in a watch, an empty key means the lowest key
                key = message.key or FIRST_KEY
                message.key, message.range_end = self.enter_range(key, message.range_end)

    def enter_range(self, key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
        """Translate a range of the client's keys to the corresponding range of the cluster's keys."""
        if range_end == UNBOUNDED and self.prefix:
            range_end = prefix_end(self.prefix)
        elif range_end:
            range_end = self.prefix + range_end
        return self.prefix + key, range_end

    def leave(self, response: Message) -> None:
        """Remove the prefix from all keys of a response, in place."""
        if not self.prefix:
            return
        for message in _walk(response):
            if isinstance(message, pb.RangeResponse):
                self._leave_pairs(message.kvs)
            if isinstance(message, _NAMES):
                message.name = self.strip(message.name)
            if isinstance(message, _KEYS):
                message.key = self.strip(message.key)
            if isinstance(message, pb.LeaseTimeToLiveResponse):
                # Drop keys outside the namespace. Also drop a key that equals the prefix, because it would
                # become the empty key.
                ours = (self.strip(key) for key in message.keys if key.startswith(self.prefix))
                message.keys[:] = [key for key in ours if key]

    def leave_events(self, events: Iterable[kv.Event]) -> None:
        """Remove the prefix from the keys of events, in place."""
        length = len(self.prefix)
        for event in events:
            pair = event.kv
            key = pair.key[length:]
            pair.key = key
            if event.HasField("prev_kv"):
                event.prev_kv.key = key

    def strip(self, key: bytes) -> bytes:
        """Remove the prefix from a key."""
        return key[len(self.prefix) :]

    def _leave_pairs(self, pairs: Iterable[kv.KeyValue]) -> None:
        length = len(self.prefix)
        for pair in pairs:
            pair.key = pair.key[length:]


def _walk(message: Message) -> Iterator[Message]:
    """Yield a message and its nested messages. Skip the contents of a Range response, which can be huge."""
    yield message
    if isinstance(message, pb.RangeResponse):
        return
    for field, value in message.ListFields():
        if field.message_type is not None:
            for part in value if field.is_repeated else (value,):
                yield from _walk(part)
