"""Builds the operations of transactions, and has a backend for those whose writes do not matter."""

from typing import Any

from etcdpy.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest


class NullBackend:
    """A backend that stores nothing."""

    def put(self, bucket: int, key: bytes, value: bytes) -> None: ...

    def delete(self, bucket: int, key: bytes) -> None: ...


def put(key: bytes, value: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value, **fields))


def get(key: bytes, **fields: Any) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, **fields))


def delete(key: bytes, range_end: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=range_end, **fields))


def nested(*success: RequestOp, compare: Any = (), failure: Any = ()) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(compare=compare, success=success, failure=failure))
