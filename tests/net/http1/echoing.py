"""A handler that echoes the body and the path, for the tests of the HTTP/1.1 client."""

from typing import TYPE_CHECKING

from etcdpy.net.http1.messages import Response

if TYPE_CHECKING:
    from etcdpy.net.http1.messages import Request


SECONDS = 60.0


async def echo(request: Request) -> Response:
    return Response(200, await request.body.read(1 << 20), headers={"X-Path": request.path})
