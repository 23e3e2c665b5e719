"""Splits JSON into tokens.

`json.loads` reports no line for a valid text with the wrong content. A YAML parser would change or reject
some JSON strings, such as those with U+0085 or a surrogate pair.
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Final

from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import LIST_PROBLEM, NULL_PROBLEM, Token, TokenKind

_SPACE: Final = re.compile(r"[ \t\n]*")
_SPACE_OR_COMMENTS: Final = re.compile(r"(?>[ \t\n]++|//.*+|/\*(?s:.*?)\*/|#.*+)*+")
_LITERAL: Final = re.compile(r"true|false|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_DECODER: Final = json.JSONDecoder()
# What an unexpected character says about the mistake.
_CAUSES: Final = {
    "": ", but the file ends",
    "`": "; remove the Markdown fence",
    **dict.fromkeys("/#", "; JSON has no comments"),
    **dict.fromkeys("'\u2018\u201c\u201d\u201e", '; use straight double quotes (")'),
    **dict.fromkeys("\xa0\u200b\u202f\u3000\ufeff", "; replace the invisible character by a space"),
}


def json_tokens(
    text: str, *, allows_lists: bool = False, allows_null: bool = False, allows_comments: bool = False
) -> Iterator[Token]:
    """Yield the tokens of a text whose lines end with LF. Raises FileError.

    `allows_comments` also allows a comma after the last entry, which most files with comments may have.
    """
    scanner = _Scanner(text, allows_lists, allows_null, _SPACE_OR_COMMENTS if allows_comments else _SPACE)
    if not scanner.peek():
        return
    yield from scanner.value()
    if scanner.peek():
        raise FileError(scanner.line, "text follows the end of the JSON; remove it")


class _Scanner:
    """A recursive descent parser. It has no depth limit: it yields tokens, and the caller stops reading."""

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
            yield from self._branch(TokenKind.MAP, "}", self._entry)
        elif letter == '"':
            yield self._string()
        elif letter == "[":
            if not self._allows_lists:
                raise FileError(self.line, LIST_PROBLEM)
            yield from self._branch(TokenKind.LIST, "]", self.value)
        elif literal := _LITERAL.match(self._text, self._position):
            self._position = literal.end()
            yield Token(TokenKind.TEXT, self.line, literal[0], is_unquoted=True)
        elif self._text.startswith("null", self._position):
            if not self._allows_null:
                raise FileError(self.line, NULL_PROBLEM)
            self._position += len("null")
            yield Token(TokenKind.NULL, self.line)
        elif self._text.startswith(("NaN", "Infinity", "-Infinity"), self._position):
            raise FileError(self.line, "invalid JSON: it has no NaN or Infinity; put the value in quotes")
        else:
            raise self._error("a value in double quotes")

    def _branch(self, kind: TokenKind, end: str, read_part: Callable[[], Iterator[Token]]) -> Iterator[Token]:
        """Yield the tokens of the object or list that begins at the next character."""
        self._position += 1
        yield Token(kind, self.line)
        is_open = not self._take(end)
        while is_open:
            if self.peek() == end:
                raise FileError(self.line, f"invalid JSON: remove the comma before {end}")
            yield from read_part()
            is_open = not self._take(end)
            if is_open and not self._take(","):
                raise self._error(f"a comma or {end}")
            if is_open and self._allows_comments:
                is_open = not self._take(end)
        yield Token(TokenKind.END, self.line)

    def _entry(self) -> Iterator[Token]:
        if self.peek() != '"':
            raise self._error("a name in double quotes")
        yield self._string()
        if not self._take(":"):
            raise self._error("a colon")
        yield from self.value()

    def _string(self) -> Token:
        try:
            text, self._position = _DECODER.raw_decode(self._text, self._position)
        except json.JSONDecodeError as error:
            problem = error.msg.removesuffix(" at").removesuffix(" starting").lower()
            raise FileError(error.lineno, f"invalid JSON: {problem}") from None
        return Token(TokenKind.TEXT, self.line, text)

    def _take(self, letter: str) -> bool:
        is_next = self.peek() == letter
        self._position += is_next
        return is_next

    def _error(self, expected: str) -> FileError:
        letter = self.peek()
        cause = dict(_CAUSES)
        if self._allows_comments:
            cause["/"] = "; write a comment as // text or /* text */"
        return FileError(self.line, f"invalid JSON: expected {expected}{cause.get(letter, '')}")
