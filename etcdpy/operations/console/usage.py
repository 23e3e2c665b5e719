"""Exposes the Usage service to the console. etcd's JSON gateway has no route for this service."""

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.api.rpc.http.gateway_json import MalformedJson, decode
from etcdpy.api.rpc.services.usage import Usage
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.proto.usage_pb2 import UsageReport, UsageRequest, UsageResponse
from etcdpy.state.usage import DEPTH_DEFAULT, PREFIXES_DEFAULT
from etcdpy.state.usage.advice import advise
from etcdpy.state.usage.json_report import report_json
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.net.http1.messages import Request


async def scan_usage(
    member: MemberView, request: Request, call: GatewayCall, body: bytes, login: list[str]
) -> dict[str, object]:
    """Run a usage scan for a JSON UsageRequest and return the report. Raises RpcError.

    The scan is cancelled if the browser disconnects. The advised commands get the flags `login`.
    """
    message = UsageRequest()
    try:
        decode(body, message)
    except MalformedJson as error:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid request: {error}") from None
    endpoint = f"{'https' if request.is_secure else 'http'}://{request.host}"

    def command(*words: str) -> str:
        return SHELL.command(["etcdpyctl", f"--endpoints={endpoint}", *login, *words])

    report = await _scan(member, request, call, message)
    result = report_json(report, command)
    if any(step.action == "raise-quota" for step in advise(report)):
        # This step names the report's largest prefix for deletion, and the page asks for only one level.
        message.depth = DEPTH_DEFAULT
        message.prefixes_max = PREFIXES_DEFAULT
        second_call = GatewayCall(call.path, call.metadata, call.peer, None, call.client)
        try:
            report = await _scan(member, request, second_call, message)
        finally:
            second_call.release()
        result["advice"] = report_json(report, command)["advice"]
    return result


async def _scan(
    member: MemberView, request: Request, call: GatewayCall, message: UsageRequest
) -> UsageReport:
    request.on_half_close = call.cancel_soon
    try:
        Usage(member).scan(call, message.SerializeToString())
        return UsageResponse.FromString(await call.last_message()).report
    finally:
        call.cancel()
