"""Executes writes at once, on a write transaction of the store or of a model, and turns decoded requests back
into messages."""

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from etcdpy.proto.wire.kv_requests import (
    TARGET_FIELDS,
    DecodedDelete,
    DecodedPut,
    DecodedRange,
    DecodedTxn,
    MessageTxn,
    convert_delete,
    convert_put,
)
from etcdpy.server.apply.steps import run_to_end
from etcdpy.server.apply.txn import apply_put, delete_steps, plan_steps, write_steps

OPERATION_FIELDS = {
    PutRequest: "request_put",
    DeleteRangeRequest: "request_delete_range",
    RangeRequest: "request_range",
    TxnRequest: "request_txn",
}


def execute_put(writer, lessor, put):
    previous = apply_put(writer, lessor, put if isinstance(put, DecodedPut) else convert_put(put))
    return PutResponse(prev_kv=None if previous is None else KeyValue.FromString(previous))


def apply_delete_range(writer, lessor, request):
    response = DeleteRangeResponse()
    delete = request if isinstance(request, DecodedDelete) else convert_delete(request)
    run_to_end(delete_steps(writer, lessor, delete, response, True))
    return response


def apply_txn(writer, lessor, request, *, needs_response=True):
    txn = request if isinstance(request, DecodedTxn) else MessageTxn(request)
    plan = run_to_end(plan_steps(writer, lessor, txn))
    writer.finish_checks()
    return run_to_end(write_steps(writer, lessor, plan, needs_response))


def as_message(request):
    """Return the message for a decoded request, in the form of `without_empty_unions`."""
    if isinstance(request, DecodedPut):
        return PutRequest(
            **{field.name: getattr(request, field.name) for field in PutRequest.DESCRIPTOR.fields}
        )
    if isinstance(request, DecodedDelete):
        return DeleteRangeRequest(key=request.key, range_end=request.range_end, prev_kv=request.prev_kv)
    if isinstance(request, DecodedRange):
        return RangeRequest(key=request.key) if request.message is None else request.message
    if not isinstance(request, DecodedTxn):
        return request
    txn = TxnRequest(
        success=map(_as_operation, request.branch(True)), failure=map(_as_operation, request.branch(False))
    )
    for one in request.compares():
        compare = txn.compare.add(key=one.key, range_end=one.range_end, target=one.target, result=one.result)
        if operand := one.value or one.number:
            setattr(compare, TARGET_FIELDS[one.target], operand)
    return txn


def _as_operation(operation):
    message = as_message(operation)
    return RequestOp() if message is None else RequestOp(**{OPERATION_FIELDS[type(message)]: message})


def without_empty_unions(request):
    """Remove the union members of a Txn's compares that equal missing ones: zero, or not the target."""
    if isinstance(request, TxnRequest):
        for compare in request.compare:
            member = compare.WhichOneof("target_union")
            if member is not None and not (
                getattr(compare, member) and member == TARGET_FIELDS.get(compare.target)
            ):
                compare.ClearField(member)
        for operation in (*request.success, *request.failure):
            if operation.HasField("request_txn"):
                without_empty_unions(operation.request_txn)
    return request
