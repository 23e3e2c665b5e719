"""Reads a `.env` file with the parser of python-dotenv.

The library's `dotenv_values` is not used, because it skips invalid lines and hides duplicates.
"""

import io
import re
from collections.abc import Callable
from typing import Final

lazy from dotenv.parser import Binding, parse_stream

from etcdpy.foundation.text_input import FileError, line_at

# The library needs over 100 bytes of memory for each character in quotes. A request has 1.5 MiB by default.
QUOTED_LETTERS_MAX: Final = 2 << 20
_QUOTED_VALUE: Final = re.compile(
    r"""\s*+(?:export[^\S\n]++)?(?:'[^']*+')?[^=#\n]*+=[^\S\n]*+"""
    r"""("(?>[^"\\]++|\\.)*+|'(?>[^'\\]++|\\.)*+)""",
    re.DOTALL,
)
# NUL and U+FEFF are left over where files were concatenated. The others can hide the end of a line.
_FORBIDDEN: Final = re.compile("[\0\x0b\x0c\x1a\x85\u2028\u2029\ufeff]")
_NAME: Final = re.compile(r"(?!//)[\w./][\w./:-]*(?<!:)")
# The library accepts these values, although the author meant something else.
_MISREAD_VALUES: Final = (
    (re.compile(r"[ \t]+#[^\s#]"), 'the value is read as a comment; put it in quotes, or write ""'),
    (re.compile("\\s*[\u2018\u201c\u201e]"), "the value begins with a curved quote; use straight quotes"),
    (
        re.compile(r'\s*"[A-Za-z]:(?=\\[^\\])[^"]*\\[abfnrtv]'),
        "a backslash in this path is read as an escape sequence; use single quotes",
    ),
    (
        re.compile(r"""\s*+(?!["'])[^#\n]* \\$"""),
        "a backslash does not continue a line; put the value in quotes",
    ),
    (re.compile(r"=\s*\Z"), "this looks like the rest of a value in base64; put the whole value in quotes"),
    # In these two, the value would swallow the next lines.
    (re.compile(r"""\s*(["'])[^"'\n]*+\n[^"']*=\1#"""), "the quotes are not closed"),
    (
        re.compile(r"""\s*(["'])[^"'\n]*(?<!\\)\\\1\n"""),
        "the backslash escapes the closing quote; double it",
    ),
)
# A shell sets both variables of `export A=1 B=2`.
_SEVERAL_EXPORTS: Final = re.compile(r"""\s*export\s+\w+=[^\s"']*[ \t]+(export[ \t]+)?\w+=""")
# Outside single quotes, Compose replaces $NAME, ${NAME} and $$. In double quotes, it also replaces \$.
_VARIABLE: Final = re.compile(r"\$[A-Za-z_{$]")
_VARIABLE_PROBLEM: Final = (
    "other programs replace the $ in this value by a variable; write the result, "
    "or put the value in single quotes to store it as typed"
)


def parse_env(text: str, show_line: Callable[[int], None]) -> dict[bytes, bytes]:
    """Parse lines of the form NAME=value. Raises FileError, also for a variable in a value."""
    if found := _FORBIDDEN.search(text):
        problem = f"the character U+{ord(found[0]):04X} is not allowed; remove it, and save the file as UTF-8"
        raise FileError(line_at(text, found.start()), problem)
    values: dict[bytes, bytes] = {}
    position = 0
    _check_next_length(text, position)
    for binding in parse_stream(io.StringIO(text)):
        source = binding.original.string  # begins with the preceding blank lines
        line = binding.original.line + source.count("\n", 0, len(source) - len(source.lstrip()))
        if binding.error or binding.key is not None:
            name, value = _name_and_value(binding, line)
            if name in values:
                raise FileError(line, f'duplicate key "{name.decode():.200}"')
            values[name] = value
            if _differs_in_compose(binding):
                raise FileError(line, _VARIABLE_PROBLEM)
        show_line(line)
        position += len(source)
        _check_next_length(text, position)
    if not values:
        raise FileError(1, "the file is empty; it needs lines of the form NAME=value")
    return values


def _differs_in_compose(binding: Binding) -> bool:
    quote = binding.original.string.partition("=")[2].lstrip()[:1]
    value = binding.value or ""
    return (quote != "'" and _VARIABLE.search(value) is not None) or (quote == '"' and "\\$" in value)


def _check_next_length(text: str, position: int) -> None:
    quoted = _QUOTED_VALUE.match(text, position)
    if quoted and quoted.end(1) - quoted.start(1) > QUOTED_LETTERS_MAX:
        problem = f"the quotes do not end within {QUOTED_LETTERS_MAX:,} characters, which is the limit"
        raise FileError(line_at(text, quoted.start(1)), problem)


def _name_and_value(binding: Binding, line: int) -> tuple[bytes, bytes]:
    name, equals, typed = binding.original.string.partition("=")
    if not equals or (binding.value is None and not binding.error):
        raise FileError(line, "expected NAME=value; start a comment with #, and put several lines in quotes")
    if not _NAME.fullmatch(binding.key or re.sub(r"^export\s+", "", name.strip())):
        raise FileError(line, "expected a name of letters, digits and _ . / : - before the =, and no :=")
    if binding.key is None or binding.value is None:
        raise FileError(line, "the quotes are not closed, or text follows them")
    if _SEVERAL_EXPORTS.match(binding.original.string):
        raise FileError(line, "give each variable a line of its own, or put the value in quotes")
    for start, problem in _MISREAD_VALUES:
        if start.match(typed):
            raise FileError(line, problem)
    return binding.key.encode(), binding.value.encode()
