"""Lists the operations of a Txn, nested ones included, in the order in which they run."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.proto.rpc_pb2 import TxnRequest, TxnResponse


def executed(request: TxnRequest, response: TxnResponse) -> Iterator[tuple[Any, Any]]:
    """Yield the request and the response of each put and delete that was executed."""
    branch = request.success if response.succeeded else request.failure
    for operation, answer in zip(branch, response.responses, strict=True):
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            yield from executed(operation.request_txn, answer.response_txn)
        elif kind == "request_put":
            yield operation.request_put, answer.response_put
        elif kind == "request_delete_range":
            yield operation.request_delete_range, answer.response_delete_range


def possible(request: TxnRequest) -> Iterator[Any]:
    """Yield the request of each put, delete and range on any branch, and then each compare."""
    for operation in (*request.success, *request.failure):
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            yield from possible(operation.request_txn)
        elif kind is not None:
            yield getattr(operation, kind)
    yield from request.compare
