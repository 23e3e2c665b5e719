"""Proposes a request as root, at a member in this process."""

import asyncio
from typing import TYPE_CHECKING

from etcdpy.state.auth import AuthInfo

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from etcdpy import embed
    from etcdpy.server.interfaces.proposals import Result


async def propose(server: embed.Server, kind: str, request: Message) -> None:
    completed: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    info = AuthInfo("root", server.member.state.auth.revision)
    server.member.propose(kind, request.SerializeToString(), completed.set_result, info)
    assert (await completed).error is None
