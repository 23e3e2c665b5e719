"""The `/v2/members` and `/v2/machines` endpoints: list and change the members of the cluster."""

import json
from functools import partial

from etcdpy.api.v2.http.observer import V2Observer, recorded_result
from etcdpy.net.http1.messages import BodyTooLarge, Request, Response
from etcdpy.net.http1.responses import JSON, error_response, method_not_allowed, not_found
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.proposals import Done, Result, ignore_result
from etcdpy.state.auth.errors import UserEmpty
from etcdpy.state.cluster.ids import parse_id
from etcdpy.state.cluster.member import go_json
from etcdpy.state.cluster.membership import MemberExists, MemberNotFound, MemberRemoved, PeerUrlExists
from etcdpy.state.cluster.urls import BadUrl, parse_urls
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.server.requests.membership_changes import MemberChange

PREFIX = "/v2/members"
MACHINES = "/v2/machines"
METHODS = "GET,POST,DELETE,PUT"
JSON_BODY_BYTES_MAX = 1024 * 1024
_KINDS = {bool: "bool", int: "number", float: "number", str: "string", list: "array", dict: "object"}


class _HttpError(Exception):
    """An error response with a status and a message."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class V2Members:
    """Handles requests to `/v2/members` and `/v2/machines`."""

    def __init__(self, member: MemberView, observer: V2Observer | None = None) -> None:
        self._member = member
        self._observer = observer

    async def handle(self, request: Request, path: str) -> Response:
        """Route a request by path and method."""
        if path == MACHINES:
            return self._machines(request)
        if path != PREFIX and not path.startswith(PREFIX + "/"):
            return not_found()
        headers = {"X-Etcd-Cluster-Id": f"{self._member.cluster_id:x}"}
        tail = path.removeprefix(PREFIX).removeprefix("/")
        if request.method not in METHODS.split(","):
            return method_not_allowed(METHODS)
        if request.method in ("PUT", "DELETE") and not tail:
            return error_response(405, "Method Not Allowed", headers)
        try:
            if request.method != "GET" and self._member.state.auth.is_enabled:
                self._recorder(request, None)(Result(error=UserEmpty()))
                raise _HttpError(401, "Insufficient credentials")  # the v2 API has no tokens
            response = await self._handlers[request.method](self, request, tail)
        except _HttpError as error:
            body = go_json({"message": str(error)})
            response = Response(error.status, body, JSON)
        response.headers.update(headers)
        return response

    def _machines(self, request: Request) -> Response:
        if request.method not in ("GET", "HEAD"):
            return method_not_allowed("GET,HEAD")
        urls = sorted(url for member in self._member.member_list() for url in member.clientURLs)
        return Response(200, ", ".join(urls))

    async def _list(self, request: Request, tail: str) -> Response:
        members = self._member.member_list()
        if not tail:
            return _json(200, {"members": [_fields(member) for member in members]})
        if tail != "leader":
            raise _HttpError(404, "Not found")
        leader_id = self._member.leader_id
        if not leader_id:
            raise _HttpError(503, "During election")
        leader = next((member for member in members if leader_id == member.ID), None)
        if leader is None:
            raise _HttpError(404, "Not found")
        return _json(200, _fields(leader))

    async def _add(self, request: Request, tail: str) -> Response:
        result = await self._change(request, pb.MemberAddRequest(peerURLs=await _peer_urls(request)))
        if isinstance(result.error, (MemberExists, PeerUrlExists)):
            raise _HttpError(409, str(result.error))
        _check_result(result)
        assert isinstance(result.response, pb.MemberAddResponse), result
        return _json(201, _fields(result.response.member))

    async def _remove(self, request: Request, tail: str) -> Response:
        identity = _parse_member_id(tail)
        result = await self._change(request, pb.MemberRemoveRequest(ID=identity))
        if isinstance(result.error, MemberRemoved) or self._is_removed(identity, result):
            raise _HttpError(410, f"Member permanently removed: {tail}")
        if isinstance(result.error, MemberNotFound):
            raise _HttpError(404, f"No such member: {tail}")
        _check_result(result)
        return Response(204)

    def _is_removed(self, identity: int, result: Result) -> bool:
        return result.error is not None and self._member.state.membership.is_removed(identity)

    async def _update(self, request: Request, tail: str) -> Response:
        identity = _parse_member_id(tail)
        result = await self._change(
            request, pb.MemberUpdateRequest(ID=identity, peerURLs=await _peer_urls(request))
        )
        if isinstance(result.error, PeerUrlExists):
            raise _HttpError(409, str(result.error))
        if isinstance(result.error, MemberNotFound):
            raise _HttpError(404, f"No such member: {tail}")
        _check_result(result)
        return Response(204)

    async def _change(self, request: Request, change: MemberChange) -> Result:
        record = self._recorder(request, change)
        return await recorded_result(partial(self._member.change_members, change, proposer=request), record)

    def _recorder(self, request: Request, change: MemberChange | None) -> Done:
        return ignore_result if self._observer is None else self._observer.member_change(request, change)

    _handlers = {"GET": _list, "POST": _add, "DELETE": _remove, "PUT": _update}  # noqa: RUF012  # never modified


def _check_result(result: Result) -> None:
    if result.error is not None:
        raise _HttpError(500, "Internal Server Error")


def _parse_member_id(text: str) -> int:
    try:
        return parse_id(text)
    except ValueError:
        raise _HttpError(404, f"No such member: {text}") from None


async def _peer_urls(request: Request) -> list[str]:
    given = request.headers.get("content-type", "")
    if given.partition(";")[0].strip() != JSON:
        raise _HttpError(415, f"Bad Content-Type {given}, accept application/json")
    try:
        body = await request.body.read(JSON_BODY_BYTES_MAX)
    except BodyTooLarge:
        raise _HttpError(400, "http: request body too large") from None
    if not body.strip():
        raise _HttpError(400, "unexpected end of JSON input")
    try:
        fields = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise _HttpError(400, str(error)) from None
    urls = fields.get("peerURLs") if isinstance(fields, dict) else fields
    if isinstance(urls, list):
        wrong = next((url for url in urls if not isinstance(url, str)), None)
        kind = "string"
    else:
        wrong = urls
        kind = "[]string"
    if wrong is not None:
        where = f"{_KINDS[type(wrong)]} into Go struct field .peerURLs of type {kind}"
        raise _HttpError(400, f"json: cannot unmarshal {where}")
    try:
        return [str(url) for url in parse_urls(urls or [])]
    except BadUrl as error:
        raise _HttpError(400, str(error)) from None


def _fields(member: pb.Member) -> dict[str, object]:
    return {
        "id": f"{member.ID:x}",
        "name": member.name,
        "peerURLs": list(member.peerURLs),
        "clientURLs": list(member.clientURLs),
    }


def _json(status: int, fields: dict[str, object]) -> Response:
    return Response(status, go_json(fields) + b"\n", JSON)
