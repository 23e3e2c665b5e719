"""The origin of restored data, and the rule by which two members decide whether to refuse each other.

A restored member has the IDs and the first log entries of the cluster from before the restore. It has no
history ID until a request is committed. Raft would let the old leader append its log to the restored data.
So a restore records an *origin*, a digest of the restored content (`operations.offline.content_digest`).

An origin causes a refusal only while the restored member is *strict*, which `server.member.history_id`
decides. Later it cannot be strict, because members of its own cluster may lack the origin: those that were
imported from etcd, or that received their snapshot from etcd.
Such a member and one that is restored late refuse each other. If it leads, the operator has to move the
leadership, or let the late member join.

An empty member that has bootstrapped beside a restored one is not refused, because a majority of such members
would serve an empty cluster. It stops instead (`PeerApi.stop_beside_restore`).

An old member without a history ID goes unnoticed if it first connects after the restored cluster has
committed a request.
"""

from typing import NamedTuple

# The file in the WAL directory.
ORIGIN_NAME = "origin"
# The row in a restored database's IDENTITY bucket that also stores the origin. It shows whether the file
# belongs to this data.
RESTORED_KEY = b"restored-content"
# A row in the same bucket. It exists if the restore kept the snapshot's revision instead of raising it.
UNBUMPED_KEY = b"restored-without-bump"
ORIGIN_BYTES = 8
NO_ORIGIN = 0


class Lineage(NamedTuple):
    """What a member reports about the source of its data. The default conflicts with nothing.

    Attributes:
        history_id: 0 while it is unknown.
        origin: `NO_ORIGIN` for data that is not known to come from a restore. None for a member that has
            neither an origin nor a request in its log, and for etcd.
        is_strict: whether the member refuses data of another origin, or of none.
    """

    history_id: int = 0
    origin: int | None = None
    is_strict: bool = False

    def conflicts_with(self, other: Lineage) -> bool:
        """Return whether two members must refuse each other. Both get the same result."""
        if self.history_id and other.history_id:
            return self.history_id != other.history_id
        if self.origin is None or other.origin is None:
            return False
        return self.origin != other.origin and (self.is_strict or other.is_strict)


UNKNOWN_LINEAGE = Lineage()
