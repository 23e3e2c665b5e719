"""Header validation (RFC 9113 sections 8.2 and 8.3), request headers and pre-encoded response headers.

A field is validated once, when it is decoded from an HPACK literal. The result is the `kind` in the `Field`
tuple (name, value, kind, size), which is stored in the dynamic table. Building a request from indexed fields
therefore only needs to check their kinds.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from etcdpy.net.http2.errors import ErrorCode, StreamFault
from etcdpy.net.http2.frames import (
    FLAG_END_HEADERS,
    FLAG_END_STREAM,
    FRAME_BYTES_DEFAULT,
    FRAME_HEADER,
    HEADERS,
)

Field = tuple[str, str, int, int]
"""A header field: name, value, kind (a constant below), and size as defined in RFC 7541 section 4.1."""

REGULAR: Final = 0
METHOD: Final = 1
SCHEME: Final = 2
AUTHORITY: Final = 3
PATH: Final = 4
CONTENT_LENGTH: Final = 5
HOST: Final = 6
INVALID: Final = 7

FIELD_OVERHEAD_BYTES: Final = 32

_BAD_NAME: Final = re.compile(r"[\x00-\x20A-Z\x7f-\xff:]|^$")
_NUMBER: Final = re.compile(r"[0-9]{1,18}")
_TE: Final = -1
"""A temporary kind that `make_field` gives the `te` header, whose only valid value is "trailers"."""
_KIND_BY_NAME: Final = {
    ":method": METHOD,
    ":scheme": SCHEME,
    ":authority": AUTHORITY,
    ":path": PATH,
    "content-length": CONTENT_LENGTH,
    "host": HOST,
    "te": _TE,
    # Connection-specific fields, forbidden by section 8.2.2.
    "connection": INVALID,
    "proxy-connection": INVALID,
    "keep-alive": INVALID,
    "transfer-encoding": INVALID,
    "upgrade": INVALID,
    # Common names, listed here so that they skip the `_BAD_NAME` check.
    "content-type": REGULAR,
    "user-agent": REGULAR,
    "authorization": REGULAR,
    "token": REGULAR,
    "grpc-timeout": REGULAR,
    "grpc-encoding": REGULAR,
    "grpc-accept-encoding": REGULAR,
    "accept-encoding": REGULAR,
}


def make_field(name: str, value: str) -> Field:
    """Validate a field and return it with its kind and size."""
    kind = _KIND_BY_NAME.get(name)
    if kind is None:
        kind = INVALID if _BAD_NAME.search(name) else REGULAR
    elif kind == CONTENT_LENGTH:
        if not _NUMBER.fullmatch(value):
            kind = INVALID
    elif kind == _TE:
        kind = REGULAR if value == "trailers" else INVALID
    # A printable value with no leading or trailing spaces is valid. Only other values need the full check.
    if (not value.isprintable() or value.strip() != value) and (
        value.strip(" \t") != value or "\0" in value or "\n" in value or "\r" in value
    ):
        kind = INVALID
    return name, value, kind, len(name) + len(value) + FIELD_OVERHEAD_BYTES


class RequestHeaders:
    """The validated headers of a request.

    Clients repeat header blocks, so one object may be shared by many requests. Do not modify it, except for
    `memo`, where the application can cache values derived from the headers.

    Requests that differ in only one field each get their own object. In that case, `base` is the shared
    object without that field, and `extra_field` is the field. Otherwise both are None.
    """

    __slots__ = (
        "_fields",
        "_position",
        "_pseudo",
        "authority",
        "base",
        "content_length",
        "extra_field",
        "memo",
        "method",
        "path",
        "scheme",
    )

    def __init__(self, pseudo: list[str], fields: tuple[tuple[str, str], ...], length: int | None) -> None:
        self._pseudo = pseudo
        self.method = pseudo[METHOD]
        self.scheme = pseudo[SCHEME]
        self.authority = pseudo[AUTHORITY]
        self.path = pseudo[PATH]
        self._fields = fields
        self.content_length = length
        self.memo: object = None
        self.base: RequestHeaders | None = None
        self.extra_field: tuple[str, str] | None = None
        self._position = 0

    def with_field(self, position: int, field: Field) -> RequestHeaders:
        """Return a copy of these headers with a regular field inserted at `position` in `fields`."""
        headers = RequestHeaders(self._pseudo, self._fields, self.content_length)
        headers.base = self
        headers.extra_field = (field[0], field[1])
        headers._position = position
        return headers

    @property
    def fields(self) -> tuple[tuple[str, str], ...]:
        """All regular fields, in the order sent. Names are lower case, and values are decoded as latin-1."""
        if self.extra_field is None:
            return self._fields
        return (*self._fields[: self._position], self.extra_field, *self._fields[self._position :])

    def __repr__(self) -> str:
        return f"RequestHeaders({self.method} {self.scheme}://{self.authority}{self.path} {self.fields})"

    def get(self, name: str) -> str | None:
        """Return the first value of the header `name`, or None if it is absent."""
        for field_name, value in self.fields:
            if field_name == name:
                return value
        return None


def _malformed(reason: str) -> StreamFault:
    return StreamFault(ErrorCode.PROTOCOL_ERROR, reason)


def _parse_length(length: int | None, field: Field) -> int:
    """Parse a `content-length` field. It must equal `length` if an earlier field has set that."""
    value = int(field[1])
    if length is not None and length != value:
        raise _malformed("conflicting content-length headers")
    return value


def build_request(fields: Iterable[Field]) -> RequestHeaders:
    """Build a request from its header list (section 8.3.1).

    Raises:
        StreamFault: the request is malformed (PROTOCOL_ERROR).
    """
    pseudo = ["", "", "", "", ""]
    seen = 0
    regular: list[tuple[str, str]] = []
    append = regular.append
    length: int | None = None
    host: str | None = None
    for field in fields:
        name, value, kind, _size = field
        if kind == REGULAR:
            append((name, value))
        elif kind <= PATH:
            if regular:
                raise _malformed("pseudo-header field after a regular one")
            if seen & 1 << kind:
                raise _malformed("pseudo-header field given twice")
            seen |= 1 << kind
            pseudo[kind] = value
        elif kind == INVALID:
            raise _malformed(f"header field not allowed: {name[:64]!r}")
        else:
            if kind == CONTENT_LENGTH:
                length = _parse_length(length, field)
            elif host is None:
                host = value
            append((name, value))
    _check_pseudo(pseudo, seen, host)
    return RequestHeaders(pseudo, tuple(regular), length)


_REQUIRED: Final = 1 << METHOD | 1 << SCHEME | 1 << PATH


def _check_pseudo(pseudo: Sequence[str], seen: int, host: str | None) -> None:
    """Check that the required pseudo-header fields exist and are consistent (sections 8.3.1 and 8.5)."""
    if pseudo[METHOD] == "CONNECT":
        if seen != 1 << METHOD | 1 << AUTHORITY:
            raise _malformed("CONNECT needs :authority, and neither :scheme nor :path")
        return
    if seen & _REQUIRED != _REQUIRED:
        raise _malformed(":method, :scheme or :path is missing")
    path = pseudo[PATH]
    if not (path.startswith("/") or (path == "*" and pseudo[METHOD] == "OPTIONS")) and pseudo[SCHEME] in (
        "http",
        "https",
    ):
        raise _malformed(":path must start with a slash")
    if host is not None and seen & 1 << AUTHORITY and host != pseudo[AUTHORITY]:
        raise _malformed("host and :authority differ")


def build_trailers(fields: Iterable[Field]) -> tuple[tuple[str, str], ...]:
    """Check trailers (section 8.1): only regular fields are allowed."""
    trailers: list[tuple[str, str]] = []
    for name, value, kind, _size in fields:
        if kind == INVALID or METHOD <= kind <= PATH:
            raise _malformed(f"not allowed in trailers: {name[:64]!r}")
        trailers.append((name, value))
    return tuple(trailers)


class PreparedHeaders:
    """A header list encoded without the dynamic table, so that any stream or connection can reuse it."""

    __slots__ = ("block", "end_prefix", "prefix", "size")

    def __init__(self, block: bytes) -> None:
        length = len(block)
        assert length <= FRAME_BYTES_DEFAULT, length
        self.block = block
        self.size = length + 9
        flags = FLAG_END_HEADERS
        self.prefix = FRAME_HEADER.pack(0, length, HEADERS, flags, 0)[:5]
        """The HEADERS frame header, without the trailing stream ID."""
        self.end_prefix = FRAME_HEADER.pack(0, length, HEADERS, flags | FLAG_END_STREAM, 0)[:5]
        """Like `prefix`, but with the END_STREAM flag set."""

    def __repr__(self) -> str:
        return f"PreparedHeaders({self.block!r})"


HeaderList = Sequence[tuple[str, str]]
"""Unencoded response headers: lower-case names, latin-1 values, pseudo-header fields first."""
