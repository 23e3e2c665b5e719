"""Rewrites request heads that Go's server accepts and our parser refuses: bare LF, raw UTF-8 in the target.

The parser's own lenient mode would also accept a bare LF in a chunked body, which allows request smuggling
(CVE-2025-22871). So the input is cut where a request may end, and only heads are rewritten.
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
    """Reads the heads of one connection.

    Attributes:
        has_mixed_line_ends: a head had both CRLF and bare LF. A proxy in front may have taken the LF for a
            part of a value, and so may disagree about where the next request begins.
    """

    __slots__ = ("_has_bare_lf", "_has_crlf", "_tail", "has_mixed_line_ends")

    def __init__(self) -> None:
        self._tail = b""  # the last two bytes of an incomplete head
        self._has_crlf = self._has_bare_lf = self.has_mixed_line_ends = False

    def take(self, piece: bytes, start: int) -> tuple[bytes, int]:
        """Return the rewritten bytes from `start` up to the end of the head or the piece, and that end."""
        tail = self._tail
        if not tail:
            self._has_crlf = self._has_bare_lf = False
            if piece[start] in b"\r\n" and (empty := _EMPTY_LINES.match(piece, start)):
                return b"", empty.end()  # allowed before a request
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
