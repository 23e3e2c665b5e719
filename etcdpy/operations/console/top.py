"""Lets all members count their traffic, and sums it for the console, as `etcdpyctl top` does."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.permissions import check_admin
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.api.rpc.http.gateway_json import MalformedJson, decode
from etcdpy.operations.top_report import CANNOT_COUNT, MemberCount, format_report, report_json
from etcdpy.proto.load import TOP, check_request
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.grpc.router import Router
lazy from etcdpy.proto.rpc_pb2 import Member

ROWS_MAX: Final = 10
# A count goes on if the browser disconnects, so it must be short.
DURATION_MS_MAX: Final = 5000


async def count_traffic(
    member: MemberView,
    router: Router,
    call: GatewayCall,
    body: bytes,
    forward: Callable[[str], Awaitable[tuple[Any, float]]],
) -> dict[str, Any]:
    """Return the report for a JSON TopRequest. `forward` sends it to a member, by ID. Raises RpcError."""
    check_admin(member, call)
    request = TopRequest()
    try:
        decode(body, request)
        check_request(request)
    except (MalformedJson, ValueError) as error:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid request: {error}") from None
    if request.duration_ms > DURATION_MS_MAX:
        raise RpcError(Code.INVALID_ARGUMENT, "invalid request: the console counts for 5s at most")

    async def count(listed: Member) -> MemberCount:
        result: TopResponse | str
        try:
            if member.member_id == listed.ID:
                result = await _count_here(router, call, request)
            else:
                result, _ = await forward(str(listed.ID))
        except RpcError as error:
            result = CANNOT_COUNT if error.code is Code.UNIMPLEMENTED else error.message
        if not isinstance(result, str) and result.member_id != listed.ID:
            result = f"member {result.member_id:x} responds at its client URL"
        return MemberCount(listed.ID, listed.name, result)

    counts = await asyncio.gather(*map(count, member.member_list()))
    check_admin(member, call)  # the user may have lost the role in the meantime
    return format_report(report_json(counts, ROWS_MAX))


async def _count_here(router: Router, caller: GatewayCall, request: TopRequest) -> TopResponse:
    method = router.method(TOP)
    assert method is not None
    call = GatewayCall(TOP, caller.metadata, caller.peer, None, caller.client)
    call.counts = router.metrics.counts(method, None)
    try:
        router.start(method, call, request.SerializeToString())
        return TopResponse.FromString(await call.last_message())
    finally:
        call.release()
