"""Exposes the Usage service to the console. etcd's JSON gateway has no route for this service."""

import asyncio

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.http.gateway_json import MalformedJson, decode
from etcdpy.api.rpc.services.usage import Usage
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.net.hang_ups import HALF_CLOSED_S
from etcdpy.proto.usage_pb2 import UsageRequest, UsageResponse
from etcdpy.state.usage.json_report import report_json
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.http.gateway_call import GatewayCall
lazy from etcdpy.net.http1.messages import Request


async def scan_usage(
    member: MemberView, request: Request, call: GatewayCall, body: bytes
) -> dict[str, object]:
    """Run a usage scan for a JSON UsageRequest and return the report. Raises RpcError.

    The scan is cancelled if the browser disconnects.
    """
    message = UsageRequest()
    try:
        decode(body, message)
    except MalformedJson as error:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid request: {error}") from None
    loop = asyncio.get_running_loop()
    request.on_half_close = lambda: loop.call_later(HALF_CLOSED_S, call.cancel)
    try:
        Usage(member).scan(call, message.SerializeToString())
        report = UsageResponse.FromString(await call.last_message()).report
    finally:
        call.cancel()
    endpoint = f"{'https' if request.is_secure else 'http'}://{request.host}"
    user = ["--user=root"] if member.state.auth.is_enabled else []
    return report_json(
        report, lambda *words: SHELL.command(["etcdpyctl", f"--endpoints={endpoint}", *user, *words])
    )
