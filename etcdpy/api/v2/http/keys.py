"""Routes v2 API requests and implements `/v2/keys`. Sibling modules implement the other endpoints.

Writes and quorum reads go through Raft; other reads use the local store. For a `wait` request, the response
headers are sent immediately, and the event follows when it happens.
"""

import asyncio
from functools import partial

from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.v2.extension import V2Result, encode_entry, store_of
from etcdpy.api.v2.growth import GrowthCheck
from etcdpy.api.v2.http import key_requests
from etcdpy.api.v2.http.key_access import KeyAccess
from etcdpy.api.v2.http.members import V2Members
from etcdpy.api.v2.http.observer import V2Observer, recorded_result
from etcdpy.api.v2.http.statistics import V2Stats
from etcdpy.api.v2.store import KEYS_ROOT, StoreFault, V2Action, V2Error, V2Event
from etcdpy.api.v2.store.errors import MESSAGES, V2Code
from etcdpy.net.http1.messages import BodyTooLarge, Handler, Request, Response
from etcdpy.net.http1.responses import JSON, method_not_allowed
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.interfaces.proposals import Done, Result, ignore_result
from etcdpy.state.auth.errors import PermissionDenied, UserEmpty
from etcdpy.state.cluster.member import go_json
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.v2.http.key_requests import KeysRequest
lazy from etcdpy.api.v2.raft_statistics import Statistics
lazy from etcdpy.api.v2.store.watchers import V2Watcher
lazy from etcdpy.proto.etcdserver_pb2 import Request as StoreRequest
lazy from etcdpy.state.auth import Login

# A path that ends with a slash also matches all paths below it.
# The v2 API's own users and roles are not implemented. `/v2/auth` returns 404, so that nobody relies on them.
PATHS = ("/v2/keys", "/v2/keys/", "/v2/members", "/v2/members/", "/v2/machines", "/v2/stats/")
METHODS = ("HEAD", "GET", "PUT", "POST", "DELETE")
FORM = "application/x-www-form-urlencoded"

HTTP_STATUS = {
    V2Code.KEY_NOT_FOUND: 404,
    V2Code.NOT_FILE: 403,
    V2Code.DIRECTORY_NOT_EMPTY: 403,
    V2Code.UNAUTHORIZED: 401,
    V2Code.TEST_FAILED: 412,
    V2Code.NODE_EXISTS: 412,
    V2Code.RAFT_INTERNAL: 500,
}
# Store or proposal errors that have no v2 error code.
_OTHER_ERRORS: tuple[type[Exception], ...] = (StoreFault, *FAULTS)
_NEEDS_ROOT = "log in as a user with the role root, or start the member with --v2-allow-anonymous"
_WITHDRAWN = "the permission was withdrawn during the request, which may have been applied"
_WITHOUT_VALUE = frozenset((V2Action.SET, V2Action.CREATE, V2Action.UPDATE, V2Action.COMPARE_AND_SWAP))


class V2Api:
    """Serves requests below `/v2/`."""

    def __init__(
        self, member: MemberView, statistics: Statistics, observer: V2Observer | None = None
    ) -> None:
        self._member = member
        self._observer = observer
        self._members = V2Members(member, observer)
        self._access = KeyAccess(member)
        self._growth = GrowthCheck()
        self._stats = V2Stats(member, statistics)

    def routes(self) -> dict[str, Handler]:
        """Return the handlers by path."""
        return dict.fromkeys(PATHS, self._handle)

    async def _handle(self, request: Request) -> Response | None:
        path = request.path
        if path == key_requests.PREFIX or path.startswith(key_requests.PREFIX + "/"):
            return await self._handle_keys(request)
        if path.startswith("/v2/members") or path == "/v2/machines":
            return await self._members.handle(request, path)
        return self._stats.handle(request, path)

    async def _handle_keys(self, request: Request) -> Response | None:
        if request.method not in METHODS:
            return method_not_allowed(",".join(METHODS))
        store = store_of(self._member.state)
        try:
            self._member.guard.check_serving()
            parsed = key_requests.parse(
                request.method,
                request.raw_path,
                request.query_string,
                await _read_form(request),
                store.now_ns,
            )
            is_watch = parsed.wait and not parsed.quorum
            is_write = request.method not in ("GET", "HEAD")
            login = await self._access.log_in(request, is_write=is_write)
            record: Done = ignore_result
            if self._observer is not None:
                record = self._observer.key_request(
                    request, parsed.request, login.username, is_watch=is_watch
                )
            if not self._access.allows(login):
                record(Result(error=PermissionDenied() if login.username else UserEmpty()))
                raise V2Error(V2Code.UNAUTHORIZED, _NEEDS_ROOT)
            if is_watch:
                record(Result())
                await self._send_events(request, parsed, login)
                return None
            return self._event_response(await self._execute(request, parsed, login, record), parsed)
        except V2Error as error:
            return self._error_response(error)
        except _OTHER_ERRORS as error:
            reason = to_rpc_error(self._member.guard.explain(error)).message
            return self._error_response(V2Error(V2Code.RAFT_INTERNAL, reason))

    async def _execute(self, http: Request, parsed: KeysRequest, login: Login, record: Done) -> V2Event:
        request = parsed.request
        if request.Method == "HEAD" or (request.Method == "GET" and not parsed.quorum):
            record(Result())
            return store_of(self._member.state).get(
                request.Path, recursive=request.Recursive, is_sorted=request.Sorted
            )
        if request.Method == "GET":
            request.Method = "QGET"
        result = await recorded_result(partial(self._propose, http, request), record)
        if not self._access.allows(login):
            # The result may quote a value that was written after the right had gone.
            if request.Method == "QGET":
                raise V2Error(V2Code.UNAUTHORIZED, _NEEDS_ROOT)
            raise V2Error(V2Code.RAFT_INTERNAL, _WITHDRAWN)
        if result.error is not None:
            try:
                raise result.error
            finally:
                del result  # break the cycle: the traceback refers to this frame
        assert isinstance(result, V2Result), result
        assert result.event is not None, f"{request.Method} without an event"
        return result.event

    def _propose(self, http: Request, request: StoreRequest, done: Done) -> None:
        try:
            self._growth.check(self._member.state, request)
        except NoSpace as refusal:
            done(Result(error=refusal))
        else:
            self._member.propose_entry(partial(encode_entry, request), done, http)

    def _headers(self, index: int) -> dict[str, str]:
        return {
            "X-Etcd-Cluster-Id": f"{self._member.cluster_id:x}",
            "X-Etcd-Index": str(index),
            "X-Raft-Index": str(self._member.commit_index),
            "X-Raft-Term": str(self._member.raft_term),
        }

    def _event_response(self, event: V2Event, parsed: KeysRequest) -> Response:
        body = event_json(event, without_value=parsed.no_value and event.action in _WITHOUT_VALUE)
        status = 201 if event.is_created else 200
        return Response(status, body, JSON, self._headers(event.etcd_index))

    def _error_response(self, error: V2Error) -> Response:
        fields: dict[str, object] = {"errorCode": int(error.code), "message": MESSAGES[error.code]}
        cause = error.cause.removeprefix(KEYS_ROOT)
        if cause:
            fields["cause"] = cause
        fields["index"] = error.index
        headers = {
            "X-Etcd-Cluster-Id": f"{self._member.cluster_id:x}",
            "X-Etcd-Index": str(error.index),
        }
        if error.code is V2Code.UNAUTHORIZED:
            headers["WWW-Authenticate"] = 'Basic realm="etcd", charset="UTF-8"'
        status = HTTP_STATUS.get(error.code, 400)
        return Response(status, go_json(fields) + b"\n", JSON, headers)

    # Watches (`wait=true`).

    async def _send_events(self, request: Request, parsed: KeysRequest, login: Login) -> None:
        wanted = parsed.request
        watcher = store_of(self._member.state).watch(
            wanted.Path, recursive=wanted.Recursive, stream=parsed.stream, since_index=parsed.since_index
        )
        has_events = asyncio.Event()
        watcher.on_event = has_events.set

        def stop() -> None:
            watcher.remove()
            has_events.set()

        # HTTP/1.1 cannot distinguish a half-close from a disconnect.
        request.on_half_close = stop
        self._access.watches[stop] = login
        try:
            await request.start_response({"Content-Type": JSON, **self._headers(watcher.start_index)})
            await self._write_events(request, watcher, has_events, login)
        finally:
            del self._access.watches[stop]
            watcher.remove()

    async def _write_events(
        self, request: Request, watcher: V2Watcher, has_events: asyncio.Event, login: Login
    ) -> None:
        """Write events while the login is valid. A client answers an empty body with a new request."""
        while self._access.allows(login):
            if watcher.events:
                await request.write(event_json(watcher.events.popleft()))
                if not watcher.stream:
                    return
            elif watcher.is_removed:
                return
            else:
                has_events.clear()
                await has_events.wait()


async def _read_form(request: Request) -> str:
    """Return the body if it is a form, otherwise an empty string."""
    if request.method not in ("PUT", "POST") or _media_type(request) != FORM:
        return ""
    try:
        body = await request.body.read(key_requests.FORM_BYTES_MAX)
    except BodyTooLarge:
        raise V2Error(V2Code.INVALID_FORM, "http: POST too large") from None
    return body.decode("utf-8", "replace")


def _media_type(request: Request) -> str:
    return request.headers.get("content-type", "").partition(";")[0].strip().lower()


def event_json(event: V2Event, *, without_value: bool = False) -> bytes:
    """Return an event as JSON, with paths relative to the root of the clients' keys."""
    fields: dict[str, object] = {"action": event.action.value}
    if not without_value:
        fields["node"] = event.node.fields(KEYS_ROOT)
        if event.prev_node is not None:
            fields["prevNode"] = event.prev_node.fields(KEYS_ROOT)
    return go_json(fields) + b"\n"
