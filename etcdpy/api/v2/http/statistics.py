"""The `/v2/stats` endpoints: statistics for this member, its store and (on the leader) its followers."""

from etcdpy.api.v2.extension import store_of
from etcdpy.net.http1.messages import Request, Response
from etcdpy.net.http1.responses import JSON, method_not_allowed, not_found
from etcdpy.state.cluster.member import go_json
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.v2.raft_statistics import Statistics

PREFIX = "/v2/stats/"


class V2Stats:
    """Serves the statistics."""

    def __init__(self, member: MemberView, statistics: Statistics) -> None:
        self._member = member
        self._statistics = statistics

    def handle(self, request: Request, path: str) -> Response:
        """Return the statistics for a path. Unknown v2 API paths are also routed here and get a 404."""
        if path not in (PREFIX + "self", PREFIX + "leader", PREFIX + "store"):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET")
        if path.endswith("store"):
            store = store_of(self._member.state)
            return _json(200, store.stats.fields(store.watchers.count))
        if path.endswith("self"):
            return _json(200, self._statistics.server_fields())
        if self._member.leader_id != self._member.member_id:
            return _json(403, {"message": "not current leader"})
        return _json(200, self._statistics.leader_fields())


def _json(status: int, fields: dict[str, object]) -> Response:
    return Response(status, go_json(fields), JSON)
