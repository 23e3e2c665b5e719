"""The space quota: estimates the size of requests and rejects those that do not fit.

The estimates are the same as etcd's. They do not have to be exact, but they must be the same in every
release, because a NOSPACE alarm from one member stops writes in the whole cluster.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.kv_requests import DecodedPut, DecodedTxn

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.proto import rpc_pb2 as pb

    SizedRequest = DecodedPut | DecodedTxn | pb.LeaseGrantRequest

KEY_OVERHEAD_BYTES: Final = 256
LEASE_OVERHEAD_BYTES: Final = 64
# In bbolt's pages, a record takes at most about this multiple of its estimate.
PADDING_FACTOR_MAX: Final = 2
QUOTA_BYTES_DEFAULT: Final = 2 * 1024**3
# Upper bound on the size of any request. Size estimates are skipped while the free quota exceeds this.
REQUEST_BYTES_MAX: Final = 512 * 1024**2


class Quota:
    """The quota of one backend. `refresh` updates the cached backend size, which includes unflushed records.

    Attributes:
        limit_bytes: negative for no quota. Passing 0 to the constructor selects etcd's default of 2 GiB.
        fits_any_request: whether there is enough free quota to skip the per-request check.
    """

    def __init__(self, limit_bytes: int, size_bytes: Callable[[], int]) -> None:
        self.limit_bytes = limit_bytes or QUOTA_BYTES_DEFAULT
        self._size_bytes = size_bytes
        self.refresh()

    def refresh(self) -> None:
        """Update the cached size of the backend."""
        self._size = self._size_bytes()
        self.fits_any_request = self.limit_bytes < 0 or self._size < self.limit_bytes - REQUEST_BYTES_MAX

    def fits(self, request: SizedRequest) -> bool:
        """Whether a request fits within the quota. A request that writes nothing always fits."""
        if self.fits_any_request:
            return True
        size = estimate_size(request)
        # Assume the worst until the next refresh. Otherwise a burst would be checked against one old size.
        self._size += PADDING_FACTOR_MAX * size
        if size == 0 or self._size < self.limit_bytes:
            return True
        # Only the current size may reject a request and raise an alarm.
        self.refresh()
        fits = self._size + size < self.limit_bytes
        self._size += PADDING_FACTOR_MAX * size
        return fits


def estimate_size(request: SizedRequest) -> int:
    """Return the bytes that a request may add to the backend."""
    if isinstance(request, DecodedPut):
        return KEY_OVERHEAD_BYTES + len(request.key) + len(request.value)
    return _txn_size(request) if isinstance(request, DecodedTxn) else LEASE_OVERHEAD_BYTES


def _txn_size(request: DecodedTxn) -> int:
    """Return the size of the larger branch, including nested Txns. Deep nesting rules out recursion."""
    # Each Txn has two slots in `sizes`, one per branch. `owners` gives the slot of each Txn's parent branch.
    txns = [request]
    owners = [0]
    sizes: list[int] = []
    while len(sizes) < 2 * len(txns):
        txn = txns[len(sizes) // 2]
        for operations in (txn.branch(True), txn.branch(False)):
            size = 0
            for operation in operations:
                if isinstance(operation, DecodedPut):
                    size += estimate_size(operation)
                elif isinstance(operation, DecodedTxn):
                    txns.append(operation)
                    owners.append(len(sizes))
            sizes.append(size)
    for number in range(len(txns) - 1, 0, -1):
        sizes[owners[number]] += max(sizes[2 * number], sizes[2 * number + 1])
    return max(sizes[0], sizes[1])
