"""Answers two questions about a password that etcd's API cannot, and on which a lockout depends.

A user that was added with `no_password` never gets one, although UserChangePassword reports a success. And
Authenticate checks no password before authentication is enabled.
"""

import asyncio

from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import check_admin
from etcdpy.api.rpc.http.gateway_json import MalformedJson, decode
from etcdpy.proto.rpc_pb2 import AuthenticateRequest
from etcdpy.state.auth.passwords import password_matches
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView


async def check_password(member: MemberView, call: Call, body: bytes) -> dict[str, object]:
    """Return whether the user of a JSON AuthenticateRequest may have a password, and whether it matches.

    The caller needs the rights that also allow changing the password, or reading its hash in a snapshot.
    """
    check_admin(member, call)
    request = AuthenticateRequest()
    try:
        decode(body, request)
    except MalformedJson as error:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid request: {error}") from None
    # The user may just have been added or changed through another member.
    confirmed: asyncio.Queue[Exception | None] = asyncio.Queue()
    member.confirm_read(confirmed.put_nowait)
    if (failure := await confirmed.get()) is not None:
        raise RpcError(*to_rpc_error(failure).args)
    check_admin(member, call)
    hashed = member.state.auth.stored_password(request.name)
    matches = False
    if hashed and request.password:
        matches = await asyncio.to_thread(password_matches, request.password, hashed)
    return {"is_allowed": hashed is not None, "matches": matches}
