"""Exceptions of the client: one class for each gRPC status code, with subclasses for some of etcd's errors.

`error.code` is the gRPC status code and `error.text` is the server's message, unchanged. An error has its own
subclass if programs need to distinguish it from other errors with the same code.
"""

from collections.abc import Mapping
from typing import Any, Final, cast

import grpc

Code = grpc.StatusCode


class EtcdError(Exception):
    """Base class of the client's errors.

    Attributes:
        code: the gRPC status code.
        text: the status message, from etcd or from the gRPC library.
        maybe_applied: the request was a write that may or may not have taken effect. The client does not
            retry such a write; check the state before you retry it yourself.
    """

    def __init__(
        self, text: str, code: grpc.StatusCode = Code.UNKNOWN, *, maybe_applied: bool = False
    ) -> None:
        super().__init__(text)
        self.code = code
        self.text = text
        self.maybe_applied = maybe_applied

    def __str__(self) -> str:
        doubt = " (whether it took effect is not known)" if self.maybe_applied else ""
        return f"{self.text or self.code.name}{doubt}"

    def __reduce__(self) -> tuple[object, ...]:
        """Let `pickle` and `copy` bypass `__init__`, whose arguments differ between the subclasses."""
        return _new_error, (type(self), self.args), self.__dict__


def _new_error(kind: type[EtcdError], args: tuple[object, ...]) -> EtcdError:
    return kind.__new__(kind, *args)


class Cancelled(EtcdError):
    """CANCELLED: the request was cancelled, by this client or by the server."""


class InvalidArgument(EtcdError):
    """INVALID_ARGUMENT: the server rejects the request as invalid."""


class DeadlineExceeded(EtcdError):
    """DEADLINE_EXCEEDED: there was no response in time."""


class NotFound(EtcdError):
    """NOT_FOUND: the lease or member does not exist."""


class PermissionDenied(EtcdError):
    """PERMISSION_DENIED: the user lacks the permission."""


class Unauthenticated(EtcdError):
    """UNAUTHENTICATED: the token is not valid and could not be renewed."""


class ResourceExhausted(EtcdError):
    """RESOURCE_EXHAUSTED: the request or the response is too large, or no space is left."""


class FailedPrecondition(EtcdError):
    """FAILED_PRECONDITION: the state of the cluster does not allow the request."""


class OutOfRange(EtcdError):
    """OUT_OF_RANGE: the revision or TTL is not valid."""


class Unimplemented(EtcdError):
    """UNIMPLEMENTED: the server does not implement the RPC."""


class Unavailable(EtcdError):
    """UNAVAILABLE: no endpoint could be reached, or the cluster cannot respond now."""


class DataLoss(EtcdError):
    """DATA_LOSS: the members have different data, or a snapshot or the last copy of a record is damaged."""


class NotSent(Unavailable):
    """No endpoint could be reached, so the request certainly had no effect."""


class NoLeader(Unavailable):
    """The cluster has no leader, or the contacted member does not know the leader."""


class CompactedError(OutOfRange):
    """The revision was compacted, or a watch's cluster has gone back to an earlier revision.

    Attributes:
        compact_revision: the oldest revision that still exists, or 0 if the server did not report it.
    """

    def __init__(self, text: str, code: grpc.StatusCode, *, compact_revision: int = 0) -> None:
        super().__init__(text, code)
        self.compact_revision = compact_revision


class FutureRevision(OutOfRange):
    """The revision does not exist yet."""


class NoSpace(ResourceExhausted):
    """The database exceeds its quota, or the NOSPACE alarm is still active."""


class LeaseNotFound(NotFound):
    """The lease has expired, was revoked, or never existed."""


class LeaseExists(FailedPrecondition):
    """A lease with this id already exists."""


class AuthFailed(InvalidArgument):
    """The user is unknown, or the password is wrong or cannot be read."""


class WatchEnded(EtcdError):
    """The server has cancelled a watch permanently. `text` gives the reason."""


class NotHeld(EtcdError):
    """This client does not hold the lock or the leadership, or has lost it."""

    def __init__(self, text: str) -> None:
        super().__init__(text, Code.FAILED_PRECONDITION)


class Conflict(EtcdError):
    """The conditions failed in every attempt of `transact`, or in a call to a queue item's `done`."""

    def __init__(self, text: str) -> None:
        super().__init__(text, Code.ABORTED)


class BulkWriteError(EtcdError):
    """`put_many` or `delete_many` has failed. Its cause is the first error, whose `code` and `text` it has.

    Attributes:
        written: the keys that were written or deleted. Each key is `str` or `bytes`, as it was passed.
        not_written: the keys that were left as they were.
        unknown: the keys whose request may or may not have taken effect.
    """

    def __init__(
        self, cause: EtcdError, written: list[Any], not_written: list[Any], unknown: list[Any]
    ) -> None:
        super().__init__(cause.text, cause.code, maybe_applied=bool(written or unknown))
        self.written = written
        self.not_written = not_written
        self.unknown = unknown

    def __str__(self) -> str:
        counts = f"{len(self.written)} written, {len(self.not_written)} not, {len(self.unknown)} unknown"
        return f"{self.text or self.code.name} (keys: {counts})"


class InvalidValue(EtcdError, ValueError):
    """A view's value could not be decoded, or `config` found invalid keys. The cause has the reason."""

    def __init__(self, text: str) -> None:
        super().__init__(text, Code.FAILED_PRECONDITION)


class Closed(EtcdError):
    """The client or the watch is closed."""

    def __init__(self, text: str) -> None:
        super().__init__(text, Code.CANCELLED)


class ForkError(Closed):
    """The object belongs to the parent process, or grpcio cannot be used in this child process."""


TEXT_COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"
TEXT_INVALID_TOKEN: Final = "etcdserver: invalid auth token"
TEXT_OLD_AUTH_REVISION: Final = "etcdserver: revision of auth store is old"
TEXT_USER_EMPTY: Final = "etcdserver: user name is empty"
TEXT_AUTH_NOT_ENABLED: Final = "etcdserver: authentication is not enabled"
TEXT_PERMISSION_DENIED: Final = "etcdserver: permission denied"
TEXT_NO_LEADER: Final = "etcdserver: no leader"
# gRPC's text for a response that protobuf cannot decode.
TEXT_UNREADABLE: Final = "Exception deserializing response!"

_BY_CODE: Final[Mapping[grpc.StatusCode, type[EtcdError]]] = {
    Code.CANCELLED: Cancelled,
    Code.INVALID_ARGUMENT: InvalidArgument,
    Code.DEADLINE_EXCEEDED: DeadlineExceeded,
    Code.NOT_FOUND: NotFound,
    Code.PERMISSION_DENIED: PermissionDenied,
    Code.UNAUTHENTICATED: Unauthenticated,
    Code.RESOURCE_EXHAUSTED: ResourceExhausted,
    Code.FAILED_PRECONDITION: FailedPrecondition,
    Code.OUT_OF_RANGE: OutOfRange,
    Code.UNIMPLEMENTED: Unimplemented,
    Code.UNAVAILABLE: Unavailable,
    Code.DATA_LOSS: DataLoss,
}
_BY_TEXT: Final[Mapping[str, type[EtcdError]]] = {
    TEXT_COMPACTED: CompactedError,
    TEXT_NO_LEADER: NoLeader,
    # A Go server that hits the deadline before the client does sends these texts, sometimes with code
    # UNKNOWN.
    "context deadline exceeded": DeadlineExceeded,
    "context canceled": Cancelled,
    "etcdserver: mvcc: required revision is a future revision": FutureRevision,
    "etcdserver: mvcc: database space exceeded": NoSpace,
    "etcdserver: requested lease not found": LeaseNotFound,
    "etcdserver: lease already exists": LeaseExists,
    "etcdserver: authentication failed, invalid user ID or password": AuthFailed,
}
# etcd's gRPC proxy sends errors with code UNKNOWN, so the common key, lease and auth errors are classified by
# their text.
_WITHOUT_CODE: Final[Mapping[str, type[EtcdError]]] = {
    f"etcdserver: {text}": kind
    for kind, texts in {
        InvalidArgument: (
            "key is not provided",
            "key not found",
            "value is provided",
            "lease is provided",
            "too many operations in txn request",
            "duplicate key given in txn request",
            "request is too large",
            "user name is empty",
            "role name is empty",
            "invalid auth management",
        ),
        FailedPrecondition: (
            "user name already exists",
            "user name not found",
            "role name already exists",
            "role name not found",
            "role is not granted to the user",
            "permission is not granted to the role",
        ),
        OutOfRange: ("too large lease TTL",),
        PermissionDenied: ("permission denied",),
        Unauthenticated: ("invalid auth token",),
    }.items()
    for text in texts
}
# Prefixes of the messages that grpcio reports when an RPC was never sent because there was no connection.
# Errors on an established connection have different messages.
_NOT_SENT: Final = (
    "failed to connect to all addresses",
    "connections to all backends failing",
    "errors resolving ",
    "DNS resolution failed",
    "empty address list",
    "no address",
)


def error_from_status(code: grpc.StatusCode, text: str, *, maybe_applied: bool = False) -> EtcdError:
    """Return the exception for a gRPC status."""
    kind = _BY_TEXT.get(text) or _BY_CODE.get(code) or _WITHOUT_CODE.get(text, EtcdError)
    if kind is Unavailable and text.startswith(_NOT_SENT):
        kind = NotSent
    error = kind(text, code)
    error.maybe_applied = maybe_applied and kind is not NotSent
    return error


def error_from_rpc(error: grpc.RpcError) -> EtcdError:
    """Return the exception for an error raised by `grpc` or `grpc.aio`."""
    call = cast("grpc.Call", error)
    code = call.code()
    return error_from_status(
        code if isinstance(code, grpc.StatusCode) else Code.UNKNOWN, call.details() or ""
    )
