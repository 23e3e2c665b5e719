"""Reads the file of `apply`. The whole file is validated before the command connects to a cluster."""

from __future__ import annotations

import base64
import os
import sys
from contextlib import nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import EXIT_INVALID_INPUT, CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.files.json_input import is_json, json_tokens
from etcdpy.commands.ctl.files.tokens import FileError, Kind, Token
from etcdpy.commands.ctl.files.yaml_input import yaml_tokens
from etcdpy.config.yaml_text import syntax_hint
from etcdpy.foundation.text_input import BOM, decode_text, wide_encoding
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

STANDARD_INPUT: Final = "-"
# The file is held in memory, at times more than once.
FILE_BYTES_MAX: Final = 256 << 20
# Maximum number of bytes of a key that an error quotes.
_QUOTED_BYTES_MAX: Final = 200
_FIELDS: Final = ("prefix", "keys", "base64_keys")
_NESTED: Final = (
    "nested maps are not supported, except {base64: ...}; "
    "write the levels in the name, as in db/port, or put the value in quotes"
)


@dataclass(frozen=True, slots=True)
class KeyFile:
    """The content of a file.

    Attributes:
        prefix: None if the file has no such field.
        values: the values by name. A name is a key without the prefix.
        empty_name_line: the line of the key that equals the prefix, or 0 if there is none.
    """

    prefix: bytes | None
    values: dict[bytes, bytes]
    empty_name_line: int


def source_name(path: str) -> str:
    """Return what errors call a file."""
    return "standard input" if path == STANDARD_INPUT else path


def read_key_file(path: str) -> KeyFile:
    """Read a file, or standard input for `-`. Raises CommandError."""
    try:
        return parse_key_file(_read_bytes(path))
    except OSError as error:
        raise CommandError(f"cannot read {source_name(path)}: {error.strerror}") from error
    except FileError as error:
        raise CommandError(f"{source_name(path)}: {error}", EXIT_INVALID_INPUT) from None


def parse_key_file(data: bytes) -> KeyFile:
    """Parse YAML or JSON in UTF-8, UTF-16 or UTF-32. Raises FileError."""
    text = _decode(data)
    del data  # frees a large file early
    with Progress("Reading the file", text.count("\n"), in_bytes=False) as progress:
        return _Parser(json_tokens(text) if is_json(text) else yaml_tokens(text), progress.advance_to).parse()


def _read_bytes(path: str) -> bytes:
    if path == STANDARD_INPUT and sys.stdin is None:
        raise CommandError("cannot read standard input: it is closed")
    with nullcontext(sys.stdin.buffer) if path == STANDARD_INPUT else open(path, "rb") as file:
        # A pipe has no size, so it is read up to the limit.
        if os.fstat(file.fileno()).st_size <= FILE_BYTES_MAX:
            data = file.read(FILE_BYTES_MAX + 1)
            if len(data) <= FILE_BYTES_MAX:
                return data
    problem = f"the limit for a file is {FILE_BYTES_MAX >> 20} MiB; split it by prefix"
    raise CommandError(f"{source_name(path)} is too large: {problem}", EXIT_INVALID_INPUT)


def _decode(data: bytes) -> str:
    try:
        text = decode_text(data)
    except UnicodeDecodeError as error:
        line = _with_line_feeds(decode_text(data[: error.start], "replace")).count("\n") + 1
        encoding = (wide_encoding(data) or "utf-8").upper()
        raise FileError(line, f"the text is not valid {encoding}; save the file as UTF-8") from None
    return _with_line_feeds(text.lstrip(BOM))


def _with_line_feeds(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


class _Parser:
    """Checks the structure of a file while its tokens are produced, so deep nesting is refused at once."""

    def __init__(self, tokens: Iterator[Token], show_line: Callable[[int], None]) -> None:
        self._tokens = tokens
        self._show_line = show_line
        self._values: dict[bytes, bytes] = {}
        self._empty_name_line = 0

    def parse(self) -> KeyFile:
        """Consume all tokens. Raises FileError."""
        root = next(self._tokens, None)
        if root is None or root.kind is Kind.NOTHING:
            raise FileError(1, "the file is empty; it needs the fields prefix and keys")
        if root.kind is not Kind.MAP:
            raise FileError(root.line, f"expected the fields prefix and keys; {syntax_hint(root.text)}")
        prefix = None
        seen: set[str] = set()
        for name, value in self._entries():
            if name.text not in _FIELDS:
                problem = f"unknown field {_quote(_text_bytes(name))}"
                raise FileError(name.line, f"{problem}; keys belong under the field keys, indented")
            if name.text in seen:
                raise FileError(name.line, f"duplicate field {name.text}")
            seen.add(name.text)
            if name.text != "prefix":
                self._read_keys(name.text, value)
            elif value.kind is Kind.NOTHING:  # probably a variable that a template has not filled in
                raise FileError(name.line, 'the prefix is missing; write "" for an empty one')
            else:
                prefix = self._read_value(value)
        next(self._tokens, None)  # raises an error for whatever follows the map
        if not seen - {"prefix"}:
            raise FileError(root.line, "the field keys is missing")
        return KeyFile(prefix, self._values, self._empty_name_line)

    def _entries(self) -> Iterator[tuple[Token, Token]]:
        """Yield each name of the open map with the first token of its value."""
        while (name := next(self._tokens)).kind is not Kind.END:
            if name.kind is not Kind.TEXT:
                raise FileError(name.line, "a name must be text; put it in quotes")
            yield name, next(self._tokens)

    def _read_keys(self, field: str, start: Token) -> None:
        if start.kind is Kind.NOTHING:
            return
        if start.kind is not Kind.MAP:
            raise FileError(start.line, f"{field} must be a map; {syntax_hint(start.text)}")
        for token, value in self._entries():
            name = _text_bytes(token) if field == "keys" else _base64_bytes(token)
            if name in self._values:
                raise FileError(token.line, f"duplicate key {_quote(name)}")
            if not name:
                self._empty_name_line = token.line
            self._values[name] = self._read_value(value)
            self._show_line(token.line)

    def _read_value(self, start: Token) -> bytes:
        if start.kind is not Kind.MAP:
            return _text_bytes(start)
        name = next(self._tokens)
        if name.text == "base64":
            encoded = next(self._tokens)
            if encoded.kind is not Kind.MAP and next(self._tokens).kind is Kind.END:
                return _base64_bytes(encoded)
        raise FileError(start.line, _NESTED)


def _text_bytes(token: Token) -> bytes:
    try:
        return token.text.encode()
    except UnicodeEncodeError:
        problem = "an escape sequence is half of a surrogate pair; use base64 for bytes that are not text"
        raise FileError(token.line, problem) from None


def _base64_bytes(token: Token) -> bytes:
    try:
        return base64.b64decode("".join(token.text.split()), validate=True)  # `base64` wraps its output
    except ValueError:
        raise FileError(token.line, "invalid base64; use the standard alphabet, with padding") from None


def _quote(name: bytes) -> str:
    return f'"{key_label(name[:_QUOTED_BYTES_MAX])}{"..." if len(name) > _QUOTED_BYTES_MAX else ""}"'
