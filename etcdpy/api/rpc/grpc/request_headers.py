"""Parsing of request headers: finds the method, the metadata and the timeout of a call.

Clients repeat the same fields for every call, so a port caches the result (`Route`). Error texts are those of
grpc-go.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from sys import getsizeof
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.call_metrics import UNCOUNTED, CallCounts
from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.grpc.router import Method, Router
from etcdpy.net.http2 import PreparedHeaders, prepare_headers

if TYPE_CHECKING:
    from etcdpy.net.http2 import RequestHeaders

    Routes = dict[tuple[str, str, tuple[tuple[str, str], ...]], "Route"]

TIMEOUT: Final = "grpc-timeout"
# Approximate memory used by a waiting call, excluding its metadata and its request.
CALL_BYTES: Final = 2048
# Longer status messages are truncated, because some clients limit their header lists to 8 KiB.
STATUS_MESSAGE_BYTES_MAX: Final = 4096
# Size limits for a port's route cache. Clients can send any number of distinct header blocks.
_ROUTES_MAX: Final = 1024
_ROUTE_BYTES_MAX: Final = 4096
# Approximate memory of the objects of a cached field.
_FIELD_BYTES: Final = 192

_TIMEOUT: Final = re.compile(r"([0-9]{1,8})([HMSmun])")
_TIMEOUT_LENGTH_MAX: Final = 9
_TIMEOUT_UNITS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_PLAIN: Final = frozenset(range(0x20, 0x7F)) - {ord("%")}
_ENCODINGS: Final = frozenset({"", "identity", "gzip"})


@dataclass(frozen=True, slots=True)
class Route:
    """The result of parsing the headers of a call: method, metadata and timeout, or a refusal."""

    method: Method | None
    metadata: dict[str, str]
    timeout_s: float | None
    counts: CallCounts
    encoding: str = ""
    size: int = 0
    """Approximate memory used by a call, in bytes, excluding its request."""
    refusal: PreparedHeaders | None = None
    """The error response to send if the headers are not valid for gRPC."""
    is_http: bool = False
    """Whether this is a plain HTTP request instead of gRPC. Over TLS it goes to the HTTP handlers."""


def parse_timeout(text: str) -> float | None:
    """Convert a `grpc-timeout` value to seconds, or return None if it is malformed."""
    return _parse_short_timeout(text) if len(text) <= _TIMEOUT_LENGTH_MAX else None


@lru_cache(4096)
def _parse_short_timeout(text: str) -> float | None:
    match = _TIMEOUT.fullmatch(text)
    return None if match is None else int(match[1]) * _TIMEOUT_UNITS[match[2]]


def read_route(headers: RequestHeaders, router: Router, routes: Routes) -> Route:
    """Return the route of a request, from the cache if possible.

    The cache key excludes the timeout, because clients send the remaining time, which differs for every RPC.
    """
    fields = headers.fields
    timeout = None
    for position, (name, value) in enumerate(fields):
        if name == TIMEOUT:
            timeout = value
            fields = fields[:position] + fields[position + 1 :]
            break
    key = (headers.method, headers.path, fields)
    route = routes.get(key)
    if route is None:
        route = _parse_headers(headers, fields, router)
        if len(headers.method) + len(headers.path) + sum(map(_field_size, fields)) <= _ROUTE_BYTES_MAX:
            if len(routes) >= _ROUTES_MAX:
                routes.clear()  # it may be full of headers that are never repeated
            routes[key] = route
    if timeout is None or route.refusal is not None:
        return route
    timeout_s = parse_timeout(timeout)
    if timeout_s is None:
        return _refusal(route.metadata, 400, Code.INTERNAL, f'malformed grpc-timeout: "{timeout}"')
    return Route(route.method, route.metadata, timeout_s, route.counts, route.encoding, route.size)


def _field_size(field: tuple[str, str]) -> int:
    return len(field[0]) + len(field[1]) + _FIELD_BYTES


def _parse_headers(headers: RequestHeaders, fields: tuple[tuple[str, str], ...], router: Router) -> Route:
    metadata: dict[str, str] = {}
    for name, value in fields:
        if name not in metadata and not name.endswith("-bin"):
            metadata[name] = value if value.isascii() else _utf8(value)
    content_type = metadata.get("content-type", "")
    if not is_grpc(content_type):
        text = f'invalid gRPC request content-type "{content_type}"'
        is_http = "application/grpc" not in content_type
        return _refusal(metadata, 415, Code.INVALID_ARGUMENT, text, is_http=is_http)
    if headers.method != "POST":
        text = f'Received a HEADERS frame with :method "{headers.method}" which should be POST'
        return _refusal(metadata, 405, Code.INTERNAL, text)
    encoding = metadata.get("grpc-encoding", "")
    if encoding not in _ENCODINGS:
        text = f'grpc: Decompressor is not installed for grpc-encoding "{encoding}"'
        return _refusal(metadata, 200, Code.UNIMPLEMENTED, text)
    method = router.method(headers.path)
    counts = router.metrics.counts(method, metadata.get("client-api-version"))
    size = CALL_BYTES + getsizeof(metadata) + sum(map(getsizeof, [*metadata, *metadata.values()]))
    return Route(method, metadata, None, counts, encoding, size)


def is_grpc(content_type: str) -> bool:
    """Return whether a content type is `application/grpc`, with or without a subtype."""
    lower = content_type.lower()
    return lower == "application/grpc" or lower.startswith(("application/grpc+", "application/grpc;"))


def _utf8(value: str) -> str:
    """Reinterpret a latin-1 header value as UTF-8, which is what etcd clients send.

    Invalid bytes become lone surrogates.
    """
    return value.encode("latin-1").decode("utf-8", "surrogateescape")


def _refusal(metadata: dict[str, str], status: int, code: Code, text: str, *, is_http: bool = False) -> Route:
    """Return a route that refuses the request, with an HTTP status and a gRPC status, as grpc-go does."""
    fields = [
        (":status", str(status)),
        ("content-type", "application/grpc"),
        ("grpc-status", str(int(code))),
        ("grpc-message", percent_encode(text)),
    ]
    return Route(None, metadata, None, UNCOUNTED, refusal=prepare_headers(fields), is_http=is_http)


def percent_encode(message: str) -> str:
    """Percent-encode a status message for the `grpc-message` header.

    All UTF-8 bytes other than printable ASCII become %XX. Leading and trailing spaces are encoded too,
    because header values must not have any. The result is truncated to `STATUS_MESSAGE_BYTES_MAX` at a
    character boundary.
    """
    message = message[:STATUS_MESSAGE_BYTES_MAX]
    text = _percent_encode(message)
    while len(text) > STATUS_MESSAGE_BYTES_MAX:
        # One character encodes to at most 12 bytes (four times %XX), so this never removes too much.
        message = message[: -((len(text) - STATUS_MESSAGE_BYTES_MAX + 11) // 12)]
        text = _percent_encode(message)
    return text


def _percent_encode(message: str) -> str:
    encoded = message.encode("utf-8", "replace")
    text = "".join(chr(byte) if byte in _PLAIN else f"%{byte:02X}" for byte in encoded)
    inner = text.strip(" ")
    if inner == text:
        return text
    start = len(text) - len(text.lstrip(" "))
    return "%20" * start + inner + "%20" * (len(text) - start - len(inner))
