"""Executes deletes and Txns at once, on a write transaction of the store or of a model."""

from __future__ import annotations

from etcdpy.proto.rpc_pb2 import DeleteRangeResponse
from etcdpy.server.apply.steps import run_to_end
from etcdpy.server.apply.txn import delete_steps, plan_steps, write_steps


def apply_delete_range(writer, lessor, request):
    response = DeleteRangeResponse()
    run_to_end(delete_steps(writer, lessor, request, response, True))
    return response


def apply_txn(writer, lessor, request, *, needs_response=True):
    plan = run_to_end(plan_steps(writer, lessor, request))
    writer.finish_checks()
    return run_to_end(write_steps(writer, lessor, plan, needs_response))
