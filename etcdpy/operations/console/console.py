"""Handles requests under `/console/`: static files, and API calls that the JSON gateway does not offer."""

import json
from base64 import b64decode
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from etcdpy.api.rpc.grpc.backpressure import UNLIMITED
from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import token_of, user_info
from etcdpy.api.rpc.http.gateway import metadata_of, rpc_error_response
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.api.rpc.http.gateway_json import encode
from etcdpy.api.rpc.http.multiplexed import client_of
from etcdpy.api.rpc.http.web_pages import WebPages
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.net.http1.messages import Handler, Request, Response
from etcdpy.net.http1.responses import JSON, error_response, method_not_allowed, not_found, redirect
from etcdpy.operations.console.activity import INTERVAL_S, Activity
from etcdpy.operations.console.findings import Findings, findings_json
from etcdpy.operations.console.member_calls import METHODS, MemberCalls
from etcdpy.operations.console.member_tokens import MemberTokens
from etcdpy.proto.load import TOP
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.kv_requests import DecodedRange
from etcdpy.state.auth.errors import InvalidAuthToken
from etcdpy.state.auth.store import ROOT
from etcdpy.state.cluster.urls import is_loopback
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.grpc.router import Router
lazy from etcdpy.api.rpc.port.listeners import Listeners
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.operations.console.pages import find_page
lazy from etcdpy.operations.console.password_check import check_password
lazy from etcdpy.operations.console.top import count_traffic
lazy from etcdpy.operations.console.usage import scan_usage

PREFIX: Final = "/console/"
BODY_BYTES_MAX = 1 << 20
VERSIONS_PER_PAGE = 50
_MEMBERS: Final = "members/"
_HOW_TO_ENABLE: Final = """The web console is off.

To turn it on, start the member with --enable-console, or set ETCD_ENABLE_CONSOLE=true.
With Docker Compose, add that line to the file .env and run `sh deploy/compose/update.sh`.
The console needs the JSON gateway, which is on unless --enable-grpc-gateway=false is set."""
# A sentinel that is larger than any revision.
_NO_REVISION: Final = (1 << 63) - 1


class Console:
    """The console of one member.

    Args:
        unix_ns: wall-clock time.
        families: the metrics of the member.
    """

    def __init__(
        self,
        config: Config,
        member: MemberView,
        unix_ns: Callable[[], int],
        families: Callable[[], Iterable[Family]] = tuple,
    ) -> None:
        self._activity = Activity(member, unix_ns)
        self._findings = Findings(config, member, families)
        self._member = member
        self._member_calls = MemberCalls(config, member)
        self._member_tokens = MemberTokens(member)
        self._pages = WebPages(config)
        self._serves_other_machines = config.enable_console
        self._backpressure = UNLIMITED
        self._router: Router | None = None
        find_page("")  # reads all files now, before an upgrade can replace them

    def start(self, listeners: Listeners) -> None:
        """Start sampling the member's activity. Sampling stops when the listeners stop."""
        self._backpressure = listeners.port.backpressure
        self._router = listeners.port.router
        listeners.every(INTERVAL_S, self._activity.sample)

    async def stop(self) -> None:
        """Close the connections to other members."""
        await self._findings.close()
        await self._member_calls.close()

    def routes(self) -> dict[str, Handler]:
        """Return the HTTP endpoints of the console."""
        return {PREFIX: self._handle, "/": self._redirect_browser, "/console": self._redirect_browser}

    async def _redirect_browser(self, request: Request) -> Response:
        """Redirect to the console. The address is relative, so that a reverse proxy's path stays in it."""
        if (request.path != "/" or _is_browser(request)) and self._serves(request):
            return redirect(request, "console/")
        return await _say_how_to_enable(request)

    async def _handle(self, request: Request) -> Response:
        """Serve a static file for GET, or run an API call for POST."""
        if not self._serves(request):
            return await _say_how_to_enable(request)
        # Drop the CORS headers: --cors applies to the JSON gateway, not to the console.
        request.extra_headers = {}
        name = request.path.removeprefix(PREFIX)
        if request.method in ("GET", "HEAD"):
            return self._check_name(request) or find_page(name)
        if request.method != "POST":
            return method_not_allowed("GET, POST")
        body = await request.body.read(BODY_BYTES_MAX)
        client = client_of(request, self._backpressure)
        call = GatewayCall(request.path, metadata_of(request.headers), request.peer, None, client)
        call.http_request = request
        try:
            response = await self._call(request, call, name, body)
        except Exception as error:  # noqa: BLE001  # reported to the client, like those of the gateway
            # A copy without the traceback, which refers to the call and to this frame.
            status = RpcError(*to_rpc_error(self._member.guard.explain(error)).args)
            call.fail(status)
            return rpc_error_response(status)
        else:
            call.finish()
            return response
        finally:
            call.release()

    def _serves(self, request: Request) -> bool:
        """Return whether the console is enabled for this client. Unix socket clients count as local."""
        return self._serves_other_machines or not request.remote or is_loopback(request.remote)

    def _check_name(self, request: Request) -> Response | None:
        """Reject a loopback request whose Host header names another site (DNS rebinding).

        A reverse proxy on another machine may use any name. The files hold no data, and each call is checked.
        """
        return self._pages.check_name(request) if is_loopback(request.remote) else None

    async def _call(self, request: Request, call: GatewayCall, name: str, body: bytes) -> Response:
        """Run a console API call with the permissions of the request's token."""
        if name.startswith(_MEMBERS):
            # The target member checks permissions. Require a login here too, so that anonymous callers cannot
            # learn which members exist or are up.
            token = self._require_login(call)
            member_id, _, method = name.removeprefix(_MEMBERS).partition("/")
            if method not in METHODS:
                raise RpcError(Code.NOT_FOUND, "Not Found")
            message, took_ms = await self._forward(method, body, token, member_id)
            return Response(200, encode(message), JSON, {"Server-Timing": f"member;dur={took_ms:.1f}"})
        if name == "activity":
            self._require_login(call)
            response: dict[str, object] = {"samples": list(self._activity.samples)}
        elif name == "findings":  # like status and metrics, doctor's report is open to every user
            token = self._require_login(call)
            login = self._login_flags(call)
            response = findings_json(
                await self._findings.report(self._member_tokens.for_others(token)), login
            )
        elif name in ("session", "session/extend"):
            response = self._describe_session(call, extends=name != "session")
        elif name == "password":
            response = await check_password(self._member, call, body)
        elif name == "versions":
            key, before = _parse_versions_request(body)
            self._log_as(call, "/etcdserverpb.KV/Range", RangeRequest(key=key).SerializeToString())
            response = self._list_versions(call, key, before)
        elif name == "usage":
            self._log_as(call, "/etcdpy.Usage/Scan", b"")
            response = await scan_usage(self._member, request, call, body, self._login_flags(call))
        elif name == "top" and self._router is not None:
            send = partial(self._forward, TOP, body, self._require_login(call))
            response = await count_traffic(self._member, self._router, call, body, send)
        else:
            raise RpcError(Code.NOT_FOUND, "Not Found")
        return Response(200, json.dumps(response), JSON)

    async def _forward(
        self, method: str, body: bytes, token: str | None, member_id: str
    ) -> tuple[Any, float]:
        """Forward a call to another member. If that rejects the token, try once more with a new one."""
        for is_last in (False, True):
            try:
                sent = self._member_tokens.for_others(token)
                return await self._member_calls.forward(member_id, method, body, sent)
            except RpcError as error:
                if error.code is not Code.UNAUTHENTICATED:
                    raise
            if not is_last:
                await self._member_tokens.renew(token)
        # UNAUTHENTICATED would end the page's session, which is valid on this member.
        raise RpcError(Code.FAILED_PRECONDITION, "this member does not accept the token of your session")

    def _log_as(self, call: Call, path: str, data: bytes) -> None:
        """Let the logs record a call that reads keys as the RPC that is most like it."""
        if self._router is not None and (method := self._router.method(path)) is not None:
            call.path = path
            self._router.follow(method, call, data)

    def _require_login(self, call: Call) -> str | None:
        """Require a logged-in user. Return the token, or None if authentication is disabled."""
        auth = self._member.state.auth
        if not auth.is_enabled:
            return None
        # A JWT still names its user after that user's deletion.
        if not auth.has_user(user_info(self._member, call).username):
            raise InvalidAuthToken
        return token_of(call)

    def _describe_session(self, call: Call, *, extends: bool) -> dict[str, object]:
        """Require a logged-in user. This extends the lifetime of a simple token only with `extends`."""
        auth = self._member.state.auth
        if not auth.is_enabled:
            return {"is_root": True, "seconds_left": None}
        token = token_of(call) or ""
        session = auth.session_of(token)
        if session is None or extends:
            self._require_login(call)
        name = (session or user_info(self._member, call)).username
        return {"is_root": auth.has_role(name, ROOT), "seconds_left": auth.seconds_left(token)}

    def _login_flags(self, call: Call) -> list[str]:
        """Return the flags of `etcdpyctl` for advised commands, most of which need the role root."""
        auth = self._member.state.auth
        if not auth.is_enabled:
            return []
        name = user_info(self._member, call).username
        return [f"--user={name if auth.has_role(name, ROOT) else ROOT}"]

    def _list_versions(self, call: Call, key: bytes, before: int) -> dict[str, object]:
        """Return one page of a key's versions, newest first. Pass `next` as `before` to get the next page.

        Each version can be read at its `revision`, which after a compaction may be later than its
        `mod_revision`.
        """
        from_the_start = DecodedRange(key, b"", RangeRequest(key=key, revision=1))
        versions = readable_store(self._member, call, from_the_start).versions(key, before, VERSIONS_PER_PAGE)
        return {
            "versions": [
                {
                    "revision": str(revision),
                    "mod_revision": str(revision if meta is None else meta.mod_revision),
                    "version": "0" if meta is None else str(meta.version),
                }
                for revision, meta in versions
            ],
            "next": str(versions[-1][0]) if len(versions) == VERSIONS_PER_PAGE else "0",
        }


def routes_when_off() -> dict[str, Handler]:
    """Return the HTTP endpoints that stand in for a console that is turned off."""
    return {PREFIX: _say_how_to_enable, "/": _say_how_to_enable}


async def _say_how_to_enable(request: Request) -> Response:
    """Explain the 404 to those who look for the console. Other requests for `/` get etcd's response."""
    if request.path == "/" and not _is_browser(request):
        return not_found()
    return error_response(404, _HOW_TO_ENABLE)


def _is_browser(request: Request) -> bool:
    return request.method == "GET" and "text/html" in request.headers.get("accept", "")


def _parse_versions_request(body: bytes) -> tuple[bytes, int]:
    """Parse a `versions` request into the key and the exclusive upper bound on revisions.

    Raises:
        RpcError: the request is invalid.
    """
    try:
        fields = json.loads(body)
        key = b64decode(fields["key"], validate=True)
        before = int(fields.get("before", 0))
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid request: {error}") from None
    return key, before if 0 < before < _NO_REVISION else _NO_REVISION
