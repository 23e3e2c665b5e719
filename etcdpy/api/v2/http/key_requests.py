"""Parses v2 keys API requests from the URL path, query string and form body.

A field may be in the query or in the form; the form takes precedence. The checks run in the same order as in
etcd, because only the first error is reported.
"""

import posixpath
import re
from dataclasses import dataclass
from urllib.parse import unquote, unquote_plus

from etcdpy.api.v2.store import KEYS_ROOT, V2Error
from etcdpy.api.v2.store.errors import V2Code
from etcdpy.api.v2.store.events import SECOND_NS
from etcdpy.foundation.text_input import parse_bool
from etcdpy.proto.etcdserver_pb2 import Request

PREFIX = "/v2/keys"
# Go's size limit for form bodies.
FORM_BYTES_MAX = 10 * 1024 * 1024
# A deeper directory tree could not be listed, and Python's JSON parser could not read it from a snapshot.
DEPTH_MAX = 100
UINT64_MAX = 2**64 - 1

BAD_ESCAPE = re.compile("%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)


@dataclass(frozen=True, slots=True)
class KeysRequest:
    """A parsed request: the part that is replicated through the Raft log, plus local-only options."""

    request: Request
    stream: bool
    wait: bool
    quorum: bool
    since_index: int
    no_value: bool


def parse(method: str, raw_path: str, query: str, body: str, now_ns: int) -> KeysRequest:
    """Parse a request.

    Raises:
        V2Error: a field is invalid, or cannot be combined with the others.
    """
    form = _Fields(_parse_form(body), _parse_form(query))
    # Normalize before adding the root, so that `..` cannot escape the clients' subtree.
    key = posixpath.normpath("/" + unquote(raw_path.removeprefix(PREFIX)).lstrip("/"))
    path = KEYS_ROOT + key.rstrip("/")
    if key.count("/") > DEPTH_MAX:
        raise V2Error(V2Code.INVALID_FORM, f"a key may have {DEPTH_MAX} components at most")
    request = Request(Method=method, Path=path)
    request.PrevIndex = form.number("prevIndex", V2Code.INDEX_NOT_A_NUMBER)
    since_index = form.number("waitIndex", V2Code.INDEX_NOT_A_NUMBER)
    request.Recursive = form.boolean("recursive")
    request.Sorted = form.boolean("sorted")
    wait = form.boolean("wait")
    request.Dir = form.boolean("dir")
    quorum = form.boolean("quorum")
    stream = form.boolean("stream")
    if wait and method != "GET":
        raise V2Error(V2Code.INVALID_FIELD, '"wait" can only be used with GET requests')
    request.PrevValue = form.text("prevValue")
    if form.has("prevValue") and not request.PrevValue:
        raise V2Error(V2Code.PREV_VALUE_REQUIRED, '"prevValue" cannot be empty')
    no_value = form.boolean("noValueOnSuccess")
    ttl = form.number("ttl", V2Code.TTL_NOT_A_NUMBER) if form.text("ttl") else None
    if form.has("prevExist"):
        request.PrevExist = form.boolean("prevExist", quoted=False)
    if form.has("refresh"):
        request.Refresh = form.boolean("refresh", quoted=False)
        if request.Refresh and form.text("value"):
            raise V2Error(V2Code.REFRESH_VALUE, "A value was provided on a refresh")
        if request.Refresh and ttl is None:
            raise V2Error(V2Code.REFRESH_TTL_REQUIRED, "No TTL value set")
    request.Val = form.text("value")
    if ttl is not None:
        request.Expiration = _int64(now_ns + _int64(_int64(ttl) * SECOND_NS))
    return KeysRequest(request, stream, wait, quorum, since_index, no_value)


class _Fields:
    """The first value of each form or query field."""

    def __init__(self, form: dict[str, str], query: dict[str, str]) -> None:
        self._values = query | form

    def has(self, name: str) -> bool:
        return name in self._values

    def text(self, name: str) -> str:
        return self._values.get(name, "")

    def number(self, name: str, code: V2Code) -> int:
        text = self._values.get(name)
        if text is None:
            return 0
        # 30 digits are enough to exceed the maximum, and `int` rejects strings with thousands of digits.
        digits = text.lstrip("0")[:30] or "0"
        if not (text.isascii() and text.isdigit()) or int(digits) > UINT64_MAX:
            raise V2Error(code, f'invalid value for "{name}"')
        return int(digits)

    def boolean(self, name: str, *, quoted: bool = True) -> bool:
        try:
            return parse_bool(self._values.get(name, "false"))
        except ValueError:
            shown = f'"{name}"' if quoted else name
            raise V2Error(V2Code.INVALID_FIELD, f"invalid value for {shown}") from None


def _parse_form(text: str) -> dict[str, str]:
    fields: dict[str, str] = {}
    for piece in text.split("&"):
        if not piece:
            continue
        if ";" in piece:
            raise V2Error(V2Code.INVALID_FORM, "invalid semicolon separator in query")
        bad = BAD_ESCAPE.search(piece)
        if bad is not None:
            raise V2Error(V2Code.INVALID_FORM, f'invalid URL escape "{bad.group()}"')
        name, _, value = piece.partition("=")
        fields.setdefault(unquote_plus(name), unquote_plus(value))
    return fields


def _int64(number: int) -> int:
    """Wrap around like Go's int64. A TTL of centuries overflows into the past, which means no TTL."""
    return (number + 2**63) % 2**64 - 2**63
