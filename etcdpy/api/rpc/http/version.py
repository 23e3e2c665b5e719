"""The `/version` endpoint."""

from etcdpy.net.http1.messages import Handler, Request, Response
from etcdpy.net.http1.responses import JSON, allow_method
from etcdpy.server.report.status import versions_json
lazy from etcdpy.api.rpc.grpc.member_view import MemberView


def version_route(member: MemberView) -> tuple[str, Handler]:
    """Return the path and handler of the endpoint that reports the server, cluster and schema versions."""

    async def show(request: Request) -> Response:
        return Response(200, versions_json(member.state), JSON)

    return "/version", allow_method(show)
