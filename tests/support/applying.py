"""Executes deletes and Txns at once, on a write transaction of the store or of a model, and turns requests
of the fast path into messages."""

from __future__ import annotations

from etcdpy.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcdpy.server.apply.fast_requests import SimpleDelete, SimplePut
from etcdpy.server.apply.steps import run_to_end
from etcdpy.server.apply.txn import delete_steps, plan_steps, write_steps

UNION_MEMBERS = ["version", "create_revision", "mod_revision", "value", "lease"]


def apply_delete_range(writer, lessor, request):
    response = DeleteRangeResponse()
    run_to_end(delete_steps(writer, lessor, request, response, True))
    return response


def apply_txn(writer, lessor, request, *, needs_response=True):
    plan = run_to_end(plan_steps(writer, lessor, request))
    writer.finish_checks()
    return run_to_end(write_steps(writer, lessor, plan, needs_response))


def as_message(simple):
    """Return the message for a request of the fast path, in the form of `without_empty_unions`."""
    if isinstance(simple, SimplePut):
        return PutRequest(key=simple.key, value=simple.value, lease=simple.lease)
    if isinstance(simple, SimpleDelete):
        return DeleteRangeRequest(key=simple.key)
    compares = [Compare(key=one.key, target=one.target, result=one.result) for one in simple.compares]
    for compare, one in zip(compares, simple.compares, strict=True):
        if operand := one.value or one.number:
            setattr(compare, UNION_MEMBERS[one.target], operand)
    return TxnRequest(compare=compares, success=_as_side(simple.success), failure=_as_side(simple.failure))


def _as_side(operation):
    if isinstance(operation, SimplePut):
        return [RequestOp(request_put=as_message(operation))]
    if isinstance(operation, SimpleDelete):
        return [RequestOp(request_delete_range=as_message(operation))]
    return [] if operation is None else [RequestOp(request_range=RangeRequest(key=operation))]


def without_empty_unions(request):
    """Remove the union members of a Txn's compares that are zero, which equal missing ones."""
    for compare in request.compare if isinstance(request, TxnRequest) else ():
        member = compare.WhichOneof("target_union")
        if member is not None and not getattr(compare, member):
            compare.ClearField(member)
    return request
