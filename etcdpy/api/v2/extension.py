"""Integrates the v2 store into a member's replicated state.

In etcd, members are keys in the v2 store, so each membership change increases the store's index by one or
two. etcdpy stores members elsewhere, but advances the index in the same way, because clients compare indexes.
"""

from collections.abc import Callable
from time import time_ns
from typing import Final

from etcdpy.api.v2.store import StoreFault, V2Action, V2Error, V2Event, V2Store, dump
from etcdpy.api.v2.store.dump import import_dump
from etcdpy.api.v2.store.requests import apply_request
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.interfaces.proposals import Result
from etcdpy.state.cluster.ids import format_id
from etcdpy.state.cluster.member import decode_context
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.cluster.membership import BucketWriter, Membership

# How often the leader removes expired keys.
SYNC_S: Final = 0.5
MEMBERS = "/0/members"
REMOVED = "/0/removed_members"
VERSION = "/0/version"


class V2Result(Result):
    """The result of a v2 request, with the event that it caused."""

    def __init__(self, event: V2Event | None) -> None:
        super().__init__()
        self.event = event


class V2Extension(Extension):
    """A member's v2 store. It also observes membership changes, which increase the store's index."""

    def __init__(
        self, buckets: BucketWriter, membership: Membership, replaced: Extension | None = None
    ) -> None:
        super().__init__(buckets, membership)
        watchers = replaced.store.watchers if isinstance(replaced, V2Extension) else None
        # The clock is only used to compute the remaining TTL in responses.
        self.store: V2Store = V2Store(buckets, time_ns, watchers)
        self._sync_at = 0.0
        membership.observer = self

    @property
    def has_data(self) -> bool:
        return any(directory.children for directory in self.store.directories)

    def apply(self, request: Request) -> Result:
        try:
            return V2Result(apply_request(self.store, request))
        except (V2Error, StoreFault) as error:
            return Result(error=error)

    def due_entry(self, now: float) -> Callable[[int], bytes] | None:
        """Return the request to remove expired keys, if it is due."""
        if not self.store.has_ttl or now < self._sync_at:
            return None
        self._sync_at = now + SYNC_S
        sync = Request(Method="SYNC", Time=self.store.now_ns)
        return lambda request_id: encode_entry(sync, request_id)

    def snapshot_data(self) -> bytes:
        return dump(self._membership.state(), self.store)

    @staticmethod
    def import_snapshot(data: bytes, buckets: BucketWriter) -> None:
        import_dump(data, buckets)

    # `MembershipObserver` callbacks.

    def configuration_changed(self, change: ConfChange) -> None:
        path = f"{MEMBERS}/{format_id(change.node_id)}"
        record = self.store.record_membership_change
        if change.type is ConfChangeType.REMOVE_NODE:
            record(V2Action.DELETE, path, None)
            record(V2Action.CREATE, f"{REMOVED}/{format_id(change.node_id)}")
            return
        is_new = (
            change.type is not ConfChangeType.UPDATE_NODE and not decode_context(change.context).is_promote
        )
        record(V2Action.CREATE if is_new else V2Action.UPDATE, f"{path}/raftAttributes")

    def attributes_published(self, member_id: int) -> None:
        self.store.record_membership_change(V2Action.SET, f"{MEMBERS}/{format_id(member_id)}/attributes")

    def version_changed(self) -> None:
        self.store.record_membership_change(V2Action.SET, VERSION)


def store_of(state: State) -> V2Store:
    """Return the v2 store of a member's current state."""
    assert isinstance(state.extension, V2Extension), state.extension
    return state.extension.store


def encode_entry(request: Request, request_id: int) -> bytes:
    """Encode a request as the data of a log entry."""
    assert request_id, "a v2 request without id"
    request.ID = request_id
    return request.SerializeToString(deterministic=True)
