"""Builds operations (get, put, delete, txn, compact), to be run by a client or inside a transaction.

>>> from etcdpy.client import op
>>> op.put("greeting", "hello").writes
True
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, Generic, Literal, Protocol, SupportsIndex, TypeVar

from etcdpy.client import rpcs
from etcdpy.client.compare import Compare
from etcdpy.client.keys import Key, Keys, as_bytes, bounds
from etcdpy.client.results import (
    DeleteResult,
    GetResult,
    Header,
    PutResult,
    TxnResult,
    delete_result,
    get_result,
    header_from,
    put_result,
    txn_result,
)
from etcdpy.proto import rpc_pb2 as pb

SortBy = Literal["key", "version", "create", "mod", "value"]

_SORT_TARGETS: Final[dict[SortBy, pb.RangeRequest.SortTarget]] = {
    "key": pb.RangeRequest.KEY,
    "version": pb.RangeRequest.VERSION,
    "create": pb.RangeRequest.CREATE,
    "mod": pb.RangeRequest.MOD,
    "value": pb.RangeRequest.VALUE,
}
# Iterable types that could be mistaken for a list of operations. Without this check, an empty result from
# `client.get` would be accepted silently.
_ITERABLE_MISTAKES: Final = (str, bytes, GetResult, TxnResult)


class Keep(Enum):
    """The type of `KEEP`, with which `put` leaves a key's value or lease as it is."""

    KEEP = "keep"


KEEP: Final = Keep.KEEP


# pyright would infer that a dataclass is invariant, because of its `__replace__`.
T = TypeVar("T", covariant=True)


@dataclass(frozen=True, slots=True)
class Operation(Generic[T]):  # noqa: UP046
    """An unsent request, and the function that parses its response.

    Attributes:
        writes: whether the request can change state. A write is not retried if it may have taken effect.
    """

    rpc: rpcs.UnaryRpc[Any, Any]
    request: Any
    parse: Callable[[Any], T]
    writes: bool
    _namespaces: tuple[bytes, ...] = ()

    def _check_namespace(self, prefix: bytes) -> None:
        """Raise ValueError if a client with this prefix would look for a lock under another key."""
        for namespace in self._namespaces:
            if namespace != prefix:
                raise ValueError(
                    f"the condition belongs to a client with the namespace {namespace!r}, and this one has "
                    f"{prefix!r}; take the lock and run the transaction with the same client"
                )


class KeyOperation(Operation[T]):
    """An operation that can be part of a transaction."""

    __slots__ = ()


def get(
    keys: Keys,
    *,
    limit: int = 0,
    revision: int = 0,
    sort_by: SortBy | None = None,
    descending: bool = False,
    serializable: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
) -> KeyOperation[GetResult]:
    """Read a key or a range of keys.

    Args:
        keys: a key, or the result of `prefix`, `between` or `from_key`.
        limit: the maximum number of keys to return; 0 for all.
        revision: read the keys as they were at this revision; 0 for the current revision.
        sort_by: the field to sort by. The default is the key.
        descending: sort in descending order.
        serializable: read the contacted member's local state, which may be stale.
        keys_only: return the keys without their values.
        count_only: return only the number of keys.
        min_mod_revision, max_mod_revision: return only keys last written between these revisions.
        min_create_revision, max_create_revision: return only keys created between these revisions.

    Raises:
        CompactedError: the revision was compacted.
        FutureRevision: the revision does not exist yet.
    """
    key, range_end = bounds(keys)
    if sort_by and sort_by not in _SORT_TARGETS:
        raise ValueError(f"`sort_by` is one of {', '.join(_SORT_TARGETS)}, not {sort_by!r}")
    # Setting a field costs CPU time even if the value is the default, so set rare fields only when needed.
    request = pb.RangeRequest(key=key, range_end=range_end)
    if limit or revision or serializable or keys_only or count_only:
        request.MergeFrom(
            pb.RangeRequest(
                limit=limit,
                revision=revision,
                serializable=serializable,
                keys_only=keys_only,
                count_only=count_only,
            )
        )
    if sort_by is not None or descending:
        request.sort_order = pb.RangeRequest.DESCEND if descending else pb.RangeRequest.ASCEND
        request.sort_target = _SORT_TARGETS[sort_by or "key"]
    if min_mod_revision or max_mod_revision or min_create_revision or max_create_revision:
        request.MergeFrom(
            pb.RangeRequest(
                min_mod_revision=min_mod_revision,
                max_mod_revision=max_mod_revision,
                min_create_revision=min_create_revision,
                max_create_revision=max_create_revision,
            )
        )
    return KeyOperation(rpcs.RANGE, request, get_result, writes=False)


def put(
    key: Key,
    value: str | bytes | Keep,
    *,
    lease: SupportsLease | int | Keep | None = None,
    prev_kv: bool = False,
) -> KeyOperation[PutResult]:
    """Write a key.

    Args:
        value: `op.KEEP` keeps the current value.
        lease: the lease to attach the key to, as an id or as a `Lease`. None or 0 means no lease, and
            `op.KEEP` keeps the key's current lease.
        prev_kv: return the previous key-value pair.

    Raises:
        LeaseNotFound: the lease does not exist.
        InvalidArgument: `value` or `lease` is `op.KEEP`, but the key does not exist.
    """
    given: object = value
    if given is None:
        raise TypeError("a value is str or bytes, not None; pass `op.KEEP` to keep the current value")
    request = pb.PutRequest(
        key=as_bytes(key),
        value=b"" if value is KEEP else as_bytes(value),
        lease=0 if lease is None or lease is KEEP else lease_id(lease),
        prev_kv=prev_kv,
        ignore_value=value is KEEP,
        ignore_lease=lease is KEEP,
    )
    return KeyOperation(rpcs.PUT, request, put_result, writes=True)


def delete(keys: Keys, *, prev_kv: bool = False) -> KeyOperation[DeleteResult]:
    """Delete a key or a range of keys. If `prev_kv` is set, return the deleted key-value pairs."""
    key, range_end = bounds(keys)
    request = pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)
    return KeyOperation(rpcs.DELETE_RANGE, request, delete_result, writes=True)


def txn(
    when: Compare | Iterable[Compare] = (),
    then: KeyOperation[object] | Iterable[KeyOperation[object]] = (),
    otherwise: KeyOperation[object] | Iterable[KeyOperation[object]] = (),
) -> KeyOperation[TxnResult]:
    """Run `then` if all conditions hold, or `otherwise` if any fails, atomically and at one revision.

    Args:
        when: conditions built by the functions of `etcdpy.client.compare`.
        then, otherwise: operations built by `op.get`, `op.put`, `op.delete` and `op.txn`.
    """
    request = pb.TxnRequest()
    conditions = _as_list(when, Compare, "conditions of `compare`")
    request.compare.extend(condition.message for condition in conditions)
    namespaces = [condition._namespace for condition in conditions if condition._namespace is not None]
    operations: list[KeyOperation[object]] = []
    for branch, into in ((then, request.success), (otherwise, request.failure)):
        for operation in _as_list(branch, KeyOperation, "`op.get`, `op.put`, `op.delete` and `op.txn`"):
            operations.append(operation)
            namespaces += operation._namespaces
            into.append(_request_op(operation))
    writes = any(operation.writes for operation in operations)
    return KeyOperation(rpcs.TXN, request, txn_result, writes, tuple(namespaces))


def compact(revision: int, *, physical: bool = False) -> Operation[Header]:
    """Delete the history before a revision. If `physical` is set, wait until the space has been freed.

    Raises:
        CompactedError: the revision has already been compacted.
        FutureRevision: the revision does not exist yet.
    """
    request = pb.CompactionRequest(revision=revision, physical=physical)
    return Operation(rpcs.COMPACT, request, lambda response: header_from(response.header), writes=True)


class SupportsLease(Protocol):
    """Any object whose `id` is a lease id."""

    @property
    def id(self) -> int:
        """The lease's id."""
        ...


def lease_id(lease: SupportsLease | int) -> int:
    """Return the id of a lease that was given as an id or as an object."""
    found = getattr(lease, "id", lease)
    if not isinstance(found, (int, SupportsIndex)):  # `int` first: protocol checks are slow
        raise TypeError(f"a lease is a `Lease` or its id as an int, not {lease!r}")
    return int(found)


def _as_list[T](given: object, kind: type[T], expected: str) -> list[T]:
    """Normalize one or several conditions or operations to a list. Raises TypeError for other types."""
    parts: list[Any] = (
        list(given) if isinstance(given, Iterable) and not isinstance(given, _ITERABLE_MISTAKES) else [given]
    )
    for part in parts:
        if not isinstance(part, kind):
            raise TypeError(f"a transaction takes {expected} here, not {type(part).__name__}")
    return parts


def _request_op(operation: KeyOperation[object]) -> pb.RequestOp:
    match operation.request:
        case pb.RangeRequest():
            return pb.RequestOp(request_range=operation.request)
        case pb.PutRequest():
            return pb.RequestOp(request_put=operation.request)
        case pb.DeleteRangeRequest():
            return pb.RequestOp(request_delete_range=operation.request)
        case _:
            return pb.RequestOp(request_txn=operation.request)
