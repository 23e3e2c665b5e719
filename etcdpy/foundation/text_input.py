"""Turns what editors, shells and environment files deliver into text, or names what is wrong with it."""

import codecs
import os
from collections.abc import Iterable
from typing import Final
lazy import csv
lazy import json

from etcdpy.foundation.paths import read_small_file

BOM: Final = "\ufeff"
# Word processors and chat programs insert the curved ones.
QUOTES: Final = "\"'\u201c\u201d\u2018\u2019"
_TRUE: Final = ("1", "t", "T", "TRUE", "true", "True")
_FALSE: Final = ("0", "f", "F", "FALSE", "false", "False")


class FileError(Exception):
    """A file is invalid. The message never quotes a value, because it may be a secret."""

    def __init__(self, line: int | None, problem: str) -> None:
        super().__init__(f"line {line}: {problem}" if line else problem)


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode a file in UTF-8, UTF-16 or UTF-32, without its byte order mark. Raises UnicodeDecodeError."""
    return data.decode(json.detect_encoding(data), errors)


def decode_source(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32 to a text whose lines end with LF. Raises FileError."""
    try:
        text = decode_text(data)
    except UnicodeDecodeError as error:
        line = _with_line_feeds(error.object[: error.start].decode(error.encoding)).count("\n") + 1
        encoding = error.encoding.upper().removesuffix("-LE").removesuffix("-BE")
        raise FileError(line, f"the text is not valid {encoding}; save the file as UTF-8") from None
    return _with_line_feeds(text.lstrip(BOM))


def _with_line_feeds(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def line_at(text: str, position: int) -> int:
    """Return the number of the line that contains a position."""
    return text.count("\n", 0, position) + 1


def text_bytes(text: str) -> bytes:
    """Return the raw bytes of an argument or an input line. `os.fsencode` alters invalid ones on Windows."""
    return text.encode("utf-8", "surrogateescape")


def read_password_file(path: str) -> str:
    """Return the only line of a password file that is not blank. Raises a ValueError that names the file."""
    try:
        with open(path, "rb") as file:
            text = decode_text(read_small_file(file))
    except OSError as error:
        raise ValueError(f"{path}: {error.strerror}") from error
    except UnicodeDecodeError:  # its message would quote the password
        raise ValueError(f"{path} is not UTF-8; save it in that encoding") from None
    return find_password(text, path)


def find_password(text: str, path: str) -> str:
    """Return the only line of a text that is not blank. Raises a ValueError that names `path`."""
    lines = [line for line in text.splitlines() if line.strip()]
    if not lines:
        raise ValueError(f"{path} is empty")
    if len(lines) > 1:
        raise ValueError(f"{path} has {len(lines)} lines of text; leave only the password in it")
    if extra := find_wrapping(lines[0]):
        raise ValueError(f"the password in {path} has {extra}; leave only the password in the file")
    return lines[0]


def find_wrapping(text: str) -> str:
    """Describe what a file or a shell may have left around a value, or return "" if there is nothing."""
    if text.startswith(BOM):
        return "a byte order mark before it"
    if text.endswith(("\r", "\n")):
        return "a line end (CR or LF) after it"
    if text != text.strip():
        return "white space around it"
    return "quotes around it" if is_quoted(text) else ""


def is_quoted(text: str) -> bool:
    return len(text) > 1 and text[0] in QUOTES and text[-1] in QUOTES


def bare_value(variable: str, text: str) -> str:
    """Return a variable's value without white space around it. Raises ValueError if it is in quotes.

    When a shell reads an environment file with Windows line ends, each value keeps its CR. `docker run
    --env-file` and `cmd.exe` keep quotes.
    """
    text = text.strip()
    if is_quoted(text):
        raise ValueError(f"the value of {variable} has quotes around it; remove them")
    return text


def check_variable_names(names: Iterable[str], *prefixes: str) -> None:
    """Raise ValueError if an environment file's byte order mark hides a variable with one of the prefixes."""
    mark = os.fsdecode(codecs.BOM_UTF8)
    for name in names:
        if name.startswith(mark) and name.startswith(prefixes, len(mark)):
            raise ValueError(
                f"the name of {name.removeprefix(mark)} starts with a byte order mark; "
                "save the environment file as UTF-8 without one"
            )


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's `strconv.ParseBool`. Raises ValueError with the same message as Go."""
    if text not in _TRUE + _FALSE:
        raise ValueError(f'strconv.ParseBool: parsing "{text}": invalid syntax')
    return text in _TRUE


def split_list(text: str) -> tuple[str, ...]:
    """Split a comma-separated list as CSV, like Go's flags. Drop white space and empty items."""
    rows = csv.reader(text.splitlines(), skipinitialspace=True)
    return tuple(item for row in rows for part in row if (item := part.strip()))
