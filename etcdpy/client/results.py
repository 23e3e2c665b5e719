"""Result types of the client: dataclasses made from protobuf responses."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb


@dataclass(slots=True)
class Header:
    """The member that responded, and its state at that time.

    Attributes:
        revision: the store's revision. It grows by one with each write or transaction that changes a key.
        raft_term: the Raft term, which grows with each election in the cluster.
    """

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int


@dataclass(slots=True)
class KeyValue:
    """A key-value pair at some revision.

    Attributes:
        create_revision, mod_revision: the revisions at which the key was created and last written.
        version: the number of writes since the key was created, starting at 1.
        lease: the id of the lease that the key is attached to; 0 for none.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


@dataclass(slots=True)
class GetResult:
    """The result of a get. Iterating over it yields the key-value pairs. An empty result is falsy.

    Attributes:
        kvs: the key-value pairs, in the requested order.
        count: the number of keys in the range, regardless of `limit`.
        more: whether keys were omitted because of `limit`.
    """

    header: Header
    kvs: list[KeyValue]
    count: int
    more: bool

    @property
    def kv(self) -> KeyValue | None:
        """The first key-value pair, or None if the result is empty."""
        return self.kvs[0] if self.kvs else None

    @property
    def value(self) -> bytes | None:
        """The value of the first key, or None if the result is empty."""
        return self.kvs[0].value if self.kvs else None

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.kvs)

    def __len__(self) -> int:
        return len(self.kvs)


@dataclass(slots=True)
class PutResult:
    """The result of a put. The revision of the write is `header.revision`.

    Attributes:
        prev_kv: the previous key-value pair, if `prev_kv=True` was passed and the key existed.
    """

    header: Header
    prev_kv: KeyValue | None


@dataclass(slots=True)
class DeleteResult:
    """The result of a delete.

    Attributes:
        deleted: the number of deleted keys; 0 if none existed.
        prev_kvs: the deleted keys, if `prev_kv=True` was passed.
    """

    header: Header
    deleted: int
    prev_kvs: list[KeyValue]


@dataclass(slots=True)
class BulkResult:
    """The result of `put_many` or `delete_many`.

    Attributes:
        revision: the first revision that has all the changes; 0 if no key was given.
        count: the number of keys that were written or deleted.
    """

    revision: int
    count: int


@dataclass(slots=True)
class TxnResult:
    """The result of a transaction. Iterating yields its `results`.

    Attributes:
        succeeded: whether all conditions held, so that `then` was run instead of `otherwise`.
        results: a `GetResult`, `PutResult`, `DeleteResult` or `TxnResult` for each operation that was run.
    """

    header: Header
    succeeded: bool
    results: list[Result]

    def __iter__(self) -> Iterator[Result]:
        return iter(self.results)


Result = GetResult | PutResult | DeleteResult | TxnResult


@dataclass(slots=True)
class Event:
    """A change to a single key. For a deletion, `kv` contains only `key` and `mod_revision`."""

    type: Literal["put", "delete"]
    kv: KeyValue
    prev_kv: KeyValue | None

    @property
    def key(self) -> bytes:
        """The changed key."""
        return self.kv.key

    @property
    def value(self) -> bytes:
        """The new value; empty for a deletion."""
        return self.kv.value

    @property
    def revision(self) -> int:
        """The revision of the change."""
        return self.kv.mod_revision


@dataclass(slots=True)
class Batch:
    """The events of one or more complete revisions, in order. `revision` is the last revision covered.

    An empty batch means that there were no further events up to that revision.
    """

    revision: int
    events: list[Event]


def header_from(message: pb.ResponseHeader) -> Header:
    """Return the header of a response."""
    return Header(message.cluster_id, message.member_id, message.revision, message.raft_term)


def key_value(message: kv_pb2.KeyValue) -> KeyValue:
    return KeyValue(
        message.key,
        message.value,
        message.create_revision,
        message.mod_revision,
        message.version,
        message.lease,
    )


def event(message: kv_pb2.Event) -> Event:
    return Event(
        "delete" if message.type == kv_pb2.Event.DELETE else "put",
        key_value(message.kv),
        key_value(message.prev_kv) if message.HasField("prev_kv") else None,
    )


def get_result(response: pb.RangeResponse) -> GetResult:
    return GetResult(
        header_from(response.header), [key_value(kv) for kv in response.kvs], response.count, response.more
    )


def put_result(response: pb.PutResponse) -> PutResult:
    prev_kv = key_value(response.prev_kv) if response.HasField("prev_kv") else None
    return PutResult(header_from(response.header), prev_kv)


def delete_result(response: pb.DeleteRangeResponse) -> DeleteResult:
    return DeleteResult(
        header_from(response.header), response.deleted, [key_value(kv) for kv in response.prev_kvs]
    )


def txn_result(response: pb.TxnResponse) -> TxnResult:
    """Convert a Txn response. Nested results have incomplete headers, because etcd sends them that way."""
    return TxnResult(
        header_from(response.header),
        response.succeeded,
        [_result(operation_response) for operation_response in response.responses],
    )


def _result(response: pb.ResponseOp) -> Result:
    match response.WhichOneof("response"):
        case "response_range":
            return get_result(response.response_range)
        case "response_put":
            return put_result(response.response_put)
        case "response_delete_range":
            return delete_result(response.response_delete_range)
        case _:
            return txn_result(response.response_txn)
