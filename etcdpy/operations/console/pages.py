"""Serves the console's static files with browser security headers."""

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Final

from etcdpy.foundation.paths import list_tree
from etcdpy.net.http1.messages import Response
from etcdpy.net.http1.responses import not_found

_STATIC = Path(__file__).parent / "static"
_CONTENT_TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
# Security headers: no inline scripts or styles, no resources from other origins, and no framing.
HEADERS: Final[Mapping[str, str]] = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
        "trusted-types 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}


def find_page(name: str) -> Response:
    """Return the response for a file under `/console/`, or a 404. An empty name means `index.html`."""
    return _pages().get(name or "index.html") or not_found()


@cache
def _pages() -> dict[str, Response]:
    """Load all static files. Only the names in the returned dictionary can be requested."""
    return {
        path.relative_to(_STATIC).as_posix(): Response(
            200, path.read_bytes(), _CONTENT_TYPES[path.suffix], HEADERS
        )
        for path in list_tree(_STATIC)
        if path.suffix in _CONTENT_TYPES
    }
