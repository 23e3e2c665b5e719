"""Converts exceptions from all packages into gRPC statuses.

etcd clients match on the error text, so the codes and texts are exactly etcd's. `to_rpc_error` looks up an
exception by its class. As in etcd, an exception that is not in the table becomes Unknown with its own
message.
"""

from enum import IntEnum

from google.protobuf.message import DecodeError

from etcdpy.server.apply.request_checks import TXN_LEVELS_MAX
from etcdpy.server.interfaces import errors
from etcdpy.state import cluster, lease, mvcc
from etcdpy.state.auth import errors as auth
from etcdpy.state.cluster import membership
from etcdpy.storage import backend

# The length prefix of a gRPC message is 32 bits wide.
REPLY_BYTES_MAX = (1 << 32) - 1


class Code(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


# Go's names for the status codes. They appear in metrics and in the cancel reason of a rejected watch.
GO_NAMES = {code: "".join(word.capitalize() for word in code.name.split("_")) for code in Code} | {
    Code.OK: "OK"
}


class RpcError(Exception):
    """A gRPC status with its message, usually an error."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        """Format the status like Go. etcd sends this text in `cancel_reason`."""
        return f"rpc error: code = {GO_NAMES[self.code]} desc = {self.message}"


class Unprocessed(RpcError):
    """The status of a call that has had no effect, and that its client should send to another member.

    Use it only before any part of the call was proposed or answered, because clients then repeat even a
    write.

    Attributes:
        ends_connection: also take this member out of the client's rotation (`rpc.port.redirection`).
    """

    def __init__(self, cause: Exception, *, ends_connection: bool) -> None:
        status = to_rpc_error(cause)
        super().__init__(status.code, status.message)
        self.ends_connection = ends_connection


# The exceptions that a request can cause in a service. Anything else is a bug and must not become a response.
FAULTS: tuple[type[Exception], ...] = (
    RpcError,
    errors.ServerError,
    auth.AuthError,
    mvcc.MvccError,
    lease.LeaseError,
    backend.BackendClosed,
    *backend.READ_ERRORS,
    membership.MembershipError,
    cluster.BadUrl,
    DecodeError,
)

_INVALID = Code.INVALID_ARGUMENT
_FAILED = Code.FAILED_PRECONDITION
_UNAVAILABLE = Code.UNAVAILABLE
_UNKNOWN = Code.UNKNOWN

TABLE: dict[type[Exception], tuple[Code, str]] = {
    # Requests and MVCC.
    errors.EmptyKey: (_INVALID, "etcdserver: key is not provided"),
    errors.KeyNotFound: (_INVALID, "etcdserver: key not found"),
    errors.ValueProvided: (_INVALID, "etcdserver: value is provided"),
    errors.LeaseProvided: (_INVALID, "etcdserver: lease is provided"),
    errors.TooManyOps: (_INVALID, "etcdserver: too many operations in txn request"),
    errors.TxnTooDeep: (
        _INVALID,
        f"etcdserver: txns are nested more than {TXN_LEVELS_MAX} levels deep",
    ),
    errors.DuplicateKey: (_INVALID, "etcdserver: duplicate key given in txn request"),
    errors.InvalidClientApiVersion: (_INVALID, "etcdserver: invalid client api version"),
    errors.InvalidSortOption: (_INVALID, "etcdserver: invalid sort option"),
    mvcc.Compacted: (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"),
    mvcc.FutureRevision: (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
    errors.NoSpace: (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    errors.RequestTooLarge: (_INVALID, "etcdserver: request is too large"),
    # etcd declares ResourceExhausted for this error and FailedPrecondition for MemberNotEnoughStarted. But it
    # returns both as client library errors, which carry no gRPC status, so clients see Unknown.
    errors.TooManyRequests: (_UNKNOWN, "etcdserver: too many requests"),
    # Lease and watch.
    lease.LeaseNotFound: (Code.NOT_FOUND, "etcdserver: requested lease not found"),
    lease.LeaseExists: (_FAILED, "etcdserver: lease already exists"),
    lease.LeaseTTLTooLarge: (Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"),
    lease.NotPrimary: (_UNKNOWN, "not a primary lessor"),
    # Membership.
    membership.MemberExists: (_FAILED, "etcdserver: member ID already exist"),
    membership.PeerUrlExists: (_FAILED, "etcdserver: Peer URLs already exists"),
    errors.MemberNotEnoughStarted: (
        _UNKNOWN,
        "etcdserver: re-configuration failed due to not enough started members",
    ),
    errors.MemberBadUrls: (_INVALID, "etcdserver: given member URLs are invalid"),
    cluster.BadUrl: (_INVALID, "etcdserver: given member URLs are invalid"),
    membership.MemberNotFound: (Code.NOT_FOUND, "etcdserver: member not found"),
    membership.MemberRemoved: (Code.NOT_FOUND, "etcdserver: member not found"),
    membership.MemberNotLearner: (_FAILED, "etcdserver: can only promote a learner member"),
    errors.LearnerNotReady: (
        _FAILED,
        "etcdserver: can only promote a learner member which is in sync with leader",
    ),
    membership.TooManyLearners: (_FAILED, "etcdserver: too many learner members in cluster"),
    errors.Unhealthy: (_UNAVAILABLE, "etcdserver: unhealthy cluster"),
    errors.NotSupportedForLearner: (_FAILED, "etcdserver: rpc not supported for learner"),
    errors.BadLeaderTransferee: (_FAILED, "etcdserver: bad leader transferee"),
    errors.NotLeader: (_FAILED, "etcdserver: not leader"),
    # Auth.
    auth.RootUserNotExist: (_FAILED, "etcdserver: root user does not exist"),
    auth.RootRoleNotExist: (_FAILED, "etcdserver: root user does not have root role"),
    auth.UserAlreadyExist: (_FAILED, "etcdserver: user name already exists"),
    auth.UserEmpty: (_INVALID, "etcdserver: user name is empty"),
    auth.UserNotFound: (_FAILED, "etcdserver: user name not found"),
    auth.RoleAlreadyExist: (_FAILED, "etcdserver: role name already exists"),
    auth.RoleNotFound: (_FAILED, "etcdserver: role name not found"),
    auth.RoleEmpty: (_INVALID, "etcdserver: role name is empty"),
    auth.AuthFailed: (_INVALID, "etcdserver: authentication failed, invalid user ID or password"),
    auth.PermissionNotGiven: (_INVALID, "etcdserver: permission not given"),
    auth.PermissionDenied: (Code.PERMISSION_DENIED, "etcdserver: permission denied"),
    auth.RoleNotGranted: (_FAILED, "etcdserver: role is not granted to the user"),
    auth.PermissionNotGranted: (_FAILED, "etcdserver: permission is not granted to the role"),
    auth.AuthNotEnabled: (_FAILED, "etcdserver: authentication is not enabled"),
    auth.InvalidAuthToken: (Code.UNAUTHENTICATED, "etcdserver: invalid auth token"),
    auth.InvalidAuthMgmt: (_INVALID, "etcdserver: invalid auth management"),
    auth.AuthOldRevision: (_INVALID, "etcdserver: revision of auth store is old"),
    auth.NoPasswordUser: (
        _UNKNOWN,
        "auth: authentication failed, password was given for no password user",
    ),
    auth.PasswordTooLong: (_UNKNOWN, "bcrypt: password length exceeds 72 bytes"),
    auth.VerifyOnlyKey: (_UNKNOWN, "auth: token signing attempted with verify-only key"),
    auth.TokenNotSigned: (_UNKNOWN, "key is invalid"),
    # Cluster state and timeouts.
    errors.NoLeader: (_UNAVAILABLE, "etcdserver: no leader"),
    errors.LeaderChanged: (_UNAVAILABLE, "etcdserver: leader changed"),
    errors.NotCapable: (_FAILED, "etcdserver: not capable"),
    errors.Stopped: (_UNAVAILABLE, "etcdserver: server stopped"),
    backend.BackendClosed: (_UNAVAILABLE, "etcdserver: server stopped"),
    errors.Timeout: (_UNAVAILABLE, "etcdserver: request timed out"),
    errors.TimeoutDueToLeaderFail: (
        _UNAVAILABLE,
        "etcdserver: request timed out, possibly due to previous leader failure",
    ),
    errors.TimeoutDueToConnectionLost: (
        _UNAVAILABLE,
        "etcdserver: request timed out, possibly due to connection lost",
    ),
    errors.TimeoutLeaderTransfer: (
        _UNKNOWN,
        "etcdserver: request timed out, leader transfer took too long",
    ),
    errors.Corrupt: (Code.DATA_LOSS, "etcdserver: corrupt cluster"),
    errors.Damaged: (_UNAVAILABLE, "etcdserver: this member's database is damaged; use another member"),
    errors.Outvoted: (
        _UNAVAILABLE,
        "etcdserver: this member's data differs from the majority's; use another member",
    ),
    errors.Undecided: (
        _UNAVAILABLE,
        "etcdserver: this member's data differs from a peer's, and no majority decides; "
        "start the members that are down, or run `etcdpyctl doctor`",
    ),
    errors.FlushStalled: (_UNAVAILABLE, "etcdserver: the database's flush has stalled; use another member"),
    errors.CallerCanceled: (Code.CANCELED, "context canceled"),
    errors.CallerDeadline: (Code.DEADLINE_EXCEEDED, "context deadline exceeded"),
    errors.ProposalDropped: (_UNKNOWN, "raft proposal dropped"),
    # Downgrade.
    errors.WrongDowngradeVersionFormat: (_INVALID, "etcdserver: wrong downgrade target version format"),
    errors.InvalidDowngradeTargetVersion: (_INVALID, "etcdserver: invalid downgrade target version"),
    errors.ClusterVersionUnavailable: (
        _FAILED,
        "etcdserver: cluster version not found during downgrade",
    ),
    errors.DowngradeInProcess: (_FAILED, "etcdserver: cluster has a downgrade job in progress"),
    errors.UnknownMethod: (_UNKNOWN, "etcdserver: unknown method"),
}
TABLE[errors.AppliedWithoutSpace] = TABLE[errors.NoSpace]

# Status codes for errors that etcd does not have. The message comes from the exception.
_OWN_CODES: dict[type[Exception], Code] = {
    auth.NameTooLong: _INVALID,
    errors.NoRoomToDelete: Code.RESOURCE_EXHAUSTED,
}

# Error texts from Go's protobuf library.
_BAD_UTF8 = "string field contains invalid UTF-8"
_BAD_MESSAGE = "proto: cannot parse invalid wire-format data"


def to_rpc_error(error: Exception, *, in_stream: bool = False) -> RpcError:
    """Convert an exception to a gRPC status. `in_stream` selects grpc-go's wording for stream errors."""
    if isinstance(error, RpcError):
        return error
    row = TABLE.get(type(error))
    if row is not None:
        return RpcError(*row)
    if type(error) in _OWN_CODES:
        return RpcError(_OWN_CODES[type(error)], str(error))
    if isinstance(error, errors.DataLoss):
        return RpcError(Code.DATA_LOSS, f"etcdserver: {error}")
    if isinstance(error, errors.NotSupported):
        return RpcError(Code.UNIMPLEMENTED, f"etcdserver: not supported: {error}")
    if isinstance(error, DecodeError):
        reason = _BAD_UTF8 if "utf-8" in str(error).lower() else _BAD_MESSAGE
        what = "failed to unmarshal the received message" if in_stream else "error unmarshalling request"
        return RpcError(Code.INTERNAL, f"grpc: {what}: {reason}")
    return RpcError(Code.UNKNOWN, str(error))


def unknown_path(path: str, services: frozenset[str]) -> RpcError:
    """Return grpc-go's error for a path that matches no method."""
    service, separator, method = path.removeprefix("/").rpartition("/")
    if not path.startswith("/") or not separator:
        return RpcError(Code.UNIMPLEMENTED, f'malformed method name: "{path}"')
    if service not in services:
        return RpcError(Code.UNIMPLEMENTED, f"unknown service {service}")
    return RpcError(Code.UNIMPLEMENTED, f"unknown method {method} for service {service}")


def reply_too_large(size: int) -> RpcError:
    """Return grpc-go's error for a response that is too large to send."""
    return RpcError(
        Code.RESOURCE_EXHAUSTED, f"trying to send message larger than max ({size} vs. {REPLY_BYTES_MAX})"
    )


def message_too_large(size: int, size_max: int) -> RpcError:
    """Return grpc-go's error for a received message that is too large."""
    return RpcError(
        Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {size_max})"
    )


CALLER_CANCELED = RpcError(*TABLE[errors.CallerCanceled])
CALLER_DEADLINE = RpcError(*TABLE[errors.CallerDeadline])
