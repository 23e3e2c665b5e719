"""Defines which operations get a child span under the RPC span, and the attributes of those spans."""

from collections.abc import Callable, Iterable

from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.operations.tracing.calls import text
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.request_checks import is_txn_read_only

type Attributes = dict[str, str | int | bool]


def _range(data: bytes) -> Attributes:
    request = decode_request(pb.RangeRequest, data)
    return {**_range_stream(data), "keys_only": request.keys_only}


def _range_stream(data: bytes) -> Attributes:
    request = decode_request(pb.RangeRequest, data)
    return {
        "range_begin": text(request.key),
        "range_end": text(request.range_end),
        "rev": request.revision,
        "limit": request.limit,
        "count_only": request.count_only,
    }


def _put(data: bytes) -> Attributes:
    return {"key": text(decode_request(pb.PutRequest, data).key)}


def _delete_range(data: bytes) -> Attributes:
    request = decode_request(pb.DeleteRangeRequest, data)
    return {"range_begin": text(request.key), "range_end": text(request.range_end)}


def _txn(data: bytes) -> Attributes:
    request = decode_request(pb.TxnRequest, data)
    kinds = [operation.WhichOneof("request") or "" for operation in request.success]
    operations = [
        getattr(operation, kind)
        for operation, kind in zip(request.success, kinds, strict=True)
        if kind not in ("", "request_txn")
    ]
    leases = (operation.lease for operation in operations if isinstance(operation, pb.PutRequest))
    return {
        "compare_first_key": _first_key(request.compare),
        "success_first_key": _first_key(operations),
        "success_first_type": next(filter(None, kinds), "").removeprefix("request_"),
        "success_first_lease": next(leases, -1),
        "compare_len": len(request.compare),
        "success_len": len(request.success),
        "failure_len": len(request.failure),
        "read_only": is_txn_read_only(request),
    }


def _first_key(
    parts: Iterable[pb.Compare | pb.PutRequest | pb.RangeRequest | pb.DeleteRangeRequest],
) -> str:
    """Return the first key that is not empty."""
    return text(next((part.key for part in parts if part.key), b""))


def _compact(data: bytes) -> Attributes:
    request = decode_request(pb.CompactionRequest, data)
    return {"is_physical": request.physical, "rev": request.revision}


def _lease_grant(data: bytes) -> Attributes:
    request = decode_request(pb.LeaseGrantRequest, data)
    return {"id": request.ID, "ttl": request.TTL}


def _lease_revoke(data: bytes) -> Attributes:
    return {"id": decode_request(pb.LeaseRevokeRequest, data).ID}


OPERATIONS: dict[str, tuple[str, Callable[[bytes], Attributes]]] = {
    "/etcdserverpb.KV/Range": ("range", _range),
    "/etcdserverpb.KV/RangeStream": ("range_streaming", _range_stream),
    "/etcdserverpb.KV/Put": ("put", _put),
    "/etcdserverpb.KV/DeleteRange": ("delete_range", _delete_range),
    "/etcdserverpb.KV/Txn": ("txn", _txn),
    "/etcdserverpb.KV/Compact": ("compact", _compact),
    "/etcdserverpb.Lease/LeaseGrant": ("lease_grant", _lease_grant),
    "/etcdserverpb.Lease/LeaseRevoke": ("lease_revoke", _lease_revoke),
}
"""Maps a method path to the span name and a function that extracts span attributes from the request."""
