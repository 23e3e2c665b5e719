"""Applies committed requests to the state of this member.

Every member applies the same entries in the same order and must reach the same state and results, so nothing
here may depend on a clock, on randomness or on the proposer. A rejected request also counts as applied: it
changes nothing, and its result carries the error (`Result.error`).
"""

from typing import TYPE_CHECKING, Any, Final

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import DecodedPut, ShortTxn, nested_txns
from etcdpy.server.apply.alarms import CORRUPT, NOSPACE
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.old_requests import EXTENSION
from etcdpy.server.apply.request_kinds import RequestKind
from etcdpy.server.apply.short_writes import EMPTY_RESPONSE, apply_delete_key, apply_short_txn
from etcdpy.server.apply.stepped_write import SteppedWrite
from etcdpy.server.apply.txn import apply_put
from etcdpy.server.interfaces.errors import (
    AppliedWithoutSpace,
    Corrupt,
    NoSpace,
    NotSupported,
    ServerError,
    UnreadableResponse,
)
from etcdpy.server.interfaces.proposals import Result
from etcdpy.state.auth import AuthError
from etcdpy.state.cluster.version import Version
from etcdpy.state.lease import LeaseError
from etcdpy.state.mvcc import Compacted, CorruptStore, MvccError
from etcdpy.storage.backend.errors import damaged

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
    from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedTxn
    from etcdpy.server.apply.alarms import Alarms
    from etcdpy.server.apply.permissions import PermissionChecks
    from etcdpy.server.apply.quota import Quota
    from etcdpy.server.interfaces.extension import Extension
    from etcdpy.server.interfaces.proposals import Response
    from etcdpy.state.auth import AuthInfo, AuthStore
    from etcdpy.state.cluster.membership import Membership
    from etcdpy.state.lease import Lessor
    from etcdpy.state.mvcc import Store, WriteTxn
    from etcdpy.state.mvcc.watch import WatchHub

# From this cluster version on, lease checkpoints are persisted regardless of the feature gates.
_CHECKPOINTS_STORED_SINCE: Final = Version(3, 6)


class Applier:
    """Dispatches and applies requests by kind, which is their field name in InternalRaftRequest.

    Attributes:
        kinds: all request kinds, by name.
        is_busy: whether a request is partly applied. Nothing else may write to the backend meanwhile.
        kind_name: the kind of the latest request.
        rows: the number of rows that the latest `apply` or `resume` visited. Not counted for cheap requests.
        touched: the kinds that were applied since the member last recorded their durations.
    """

    def __init__(
        self,
        store: Store,
        hub: WatchHub,
        lessor: Lessor,
        alarms: Alarms,
        membership: Membership,
        quota: Quota,
        extension: Extension,
        auth: AuthStore,
        permissions: PermissionChecks,
        *,
        stores_checkpoints: bool = False,
    ) -> None:
        self._store = store
        self._hub = hub
        self._lessor = lessor
        self._alarms = alarms
        self._membership = membership
        self._quota = quota
        self._extension = extension
        self._auth = auth
        self._index = 0
        self._needs_response = True
        # Whether the current request fits the quota. If not, it is still applied, because sizes differ
        # between members. Only its result becomes an error.
        self._fits = True
        self._has_auth = False
        self._write: SteppedWrite | None = None
        """The request that is partly applied. It is set exactly while `is_busy` is true."""
        self.is_busy = False
        self.kind_name = ""
        self.rows = 0
        self._stores_checkpoints = stores_checkpoints
        self.kinds = {kind.name: kind for kind in self._request_kinds(auth, permissions)}
        self.touched: list[RequestKind] = []

    def _request_kinds(self, auth: AuthStore, check: PermissionChecks) -> list[RequestKind]:
        """Return all request kinds except those handled by an extension."""
        admin = check.check_admin
        return [
            RequestKind("put", self._put, check.check_put, writes=True, needs_space=True),
            RequestKind("delete_range", self._delete_range, check.check_delete, writes=True),
            RequestKind("txn", self._txn, check.check_txn, writes=True, needs_space=True),
            RequestKind("compaction", self._compaction, writes=True),
            RequestKind("lease_grant", self._lease_grant, writes=True, needs_space=True),
            RequestKind("lease_revoke", self._lease_revoke, check.check_revoke, writes=True),
            RequestKind("lease_checkpoint", self._lease_checkpoint),
            RequestKind("alarm", self._alarm),
            RequestKind("cluster_version_set", self._cluster_version_set),
            RequestKind("cluster_member_attr_set", self._cluster_member_attr_set),
            RequestKind("downgrade_info_set", self._downgrade_info_set),
            RequestKind("authenticate", self._authenticate),
            RequestKind("auth_enable", auth.enable, admin),
            RequestKind("auth_disable", auth.disable, admin),
            RequestKind("auth_status", auth.status),
            RequestKind("auth_user_add", auth.user_add, admin),
            RequestKind("auth_user_delete", auth.user_delete, admin),
            RequestKind("auth_user_get", auth.user_get, check.check_user_get),
            RequestKind("auth_user_list", auth.user_list, admin),
            RequestKind("auth_user_change_password", auth.user_change_password, admin),
            RequestKind("auth_user_grant_role", auth.user_grant_role, admin),
            RequestKind("auth_user_revoke_role", auth.user_revoke_role, admin),
            RequestKind("auth_role_add", auth.role_add, admin),
            RequestKind("auth_role_delete", auth.role_delete, admin),
            RequestKind("auth_role_get", auth.role_get, check.check_role_get),
            RequestKind("auth_role_list", auth.role_list, admin),
            RequestKind("auth_role_grant_permission", auth.role_grant_permission, admin),
            RequestKind("auth_role_revoke_permission", auth.role_revoke_permission, admin),
        ]

    def apply(
        self, name: str, request: Any, info: AuthInfo, index: int, needs_response: bool, rows_max: int
    ) -> Result | None:
        """Apply one request. Return None if it is only partly applied; call `resume` to continue it.

        Args:
            name: the kind of the request.
            info: the user who made the request.
            index: the index of the entry.
            needs_response: whether the response is used. If false, reads for the response are skipped.
            rows_max: the number of rows after which the request may pause.

        Raises:
            BackendCorrupt: the outcome depends on damaged data.
        """
        self.kind_name = name
        self.rows = 0
        kind = self.kinds.get(name)
        if kind is None:
            if name == EXTENSION:
                return self._extension.apply(request)
            return Result(error=NotSupported(name), revision=self._store.revision)
        self._index = index
        try:
            self._has_auth = self._auth.is_enabled
            if self._alarms.active or self._has_auth:
                self.check_allowed(kind, request, info)
            quota = self._quota
            self._fits = quota.fits_any_request or not kind.needs_space or quota.fits(request)
            self._needs_response = needs_response
            response = kind.apply(request)
        except CorruptStore as damage:  # not named `error`: in compiled code, a variable has only one type
            # Only this member has the damage, so its peers apply the request. If it rejected the request, its
            # data would differ from theirs. So raise an error that stops it from applying entries.
            raise damaged(self._store.backend.path, str(damage)) from damage
        except (ServerError, MvccError, LeaseError, AuthError) as error:
            return self._finish(kind, None, error)
        return self.resume(rows_max) if self.is_busy else self._finish(kind, response, None)

    @property
    def needs_flush(self) -> bool:
        """Whether the backend has to be flushed before the next `resume`."""
        return self._write is not None and self._write.needs_flush

    def resume(self, rows_max: int) -> Result | None:
        """Continue the partly applied request. Returns the same as `apply`."""
        write = self._write
        assert write is not None, "no request is being applied"
        try:
            response = write.resume(rows_max)
        except (ServerError, MvccError, LeaseError) as error:
            self._write = None
            self.is_busy = False
            self.rows = write.rows
            return self._finish(self.kinds[self.kind_name], None, error)
        self.rows = write.rows
        if response is None:
            return None
        self._write = None
        self.is_busy = False
        return self._finish(self.kinds[self.kind_name], response, None)

    def _finish(self, kind: RequestKind, response: Response | None, error: Exception | None) -> Result:
        """Update the counters for a finished request and return its result."""
        if (self._has_auth or not kind.needs_space) and self._auth.visited:  # a plain write visits none
            self.rows += self._auth.visited
            self._auth.visited = 0
        if not kind.applied:
            self.touched.append(kind)
        kind.applied += 1
        if error is None:
            if self._fits:
                return Result(response, None, self._store.revision)
            if isinstance(response, LargeTxnResponse):
                response.close()
            error = AppliedWithoutSpace(response)
        if not isinstance(error, Compacted):  # etcd counts Compacted as a success
            kind.failed += 1
        return Result(None, error, self._store.revision)

    def check_allowed(self, kind: RequestKind, request: Any, info: AuthInfo) -> None:
        """Raise an error if an alarm blocks the request or the user lacks a permission."""
        if kind.writes and self._alarms.is_active(CORRUPT):
            raise Corrupt
        if kind.needs_space and self._alarms.is_active(NOSPACE) and (kind.name != "txn" or _has_put(request)):
            raise NoSpace
        if self._auth.is_enabled and kind.check is not None:
            kind.check(info, request)

    def _put(self, request: DecodedPut) -> Response:
        txn = self._store.begin()
        try:
            previous = apply_put(txn, self._lessor, request)
        finally:
            self._end(txn)
        if previous is None:
            return EMPTY_RESPONSE
        response = pb.PutResponse()
        response.prev_kv.MergeFromString(previous)
        return response

    def _delete_range(self, request: DecodedDelete) -> Response | None:
        # No correct member proposes an empty key, but any committed entry has to be applied. Only the general
        # path can look such a key up.
        if request.range_end or request.prev_kv or not request.key:
            self._begin_steps().delete_range(request, needs_response=self._needs_response)
            return None
        txn = self._store.begin()
        try:
            return apply_delete_key(txn, self._lessor, request.key)
        finally:
            self._end(txn)

    def _txn(self, request: DecodedTxn) -> Response | None:
        if not isinstance(request, ShortTxn):
            self._begin_steps().txn(request, needs_response=self._needs_response)
            return None
        txn = self._store.begin()
        try:
            return apply_short_txn(txn, self._lessor, request, self._needs_response)
        finally:
            self._end(txn)

    def _begin_steps(self) -> SteppedWrite:
        write = SteppedWrite(self._store, self._hub, self._lessor)
        self._write = write
        self.is_busy = True
        return write

    def _end(self, txn: WriteTxn) -> None:
        """End the write transaction of one entry and publish its events.

        A rejected request raises before it writes anything, so ending its transaction changes nothing.
        """
        events = txn.end()
        if events:
            self._hub.collect(self._store.revision, events)
        if txn.read_error is not None:
            raise UnreadableResponse(txn.read_error)

    def _compaction(self, request: pb.CompactionRequest) -> Message:
        self._store.compact(request.revision)
        # etcd reads a key during a compaction, and counts that as a range. Count one too, so that the metric
        # matches etcd's.
        self._store.metrics.ranges += 1
        return pb.CompactionResponse()

    def _lease_grant(self, request: pb.LeaseGrantRequest) -> Message:
        lease = self._lessor.grant(request.ID, request.TTL)
        return pb.LeaseGrantResponse(ID=lease.id, TTL=lease.ttl)

    def _lease_revoke(self, request: pb.LeaseRevokeRequest) -> None:
        self._begin_steps().revoke(request)

    def _lease_checkpoint(self, request: pb.LeaseCheckpointRequest) -> Message:
        version = self._membership.cluster_version
        persist = self._stores_checkpoints or (version is not None and version >= _CHECKPOINTS_STORED_SINCE)
        for checkpoint in request.checkpoints:
            self._lessor.checkpoint(checkpoint.ID, checkpoint.remaining_TTL, persist=persist)
        return pb.LeaseCheckpointResponse()

    def _alarm(self, request: pb.AlarmRequest) -> Message:
        response = pb.AlarmResponse()
        if request.action == pb.AlarmRequest.GET:
            response.alarms.extend(self._alarms.list(request.alarm))
        elif request.action == pb.AlarmRequest.ACTIVATE and request.alarm != pb.AlarmType.NONE:
            response.alarms.append(self._alarms.activate(request.memberID, request.alarm))
        elif request.action == pb.AlarmRequest.DEACTIVATE:
            removed = self._alarms.deactivate(request.memberID, request.alarm)
            if removed is not None:
                response.alarms.append(removed)
        return response

    def _cluster_version_set(self, request: Any) -> None:
        self._membership.set_cluster_version(request.ver)

    def _downgrade_info_set(self, request: Any) -> None:
        self._membership.set_downgrade(request.ver if request.enabled else None)

    def _cluster_member_attr_set(self, request: Any) -> None:
        attributes = request.member_attributes
        urls = tuple(attributes.client_urls)
        self._membership.publish_attributes(request.member_ID, attributes.name, urls)

    def _authenticate(self, request: InternalAuthenticateRequest) -> Message:
        return self._auth.authenticate(request.name, request.simple_token, self._index)


def _has_put(request: DecodedTxn) -> bool:
    """Whether any branch of a Txn, including nested Txns, contains a put."""
    operations = (
        operation for txn in nested_txns(request) for operation in txn.branch(True) + txn.branch(False)
    )
    return any(isinstance(operation, DecodedPut) for operation in operations)
