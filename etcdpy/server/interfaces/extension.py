"""The extension point for adding replicated data to a member. Only the v2 API (`etcdpy.api.v2`) uses it.

The data is stored in the member's backend, modified by log entries, and sent to other members in Raft
snapshots. `Runtime` receives the extension class; nothing else in `server` depends on what it stores.
"""

from collections.abc import Callable

from etcdpy.server.interfaces.errors import NotSupported
from etcdpy.server.interfaces.proposals import Result
from etcdpy.state.cluster.v2_format import dump_store
lazy from etcdpy.proto.etcdserver_pb2 import Request
lazy from etcdpy.state.cluster.membership import BucketWriter, Membership


class CorruptExtension(Exception):
    """The extension's data in the backend cannot be decoded."""


class Extension:
    """An extension's data, stored in a backend. This base class is a no-op extension without data.

    Args:
        buckets: the backend, or a view of it.
        membership: the membership in the same backend.
        replaced: the previous instance, if a received snapshot has replaced the backend.
    """

    def __init__(
        self, buckets: BucketWriter, membership: Membership, replaced: Extension | None = None
    ) -> None:
        self._membership = membership

    @property
    def has_data(self) -> bool:
        """Whether clients have stored anything in the extension."""
        return False

    def apply(self, request: Request) -> Result:
        """Apply a request from the log. All members must get the same data and the same result."""
        return Result(error=NotSupported(request.Method))

    def due_entry(self, now: float) -> Callable[[int], bytes] | None:
        """If the leader must propose an entry now, return a function that builds it from a request ID."""
        return None

    def snapshot_data(self) -> bytes:
        """Return the data for a Raft snapshot: the membership, and everything that the extension stores."""
        return dump_store(self._membership.state())

    @staticmethod
    def import_snapshot(data: bytes, buckets: BucketWriter) -> None:
        """Import the extension's part of a Raft snapshot's data into an empty backend."""
