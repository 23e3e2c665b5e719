"""Normalizes request heads that Go accepts but our parser rejects: bare LF, or raw UTF-8 in the target.

The parser's lenient mode would also accept a bare LF in a chunked body, which allows request smuggling
(CVE-2025-22871). Instead, the input is split wherever a request may end, and only the heads are rewritten.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote_from_bytes

_EMPTY_LINES: Final = re.compile(rb"[\r\n]*")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
# A chunked body ends with an empty line, which may have begun in the previous piece.
_CHUNKS_END: Final = re.compile(rb"\A(?:\n?\r)?\n|\r\n\r\n")
_BARE_LF: Final = re.compile(rb"(?<!\r)\n")
_ASCII: Final = bytes(range(0x80))


class HeadRewriter:
    """Normalizes the request heads (request line and headers) of one connection.

    Attributes:
        has_mixed_line_ends: a head contained both CRLF and bare LF. A reverse proxy may have treated the LF
            as part of a value, and may therefore disagree about where the next request begins.
    """

    __slots__ = ("_has_bare_lf", "_has_crlf", "_tail", "has_mixed_line_ends")

    def __init__(self) -> None:
        self._tail = b""  # the last two bytes of an incomplete head
        self._has_crlf = self._has_bare_lf = self.has_mixed_line_ends = False

    def take(self, piece: bytes, start: int) -> tuple[bytes, int]:
        """Consume `piece` from `start` to the end of the request head, or of the piece if that comes first.

        Return the normalized bytes and the position after the consumed input.
        """
        tail = self._tail
        if not tail:
            self._has_crlf = self._has_bare_lf = False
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
    """Return the first position after `start` at which a chunked body may end, or the end of the piece."""
    found = _CHUNKS_END.search(piece, start)
    return len(piece) if found is None else found.end()


def escape_non_ascii(target: bytes) -> str:
    """Percent-encode the bytes of a request target that are not ASCII."""
    return quote_from_bytes(target, _ASCII)
