"""Splits TOML 1.1 into tokens. `tomllib` reports no positions in a valid text, so tokens have the line 0."""

import re
import tomllib
from collections.abc import Iterator
from typing import Final

from etcdpy.foundation.text_input import FileError, line_at
from etcdpy.foundation.tokens import Token, TokenKind
from etcdpy.foundation.yaml_events import DEPTH_PROBLEM, LEVELS_MAX

# The closing quotes are optional. Otherwise an unclosed string would be rescanned from each quote in it.
_STRING_OR_COMMENT: Final = re.compile(
    r'''"""(?>[^"\\]++|\\[\s\S]|"(?!""))*+"{0,5}|"(?>[^"\\\n]++|\\.)*+"?|'''
    r"""'''(?>[^']++|'(?!''))*+'{0,5}|'[^'\n]*+'?|#.*"""
)
_TIME: Final = r"\d\d:\d\d(?::\d\d(?:\.\d+)?)?"
_DATE: Final = re.compile(
    rf"{_STRING_OR_COMMENT.pattern}|"
    rf"(?<![\w-])(\d{{4}}-\d\d-\d\d(?:[Tt ]{_TIME}(?:[Zz]|[-+]\d\d:\d\d)?)?|{_TIME})(?![\w-])"
)
_DEEP_NAME: Final = re.compile(rf"(?:\.[ \t]*+[\w-]++[ \t]*+){{{LEVELS_MAX}}}")
_INVISIBLE: Final = re.compile(r"[^\S \t]|[\u200b\ufeff]")
# The start of an error of `tomllib`, and a hint.
_HINTS: Final = (
    ("Invalid value", "put text in straight quotes"),
    ("Expected newline", "put text in straight quotes, and start a comment with #"),
    ("Invalid statement", "write name = value, and start a comment with #"),
    ("Unescaped", "put a value with backslashes in single quotes"),
    ("Invalid hex", "put a value with backslashes in single quotes"),
    ("Cannot overwrite", "remove the duplicate name"),
)


def toml_tokens(text: str) -> Iterator[Token]:
    """Parse a text, and return its tokens. Raises FileError.

    Integers become decimal, and numbers lose their underscores. Dates and times stay as they were typed.
    """
    # The time and memory of `tomllib` grow with the square of the number of dots in a name.
    if _DEEP_NAME.search(_STRING_OR_COMMENT.sub("text", text)):
        raise FileError(None, DEPTH_PROBLEM)
    table = _load(text)
    if not table:
        raise FileError(1, "the file is empty")
    # Python's types would drop nanoseconds and change the spelling, so valid dates are read again as strings.
    quoted = _DATE.sub(lambda found: f'"{found[1]}"' if found[1] else found[0], text)
    return _tokens(table if quoted == text else _load(quoted))


def _load(text: str) -> dict[str, object]:
    try:
        return tomllib.loads(text, parse_float=_literal)
    except tomllib.TOMLDecodeError as error:
        # An error at the end names the last line with text.
        line = error.lineno if error.pos < len(text) else line_at(text, len(text.rstrip()))
        problem = error.msg
        hint = next((f"; {hint}" for start, hint in _HINTS if problem.startswith(start)), "")
        if _INVISIBLE.search(text.split("\n", line)[line - 1]):
            hint = "; replace the invisible character in this line by a space"
        elif text.startswith("`", error.pos):
            hint = "; remove the Markdown fence"
        raise FileError(line, f"invalid TOML: {problem[:1].lower()}{problem[1:]}{hint}") from None
    except RecursionError:
        raise FileError(None, DEPTH_PROBLEM) from None
    except ValueError:
        raise _long_integer_error() from None


def _tokens(value: object) -> Iterator[Token]:
    if isinstance(value, dict):
        yield Token(TokenKind.MAP, 0)
        for name, child in value.items():
            yield Token(TokenKind.TEXT, 0, name)
            yield from _tokens(child)
        yield Token(TokenKind.END, 0)
    elif isinstance(value, list):
        yield Token(TokenKind.LIST, 0)
        for child in value:
            yield from _tokens(child)
        yield Token(TokenKind.END, 0)
    elif isinstance(value, Token):
        yield value
    elif isinstance(value, str):
        yield Token(TokenKind.TEXT, 0, value)
    else:
        assert isinstance(value, int), type(value)
        try:
            yield _literal(str(value).lower())
        except ValueError:
            raise _long_integer_error() from None


def _literal(text: str) -> Token:
    return Token(TokenKind.TEXT, 0, text.replace("_", ""), is_unquoted=True)


def _long_integer_error() -> FileError:
    """Return the error for an integer that Python refuses to convert, which has thousands of digits."""
    return FileError(None, "invalid TOML: an integer has too many digits; put it in quotes")
