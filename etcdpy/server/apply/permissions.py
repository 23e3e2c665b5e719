"""Checks the user's permissions when a request is applied.

The check on the proposing member is not final, because that member may not have applied all earlier entries.
The entry carries the user and the auth revision at which the user was authenticated, so every member reaches
the same result here. Requests that are handled locally, and permissions that etcd does not check at apply
time, are checked at the client port instead.
"""

from typing import TYPE_CHECKING, Any, Final

from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedPut, DecodedRange, DecodedTxn
from etcdpy.state.auth import AuthError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.proto import rpc_pb2 as pb
    from etcdpy.state.auth import AuthInfo, AuthStore
    from etcdpy.state.lease import Lessor
    from etcdpy.state.mvcc import Store

# Page size for reading the keys of a lease. Leases with at most this many keys are checked without paging.
LEASE_PAGE_KEYS: Final = 8


class PermissionChecks:
    """Permission checks for each request kind (see `Applier`). Call them only while auth is enabled.

    The checks raise AuthError; see `AuthStore.check_read` and `AuthStore.check_admin` for the subtypes.
    """

    def __init__(self, auth: AuthStore, lessor: Lessor, store: Store) -> None:
        self._auth = auth
        self._lessor = lessor
        self._store = store

    def check_txn(self, info: AuthInfo, request: DecodedTxn) -> None:
        """Check both branches and all nested Txns.

        The branch that is not taken is checked too, because the response reveals the result of the compares.
        """
        checked_leases: set[int] = set()
        txns = [request]
        for txn in txns:  # The list grows during the loop.
            readable = None
            for compare in txn.compares():
                self._auth.check_read(info, compare.key, compare.range_end)
                readable = None if compare.range_end else compare.key
            for operation in txn.branch(True) + txn.branch(False):
                if isinstance(operation, DecodedPut):
                    self.check_put(info, operation, checked_leases)
                elif isinstance(operation, DecodedDelete):
                    self.check_delete(info, operation)
                elif isinstance(operation, DecodedTxn):
                    txns.append(operation)
                # Most Txns read the key that they compare, and that key has just been checked.
                elif isinstance(operation, DecodedRange) and (
                    operation.range_end or operation.key != readable
                ):
                    self._auth.check_read(info, operation.key, operation.range_end)

    def check_lease(self, info: AuthInfo, lease_id: int) -> None:
        """Check that the user may write all keys attached to a lease, since revoking it deletes them."""
        if not self._auth.is_admin(info):
            self._check_attached(info, lease_id, writes=True)

    def check_lease_keys(self, info: AuthInfo, lease_ids: Iterable[int]) -> None:
        """Check that the user may read all keys of these leases."""
        if not self._auth.is_admin(info):
            for lease_id in lease_ids:
                self._check_attached(info, lease_id, writes=False)

    def _check_attached(self, info: AuthInfo, lease_id: int, *, writes: bool) -> None:
        """Check that the user may access all keys attached to a lease.

        The store returns the keys in order, so keys inside an already permitted range are skipped. The cost
        therefore grows with the number of permissions involved, not with the number of keys.
        """
        auth = self._auth
        lessor = self._lessor
        if lessor.lookup(lease_id) is None:
            return
        if lessor.count_keys(lease_id) <= LEASE_PAGE_KEYS:
            for key in lessor.keys(lease_id):
                auth.permitted_end(info, key, writes=writes)
            return
        start: bytes | None = b""
        while start is not None:
            keys, start = self._store.attached_page(lease_id, start, LEASE_PAGE_KEYS)
            auth.visited += len(keys)
            end = b""
            for key in keys:
                if key >= end:
                    found = auth.permitted_end(info, key, writes=writes)
                    if found is None:
                        return
                    end = found
            if start is not None:
                start = max(start, end)

    def check_admin(self, info: AuthInfo, request: Any) -> None:
        """Check that the user has the root role."""
        self._auth.check_admin(info)

    def check_put(self, info: AuthInfo, request: DecodedPut, checked_leases: set[int] | None = None) -> None:
        """Check permissions for the key, the lease, and the previous value if it is requested."""
        self._auth.check_write(info, request.key)
        if request.lease and (checked_leases is None or request.lease not in checked_leases):
            # A user who attaches a key to a lease must be allowed to revoke the lease.
            self.check_lease(info, request.lease)
            if checked_leases is not None:
                checked_leases.add(request.lease)
        if request.prev_kv:
            self._auth.check_read(info, request.key)

    def check_delete(self, info: AuthInfo, request: DecodedDelete) -> None:
        """Check permissions for the range, and for the previous values if they are requested."""
        self._auth.check_write(info, request.key, request.range_end)
        if request.prev_kv:
            self._auth.check_read(info, request.key, request.range_end)

    def check_revoke(self, info: AuthInfo, request: pb.LeaseRevokeRequest) -> None:
        """Check that the user may delete the keys attached to the lease."""
        self.check_lease(info, request.ID)

    def check_user_get(self, info: AuthInfo, request: pb.AuthUserGetRequest) -> None:
        """Check that the user has the root role or is asking about their own account."""
        try:
            self._auth.check_admin(info)
        except AuthError:
            if request.name != info.username:
                raise

    def check_role_get(self, info: AuthInfo, request: pb.AuthRoleGetRequest) -> None:
        """Check that the user has the root role or the requested role."""
        try:
            self._auth.check_admin(info)
        except AuthError:
            if not self._auth.has_role(info.username, request.role):
                raise
