"""Standard HTTP responses with the same texts as Go's net/http: errors, redirects and 405 responses."""

import posixpath
from collections.abc import Mapping
from urllib.parse import quote

from etcdpy.net.http1.messages import Handler, Request, Response

JSON = "application/json"
_NO_SNIFF = {"X-Content-Type-Options": "nosniff"}
# Characters that Go does not escape in a path.
_PATH_CHARACTERS = "/$&+,:;=@~!*'()"


def error_response(status: int, text: str, headers: Mapping[str, str] | None = None) -> Response:
    """Return a plain-text error response, like Go's `http.Error`."""
    return Response(status, text + "\n", headers={**_NO_SNIFF, **(headers or {})})


def not_found() -> Response:
    """Return the 404 response for an unknown path."""
    return error_response(404, "404 page not found")


def method_not_allowed(allowed: str) -> Response:
    """Return the 405 response for a method that the path does not support."""
    return error_response(405, "Method Not Allowed", {"Allow": allowed})


def clean_path(path: str) -> str:
    """Remove `//`, `.` and `..` from a path. A trailing slash is kept."""
    clean = "/" + posixpath.normpath("/" + path).lstrip("/")
    return clean + "/" if path.endswith("/") and clean != "/" else clean


def redirect(request: Request, path: str) -> Response:
    """Return a redirect to another path, with the same query."""
    location = quote(path, safe=_PATH_CHARACTERS) + (
        f"?{request.query_string}" if request.query_string else ""
    )
    headers = {"Location": location}
    if request.method not in ("GET", "HEAD"):
        return Response(307, headers=headers)
    text = f'<a href="{_html(location)}">Temporary Redirect</a>.\n\n'
    return Response(307, text, "text/html; charset=utf-8", headers)


def _html(text: str) -> str:
    for character, escaped in (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ('"', "&#34;"), ("'", "&#39;")):
        text = text.replace(character, escaped)
    return text


def allow_method(handler: Handler, method: str = "GET") -> Handler:
    """Wrap a handler so that it is called for one method only. Other methods get status 405."""

    async def checked(request: Request) -> Response | None:
        if request.method != method:
            return method_not_allowed(method)
        return await handler(request)

    return checked
