"""Routes HTTP requests by path: to the JSON gateway, or to a handler of the route table."""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.http.browser_repeats import BrowserRepeats
from etcdpy.api.rpc.http.gateway import PREFIX, Gateway
from etcdpy.net.http1.messages import Handler, Request, Response
from etcdpy.net.http1.responses import clean_path, not_found, redirect

if TYPE_CHECKING:
    from etcdpy.api.rpc.http.access import HttpAccess
    from etcdpy.api.rpc.http.web_pages import WebPages

_BROKEN_ESCAPE: Final = re.compile("%(?![0-9A-Fa-f]{2})")


class HttpRouter:
    """Routes HTTP requests for the client port or a metrics listener.

    Args:
        routes: handlers by path. A path with a trailing slash, other than "/", also matches its subpaths.
        pages: the web pages that may send requests.
        gateway: the JSON gateway, which serves `/v3/`.
        access: the further rules of a client port.
    """

    def __init__(
        self,
        routes: Mapping[str, Handler],
        pages: WebPages,
        gateway: Gateway | None = None,
        access: HttpAccess | None = None,
    ) -> None:
        self._pages = pages
        self._gateway = gateway
        self._access = access
        self._repeats = BrowserRepeats()
        self._routes = dict(routes)
        self._prefixes = [path for path in self._routes if path.endswith("/") and path != "/"]

    async def handle(self, request: Request) -> Response | None:
        """Check the access rules and call the handler of the request's path."""
        if "%" in request.raw_path and _BROKEN_ESCAPE.search(request.raw_path):
            return Response(400, "400 Bad Request")
        if (refusal := self._pages.check(request)) is not None:
            return refusal
        if self._access is not None:
            error = self._access.check(request)
            if error is not None:
                return error
            request.extra_headers = self._access.headers(request)
            if request.method == "OPTIONS":
                return Response()
        if (refusal := self._repeats.check(request.headers)) is not None:
            return refusal
        path = request.path
        if self._gateway is not None and self._gateway.serves(path):
            return await self._gateway.handle(request)
        handler = self._find(path)
        if handler is not None:
            return await handler(request)
        clean = clean_path(path)
        if clean != path:
            return redirect(request, clean)
        if f"{clean}/" in self._routes or (self._gateway is not None and f"{clean}/" == PREFIX):
            return redirect(request, f"{clean}/")
        return not_found()

    def _find(self, path: str) -> Handler | None:
        handler = self._routes.get(path)
        if handler is None:
            matching = [
                prefix for prefix in self._prefixes if path.startswith(prefix) and clean_path(path) == path
            ]
            handler = self._routes[max(matching, key=len)] if matching else None
        return handler
