"""The tokens that the YAML, JSON and TOML parsers produce."""

import base64
from collections.abc import Container, Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.text_input import FileError

# Maximum number of bytes of a key that an error quotes.
_QUOTED_BYTES_MAX: Final = 200
_NULLS: Final = ("~", "null", "Null", "NULL")
NULL_PROBLEM: Final = 'null is not a value; write "" or "null", or remove the key'
LIST_PROBLEM: Final = "lists are not supported; put the value in quotes to store it as text"


class TokenKind(Enum):
    """The kind of a token. Between `MAP` and `END`, names and values alternate."""

    MAP = auto()
    LIST = auto()
    END = auto()
    TEXT = auto()
    NOTHING = auto()
    """A YAML name or value that was left out, as in `color:`."""
    NULL = auto()
    """JSON's null."""
    ALIAS = auto()


BRANCHES: Final = (TokenKind.MAP, TokenKind.LIST)


class Token(NamedTuple):
    """A scalar, or the start or end of a map or list.

    Attributes:
        line: 0 if it is unknown.
        anchor: the YAML anchor that the token defines, or that an alias refers to.
    """

    kind: TokenKind
    line: int
    text: str = ""
    is_unquoted: bool = False
    has_braces: bool = False
    anchor: str = ""


def is_null(token: Token) -> bool:
    """Return whether a value is JSON's null, or YAML's `null`, `~` or nothing."""
    return token.kind in (TokenKind.NULL, TokenKind.NOTHING) or (token.is_unquoted and token.text in _NULLS)


def map_entries(tokens: Iterator[Token]) -> Iterator[tuple[Token, Token]]:
    """Yield each name of the open map with the first token of its value."""
    while (name := next(tokens)).kind is not TokenKind.END:
        if name.kind is TokenKind.ALIAS:
            raise FileError(name.line, "an alias cannot be a name; write the name, in quotes if it has a *")
        if name.kind is not TokenKind.TEXT:
            raise FileError(name.line, "a name must be text; put it in quotes")
        yield name, next(tokens)


def known_fields(
    tokens: Iterator[Token], known: Container[str], advice: str
) -> Iterator[tuple[Token, Token]]:
    """Like `map_entries`, but refuse a repeated name, and an unknown one with `advice`."""
    seen: set[str] = set()
    for name, value in map_entries(tokens):
        if name.text not in known:
            raise FileError(name.line, f"unknown field {quote_name(token_bytes(name))}; {advice}")
        if name.text in seen:
            raise FileError(name.line, f"duplicate field {name.text}")
        seen.add(name.text)
        yield name, value


def token_bytes(token: Token) -> bytes:
    """Return the text of a token in UTF-8. Raises FileError."""
    try:
        return token.text.encode()
    except UnicodeEncodeError:
        problem = "an escape sequence is half of a surrogate pair; use base64 for bytes that are not text"
        raise FileError(token.line, problem) from None


def base64_bytes(token: Token) -> bytes:
    """Decode the text of a token as base64. Raises FileError."""
    try:
        return base64.b64decode("".join(token.text.split()), validate=True)  # `base64` wraps its output
    except ValueError:
        raise FileError(token.line, "invalid base64; use the standard alphabet, with padding") from None


def quote_name(name: bytes) -> str:
    """Return the start of a name in quotes, for an error."""
    start = printable(name[:_QUOTED_BYTES_MAX].decode(errors="surrogateescape"))
    return f'"{start}{"..." if len(name) > _QUOTED_BYTES_MAX else ""}"'
