"""Normalize, collect and validate request heads (the request line and the headers).

Go accepts two kinds of heads that our parser rejects: those with a bare LF, and those with raw UTF-8 in the
target. The parser's lenient mode would also accept a bare LF in a chunked body, which allows request
smuggling (CVE-2025-22871). So we split the input wherever a request may end, and rewrite only the heads.
"""

import re
from typing import Final
from urllib.parse import quote_from_bytes

from mypy_extensions import mypyc_attr

from etcdpy.net.http1.messages import FIELD_BYTES

_EMPTY_LINES: Final = re.compile(rb"[\r\n]*")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
# A chunked body ends with an empty line, which may have begun in the previous piece.
_CHUNKS_END: Final = re.compile(rb"\A(?:\n?\r)?\n|\r\n\r\n")
_BARE_LF: Final = re.compile(rb"(?<!\r)\n")
_ASCII: Final = bytes(range(0x80))
_HOST: Final = re.compile(rb"[!$%&'()*+,\-.:;=\[\]_~0-9A-Za-z]*")


@mypyc_attr(native_class=False)
class BadHead(Exception):
    """A request head is invalid. The arguments are the HTTP status and, optionally, an explanation."""


class RequestHead:
    """The parts of one request head that the parser has reported so far."""

    __slots__ = ("fields", "is_arriving", "size", "target")

    def __init__(self, *, is_arriving: bool) -> None:
        self.is_arriving = is_arriving
        self.size = 0
        self.target = b""
        self.fields: list[tuple[bytes, bytes]] = []

    @property
    def held_bytes(self) -> int:
        """The approximate memory of the parts, including a field that the parser is still collecting."""
        return self.size + len(self.fields) * FIELD_BYTES

    def headers(self, version: str) -> dict[str, str]:
        """Validate the complete head, and return its headers by lower-case name. Raises BadHead."""
        headers: dict[str, str] = {}
        hosts = 0
        for raw_name, value in self.fields:
            name = raw_name.decode("latin-1").lower()
            if name == "host":
                hosts += 1
                if _HOST.fullmatch(value.strip()) is None:
                    raise BadHead(400, "malformed Host header")
            elif name == "transfer-encoding" and (name in headers or value.strip().lower() != b"chunked"):
                raise BadHead(501)  # the parser would accept other codings before `chunked`, and ignore them
            headers.setdefault(name, value.strip().decode("latin-1"))
        if version not in ("1.0", "1.1"):
            raise BadHead(505, "unsupported protocol version")
        if hosts > 1:
            raise BadHead(400)
        if not hosts and version == "1.1":
            raise BadHead(400, "missing required Host header")
        return headers


class HeadRewriter:
    """Normalizes the request heads of one connection.

    Attributes:
        has_mixed_line_ends: a head contained both CRLF and bare LF. A reverse proxy may have treated the LF
            as part of a value, and may therefore disagree about where the next request begins.
    """

    __slots__ = ("_has_bare_lf", "_has_crlf", "_tail", "has_mixed_line_ends")

    def __init__(self) -> None:
        self._tail = b""  # the last two bytes of an incomplete head
        self._has_crlf = False
        self._has_bare_lf = False
        self.has_mixed_line_ends = False

    def take(self, piece: bytes, start: int) -> tuple[bytes, int]:
        """Consume `piece` from `start` until the request head or the piece ends, whichever comes first.

        Return the normalized bytes and the position after the consumed input.
        """
        tail = self._tail
        if not tail:
            self._has_crlf = False
            self._has_bare_lf = False
            if piece[start] in b"\r\n" and (empty := _EMPTY_LINES.match(piece, start)):
                return b"", empty.end()  # empty lines are allowed before a request
        joined = tail + piece[start:]
        found = _HEAD_END.search(joined)
        head = joined if found is None else joined[: found.end()]
        self._tail = head[-2:] if found is None else b""
        new = head[len(tail) :]
        end = start + len(new)
        if not new.isascii() and not (self._has_crlf or self._has_bare_lf):
            request_line, line_end, fields = new.partition(b"\n")
            new = escape_non_ascii(request_line).encode() + line_end + fields
        before = tail[-1:] if tail.endswith(b"\r") else b""
        crlf_count = (before + new).count(b"\r\n")
        if crlf_count:
            self._has_crlf = True
        if new.count(b"\n") > crlf_count:
            self._has_bare_lf = True
            new = _BARE_LF.sub(b"\r\n", before + new)[len(before) :]
        if self._has_crlf and self._has_bare_lf:
            self.has_mixed_line_ends = True
        return new, end


def possible_end_of_chunks(piece: bytes, start: int) -> int:
    """Return the first position after `start` where a chunked body could end, or else `len(piece)`."""
    found = _CHUNKS_END.search(piece, start)
    return len(piece) if found is None else found.end()


def escape_non_ascii(target: bytes) -> str:
    """Percent-encode the bytes of a request target that are not ASCII."""
    return quote_from_bytes(target, _ASCII)
