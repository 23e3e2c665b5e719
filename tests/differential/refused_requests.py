"""A table of requests for keys and leases that a server refuses, and the error of each."""

from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Refusal

if TYPE_CHECKING:
    from google.protobuf.message import Message


REQUEST_BYTES_MAX = 1_572_864  # etcd's default of --max-request-bytes
MESSAGE_BYTES_MAX = REQUEST_BYTES_MAX + 512 * 1024  # the limit of gRPC messages is higher


def put_operation(key: bytes, value: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


def delete_operation(key: bytes, range_end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=range_end))


def success(*operations: pb.RequestOp) -> pb.TxnRequest:
    return pb.TxnRequest(success=operations)


def nested(request: pb.TxnRequest) -> pb.RequestOp:
    return pb.RequestOp(request_txn=request)


def puts(count: int, prefix: bytes = b"n/") -> list[pb.RequestOp]:
    return [put_operation(prefix + b"%d" % number) for number in range(count)]


EMPTY_KEY = Refusal("INVALID_ARGUMENT", "etcdserver: key is not provided")
KEY_NOT_FOUND = Refusal("INVALID_ARGUMENT", "etcdserver: key not found")
VALUE_PROVIDED = Refusal("INVALID_ARGUMENT", "etcdserver: value is provided")
LEASE_PROVIDED = Refusal("INVALID_ARGUMENT", "etcdserver: lease is provided")
TOO_MANY_OPERATIONS = Refusal("INVALID_ARGUMENT", "etcdserver: too many operations in txn request")
DUPLICATE_KEY = Refusal("INVALID_ARGUMENT", "etcdserver: duplicate key given in txn request")
TOO_LARGE = Refusal("INVALID_ARGUMENT", "etcdserver: request is too large")
FUTURE = Refusal("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision")
LEASE_NOT_FOUND = Refusal("NOT_FOUND", "etcdserver: requested lease not found")
TTL_TOO_LARGE = Refusal("OUT_OF_RANGE", "etcdserver: too large lease TTL")


REFUSED: dict[str, tuple[Message, Refusal]] = {
    "range: no key": (pb.RangeRequest(), EMPTY_KEY),
    "put: no key": (pb.PutRequest(value=b"v"), EMPTY_KEY),
    "delete: no key": (pb.DeleteRangeRequest(), EMPTY_KEY),
    "txn: compare without a key": (pb.TxnRequest(compare=[pb.Compare()]), EMPTY_KEY),
    "txn: put without a key": (success(put_operation(b"")), EMPTY_KEY),
    "txn: nested delete without a key": (success(nested(success(delete_operation(b"")))), EMPTY_KEY),
    "txn: empty operation": (success(pb.RequestOp()), KEY_NOT_FOUND),
    "put: ignored value is given": (pb.PutRequest(key=b"k", value=b"v", ignore_value=True), VALUE_PROVIDED),
    "put: ignored lease is given": (pb.PutRequest(key=b"k", lease=5, ignore_lease=True), LEASE_PROVIDED),
    "put: no value to keep": (pb.PutRequest(key=b"absent", ignore_value=True), KEY_NOT_FOUND),
    "put: no lease to keep": (pb.PutRequest(key=b"absent", ignore_lease=True), KEY_NOT_FOUND),
    "put: unknown lease": (pb.PutRequest(key=b"k", lease=404), LEASE_NOT_FOUND),
    "txn: unknown lease": (
        success(pb.RequestOp(request_put=pb.PutRequest(key=b"k", lease=404))),
        LEASE_NOT_FOUND,
    ),
    "put: over the limit": (pb.PutRequest(key=b"k", value=bytes(REQUEST_BYTES_MAX)), TOO_LARGE),
    "put: over gRPC's limit": (
        pb.PutRequest(key=b"k", value=bytes(MESSAGE_BYTES_MAX)),
        Refusal(
            "RESOURCE_EXHAUSTED",
            f"grpc: received message larger than max ({MESSAGE_BYTES_MAX + 8} vs. {MESSAGE_BYTES_MAX})",
        ),
    ),
    "txn: 129 operations": (success(*puts(129)), TOO_MANY_OPERATIONS),
    "txn: 129 failure operations": (pb.TxnRequest(failure=puts(129)), TOO_MANY_OPERATIONS),
    "txn: 129 compares": (pb.TxnRequest(compare=[pb.Compare(key=b"k")] * 129), TOO_MANY_OPERATIONS),
    "txn: nested ones share the limit": (
        success(*puts(100), nested(success(*puts(28, b"m/")))),
        TOO_MANY_OPERATIONS,
    ),
    "txn: key twice": (success(put_operation(b"k"), put_operation(b"k")), DUPLICATE_KEY),
    "txn: key twice in failure": (pb.TxnRequest(failure=[put_operation(b"k")] * 2), DUPLICATE_KEY),
    "txn: key twice, once nested": (
        success(put_operation(b"k"), nested(success(put_operation(b"k")))),
        DUPLICATE_KEY,
    ),
    "txn: put inside a delete": (success(delete_operation(b"a", b"z"), put_operation(b"k")), DUPLICATE_KEY),
    "range: future": (pb.RangeRequest(key=b"k", revision=10**9), FUTURE),
    "txn range: future": (
        success(pb.RequestOp(request_range=pb.RangeRequest(key=b"k", revision=10**9))),
        FUTURE,
    ),
    "compact: future": (pb.CompactionRequest(revision=10**9), FUTURE),
    "hash: future": (pb.HashKVRequest(revision=10**9), FUTURE),
    "revoke: unknown lease": (pb.LeaseRevokeRequest(ID=404), LEASE_NOT_FOUND),
    "grant: too long": (pb.LeaseGrantRequest(ID=6, TTL=9_000_000_001), TTL_TOO_LARGE),
}
