"""Splits JSON into tokens.

`json.loads` reports no line for a valid text with the wrong content. A YAML parser would change or reject
some JSON strings, such as those with U+0085 or a surrogate pair.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.files.tokens import BRANCHES, LEVELS_MAX, LIST_PROBLEM, FileError, Kind, Token

if TYPE_CHECKING:
    from collections.abc import Iterator

_START: Final = re.compile(r'[ \t\n]*+(\{|\[[\[{ \t\n]*+)[ \t\n]*+"')
_SPACE: Final = re.compile(r"[ \t\n]*")
_COMMENT: Final = r"//.*+|/\*(?s:.*?)\*/"
_SPACE_OR_COMMENTS: Final = re.compile(rf"(?>[ \t\n]++|{_COMMENT}|#.*+)*+")
# YAML has comments with # too, and reads `[//host/share]` as a list with one item.
_START_WITH_COMMENT: Final = re.compile(
    rf"\s*+(?>(?:{_COMMENT})\s*+)++[\[{{]|[\[\s]*+\{{\s*+/[/*]|\s*+\[[\[\s]*+/(?:/|\*+)\s"
)
# YAML would read `//host/share` or `/*.txt` as a value, but these can only be meant as comments.
_SPACE_OR_CLEAR_COMMENTS: Final = re.compile(rf"(?>[ \t\n]++|(?=/(?:/|\*++)\s)(?:{_COMMENT}))*+")
# Ends before the first line that begins with `---` outside a comment, or before a comment that is not closed.
_FIRST_DOCUMENT: Final = re.compile(
    rf'(?>[^"/#\n]++|"(?>[^"\\\n]++|\\.)*+"?|{_COMMENT}|#.*+|/(?!\*)|\n(?!---))*+'
)
_LITERAL: Final = re.compile(r"true|false|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_DECODER: Final = json.JSONDecoder()


def is_json(text: str, *, allows_comments: bool = False) -> bool:
    """Return whether a text begins like a JSON object or list, or is a valid one."""
    is_start = _START.match(text) or (allows_comments and _START_WITH_COMMENT.match(text))
    return bool(is_start) or _is_valid(text, _SPACE_OR_CLEAR_COMMENTS if allows_comments else _SPACE)


def has_document_marker(text: str) -> bool:
    """Return whether a line begins with YAML's `---`, outside JSON's comments."""
    first = _FIRST_DOCUMENT.match(text) if "\n---" in text else None
    return first is not None and text.find("\n---", first.end()) >= 0


def json_tokens(
    text: str, *, allows_lists: bool = False, allows_null: bool = False, allows_comments: bool = False
) -> Iterator[Token]:
    """Yield the tokens of a text whose lines end with LF. Raises FileError.

    `allows_comments` also allows a comma after the last entry, which most files with comments may have.
    """
    scanner = _Scanner(text, allows_lists, allows_null, _SPACE_OR_COMMENTS if allows_comments else _SPACE)
    yield from scanner.value()
    if scanner.peek():
        raise FileError(scanner.line, "text follows the end of the JSON; remove it")


def _is_valid(text: str, space: re.Pattern[str]) -> bool:
    """Return whether the whole text is an object or a list. Its start cannot tell `[1, 2]` from `[1, a]`."""
    scanner = _Scanner(text, allows_lists=True, allows_null=True, space=space)
    if scanner.peek() not in ("[", "{"):
        return False
    depth = 0
    try:
        for token in scanner.value():
            depth += (token.kind in BRANCHES) - (token.kind is Kind.END)
            if depth > LEVELS_MAX:
                return False
    except FileError:
        return False
    return not scanner.peek()


class _Scanner:
    """A recursive descent parser. It is lazy, so its consumer limits the depth."""

    def __init__(self, text: str, allows_lists: bool, allows_null: bool, space: re.Pattern[str]) -> None:
        self.line = 1
        self._allows_lists = allows_lists
        self._allows_null = allows_null
        self._allows_comments = space is not _SPACE
        self._space = space
        self._text = text
        self._position = 0

    def peek(self) -> str:
        """Skip whitespace. Return the next character, or an empty string at the end."""
        space = self._space.match(self._text, self._position)
        assert space is not None
        self._position = space.end()
        letter = self._text[self._position : self._position + 1]
        if letter:  # an error at the end names the last line with text
            self.line += space[0].count("\n")
        return letter

    def value(self) -> Iterator[Token]:
        """Yield the tokens of the next value."""
        letter = self.peek()
        if letter == "{":
            yield from self._object()
        elif letter == '"':
            yield self._string()
        elif letter == "[":
            yield from self._list()
        elif literal := _LITERAL.match(self._text, self._position):
            self._position = literal.end()
            yield Token(Kind.TEXT, self.line, literal[0], is_unquoted=True)
        elif self._text.startswith("null", self._position):
            if not self._allows_null:
                raise FileError(self.line, 'null is not a value; write "" or "null", or remove the key')
            self._position += len("null")
            yield Token(Kind.NULL, self.line)
        elif self._text.startswith(("NaN", "Infinity", "-Infinity"), self._position):
            raise FileError(self.line, "invalid JSON: it has no NaN or Infinity; put the value in quotes")
        else:
            raise self._error("a value in double quotes")

    def _object(self) -> Iterator[Token]:
        self._take("{")
        yield Token(Kind.MAP, self.line)
        is_open = not self._take("}")
        while is_open:
            if self.peek() == "}":
                raise FileError(self.line, "invalid JSON: remove the comma before }")
            if self.peek() != '"':
                raise self._error("a name in double quotes")
            yield self._string()
            if not self._take(":"):
                raise self._error("a colon")
            yield from self.value()
            is_open = not self._take("}")
            if is_open and not self._take(","):
                raise self._error("a comma or }")
            if is_open and self._allows_comments:
                is_open = not self._take("}")
        yield Token(Kind.END, self.line)

    def _list(self) -> Iterator[Token]:
        if not self._allows_lists:
            raise FileError(self.line, LIST_PROBLEM)
        self._take("[")
        yield Token(Kind.LIST, self.line)
        is_open = not self._take("]")
        while is_open:
            if self.peek() == "]":
                raise FileError(self.line, "invalid JSON: remove the comma before ]")
            yield from self.value()
            is_open = not self._take("]")
            if is_open and not self._take(","):
                raise self._error("a comma or ]")
            if is_open and self._allows_comments:
                is_open = not self._take("]")
        yield Token(Kind.END, self.line)

    def _string(self) -> Token:
        try:
            text, self._position = _DECODER.raw_decode(self._text, self._position)
        except json.JSONDecodeError as error:
            problem = error.msg.removesuffix(" at").removesuffix(" starting").lower()
            raise FileError(error.lineno, f"invalid JSON: {problem}") from None
        return Token(Kind.TEXT, self.line, text)

    def _take(self, letter: str) -> bool:
        is_next = self.peek() == letter
        self._position += is_next
        return is_next

    def _error(self, expected: str) -> FileError:
        letter = self.peek()
        cause = {"": ", but the file ends", "/": "; JSON has no comments", "#": "; JSON has no comments"}
        if self._allows_comments:
            cause["/"] = "; write a comment as // text or /* text */"
        return FileError(self.line, f"invalid JSON: expected {expected}{cause.get(letter, '')}")
