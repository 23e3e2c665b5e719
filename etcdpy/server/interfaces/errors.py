"""Errors for rejected requests, named as in etcd, and fatal errors that stop a member.

`etcdpy.api.rpc.grpc.errors` maps them to gRPC codes and messages. An error raised while applying an entry is
the same on every member, except for `UnreadableResponse`, and is returned in the request's `Result`.
"""

from typing import Any

from etcdpy.foundation.advice import SEE_RECOVERY


class ServerError(Exception):
    """Base class for the errors that a member uses to reject a request."""


class InvalidRequest(ServerError):
    """Base class for validation errors, which are detected before the request is proposed."""


class EmptyKey(InvalidRequest):
    """A request, compare or operation has no key."""


class KeyNotFound(InvalidRequest):
    """`ignore_value` or `ignore_lease` is set and the key does not exist, or an operation has no type."""


class ValueProvided(InvalidRequest):
    """A put has both `ignore_value` and a value."""


class LeaseProvided(InvalidRequest):
    """A put has both `ignore_lease` and a lease."""


class TooManyOps(InvalidRequest):
    """A Txn has more compares or operations than `--max-txn-ops`."""


class TxnTooDeep(InvalidRequest):
    """A Txn contains more levels of nested Txns than `TXN_LEVELS_MAX`."""


class DuplicateKey(InvalidRequest):
    """A Txn puts a key twice, or puts a key that it also deletes."""


class InvalidSortOption(InvalidRequest):
    """The sort order or sort target is not a valid enum value."""


class InvalidClientApiVersion(InvalidRequest):
    """The `client-api-version` metadata is not valid UTF-8."""


class RequestTooLarge(ServerError):
    """The Raft request would be larger than `--max-request-bytes`."""


class TooManyRequests(ServerError):
    """Too many committed entries are waiting to be applied."""


class NoSpace(ServerError):
    """The quota is exceeded, or the NOSPACE alarm is active."""


class AppliedWithoutSpace(NoSpace):
    """A write has exceeded this member's quota. It was applied anyway, to match the members with more space.

    Attributes:
        response: what the write has done. Its large ranges cannot be read.
    """

    def __init__(self, response: Any = None) -> None:
        super().__init__()
        self.response = response


class NoRoomToDelete(ServerError):
    """The tombstones of a large delete would fill the volume. etcd has no such error."""

    def __init__(self, keys_max: int) -> None:
        super().__init__(
            "etcdserver: not enough disk space to delete so many keys at once: "
            f"delete about {keys_max} at a time and compact after each delete, or free some space"
        )


class Corrupt(ServerError):
    """The CORRUPT alarm is active."""


class Damaged(ServerError):
    """This member's database is damaged, and clients should use another member. etcd has no such error."""


class Outvoted(Damaged):
    """A majority has other data than this member, and clients should use another member."""


class Undecided(Damaged):
    """Another voter has other data than this member, and no majority decides which is right."""


class FlushStalled(ServerError):
    """A flush of this member's database hangs, and writes should go to another member."""


class DataLoss(ServerError):
    """The request needs damaged data, and no healthy member is reachable. The message says which data."""


class UnreadableResponse(ServerError):
    """A request was applied, but its response needs damaged data. Only this member has that result."""

    def __init__(self, cause: Exception) -> None:
        super().__init__(f"the request was applied, but {cause}")
        self.cause = cause


class NotSupported(ServerError):
    """This member does not support the request. Clients receive Unimplemented."""


class NoLeader(ServerError):
    """No leader is known."""


class NotLeader(ServerError):
    """Only the leader can do this, and this member is not the leader."""


class LeaderChanged(ServerError):
    """The leader changed while the request was waiting."""


class NotCapable(ServerError):
    """This release does not support the cluster version."""


class Stopped(ServerError):
    """The member is stopping."""


class ProposalDropped(ServerError):
    """Raft dropped a proposal because leadership is being transferred or the uncommitted log is full."""


class Timeout(ServerError):
    """The request was not applied within the request timeout."""


class TimeoutDueToLeaderFail(Timeout):
    """A request was lost in a leader failure or timed out around an election. It may still be applied."""


class TimeoutDueToConnectionLost(Timeout):
    """A request timed out while the connection to the leader or to a quorum was down."""


class TimeoutLeaderTransfer(Timeout):
    """A leadership transfer did not finish before the caller's deadline."""


class CallerCanceled(ServerError):
    """The client cancelled the request before Raft accepted it."""


class CallerDeadline(ServerError):
    """The client's deadline passed before Raft accepted the request."""


class NotSupportedForLearner(ServerError):
    """A learner does not serve this RPC."""


class BadLeaderTransferee(ServerError):
    """The target of MoveLeader is a learner or not a member."""


class UnknownMethod(ServerError):
    """The request's action is not a valid enum value."""


class Unhealthy(ServerError):
    """Too few members are connected for a membership change."""


class MemberNotEnoughStarted(ServerError):
    """A membership change would leave fewer started members than a quorum."""


class MemberBadUrls(ServerError):
    """A membership change has a missing or invalid peer URL."""


class LearnerNotReady(ServerError):
    """A learner cannot be promoted, because it is behind the leader or does not respond to it."""


class WrongDowngradeVersionFormat(ServerError):
    """The downgrade target is not a valid version number."""


class InvalidDowngradeTargetVersion(ServerError):
    """The downgrade target is not one minor version below the cluster version."""


class ClusterVersionUnavailable(ServerError):
    """The cluster has no version yet."""


class DowngradeInProcess(ServerError):
    """A downgrade is already enabled."""


class PermanentlyRemoved(Exception):
    """The cluster has removed this member. The member exits, and its data is no longer needed."""

    def __init__(self) -> None:
        super().__init__("the member has been permanently removed from the cluster")


class UnreadableEntry(Exception):
    """This member cannot apply a committed entry. Skipping the entry would make the members diverge."""

    def __init__(self, index: int, term: int, reason: Exception) -> None:
        super().__init__(
            f"cannot read the entry with index {index} and term {term}: {reason}. Start a release of etcdpy "
            "that supports this request. Otherwise move this member's data away and add it again with "
            f"--join, or, if it is the only one, run `etcdpyutl recover --in-place`. {SEE_RECOVERY}"
        )
