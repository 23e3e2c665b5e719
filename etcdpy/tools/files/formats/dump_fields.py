"""Reads the format that `dump` writes."""

from collections.abc import Callable, Iterator
from typing import Final

from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import (
    NULL_PROBLEM,
    Token,
    TokenKind,
    base64_bytes,
    is_null,
    known_fields,
    map_entries,
    token_bytes,
)
from etcdpy.foundation.yaml_events import syntax_hint
from etcdpy.foundation.yaml_input import yaml_tokens
from etcdpy.tools.files.formats.content import KeyFile
from etcdpy.tools.files.json_input import json_tokens
from etcdpy.tools.files.yaml_output import BEGIN_MARK, END_MARK

_FIELDS: Final = ("prefix", "keys", "base64_keys")
_NESTED: Final = (
    "nested maps are not supported, except {base64: ...}; "
    "write the levels in the name, as in db/port, or put the value in quotes. "
    "--format=tree reads a nested file without the fields prefix and keys"
)


def parse_dump(text: str, show_line: Callable[[int], None], syntax: str) -> KeyFile:
    """Parse the fields `prefix`, `keys` and `base64_keys`, in YAML or JSON. Raises FileError."""
    if syntax == "json":
        return _Parser(json_tokens(text), show_line).parse()
    check_complete(text, BEGIN_MARK)
    return _Parser(yaml_tokens(text), show_line).parse()


def check_complete(text: str, begin_mark: str) -> None:
    """Raise FileError if a YAML dump has its first line, but not its last."""
    if _has_line(text, begin_mark) and not _has_line(text, END_MARK):
        problem = f'the dump is truncated: its last line, "{END_MARK}", is missing'
        raise FileError(None, f"{problem}; dump it again, or add that line if you have removed it")


def _has_line(text: str, start: str) -> bool:
    return text.startswith(start) or f"\n{start}" in text


class _Parser:
    """Checks the structure of a file while its tokens are produced, so deep nesting is refused at once."""

    def __init__(self, tokens: Iterator[Token], show_line: Callable[[int], None]) -> None:
        self._tokens = tokens
        self._show_line = show_line
        self._file = KeyFile()

    def parse(self) -> KeyFile:
        """Consume all tokens. Raises FileError."""
        root = next(self._tokens, None)
        if root is None or root.kind is TokenKind.NOTHING:
            raise FileError(1, "the file is empty; it needs the fields prefix and keys")
        if root.kind is not TokenKind.MAP:
            raise FileError(root.line, f"expected the fields prefix and keys; {syntax_hint(root.text)}")
        seen: set[str] = set()
        for name, value in known_fields(self._tokens, _FIELDS, "keys belong under the field keys, indented"):
            seen.add(name.text)
            if name.text != "prefix":
                self._read_keys(name.text, value)
            elif value.kind is TokenKind.NOTHING:  # probably a variable that a template has not filled in
                raise FileError(name.line, 'the prefix is missing; write "" for an empty one')
            else:
                self._file.prefix = self._read_value(value)
        next(self._tokens, None)  # raises an error for whatever follows the map
        if not seen - {"prefix"}:
            raise FileError(root.line, "the field keys is missing")
        return self._file

    def _read_keys(self, field: str, start: Token) -> None:
        if start.kind is TokenKind.NOTHING:
            return
        if start.kind is not TokenKind.MAP:
            raise FileError(start.line, f"{field} must be a map; {syntax_hint(start.text)}")
        for token, value in map_entries(self._tokens):
            name = token_bytes(token) if field == "keys" else base64_bytes(token)
            self._file.add(token.line, name, self._read_value(value))
            self._show_line(token.line)

    def _read_value(self, start: Token) -> bytes:
        # In this format, `name:` is an empty value and not a null.
        if is_null(start) and start.kind is not TokenKind.NOTHING:
            raise FileError(start.line, NULL_PROBLEM)
        if start.kind is not TokenKind.MAP:
            return token_bytes(start)
        name = next(self._tokens)
        if name.text == "base64":
            encoded = next(self._tokens)
            if encoded.kind is not TokenKind.MAP and next(self._tokens).kind is TokenKind.END:
                return base64_bytes(encoded)
        raise FileError(start.line, _NESTED)
