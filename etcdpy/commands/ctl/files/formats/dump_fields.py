"""Reads the format that `dump` writes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.files.formats.content import KeyFile, document_tokens
from etcdpy.commands.ctl.files.tokens import (
    FileError,
    Kind,
    Token,
    base64_bytes,
    map_entries,
    quote_name,
    token_bytes,
)
from etcdpy.config.yaml_text import syntax_hint

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_FIELDS: Final = ("prefix", "keys", "base64_keys")
_NESTED: Final = (
    "nested maps are not supported, except {base64: ...}; "
    "write the levels in the name, as in db/port, or put the value in quotes. "
    "--format=tree reads a nested file without the fields prefix and keys"
)


def parse_dump(text: str, show_line: Callable[[int], None]) -> KeyFile:
    """Parse the fields `prefix`, `keys` and `base64_keys`. Raises FileError."""
    return _Parser(document_tokens(text), show_line).parse()


class _Parser:
    """Checks the structure of a file while its tokens are produced, so deep nesting is refused at once."""

    def __init__(self, tokens: Iterator[Token], show_line: Callable[[int], None]) -> None:
        self._tokens = tokens
        self._show_line = show_line
        self._file = KeyFile()

    def parse(self) -> KeyFile:
        """Consume all tokens. Raises FileError."""
        root = next(self._tokens, None)
        if root is None or root.kind is Kind.NOTHING:
            raise FileError(1, "the file is empty; it needs the fields prefix and keys")
        if root.kind is not Kind.MAP:
            raise FileError(root.line, f"expected the fields prefix and keys; {syntax_hint(root.text)}")
        seen: set[str] = set()
        for name, value in map_entries(self._tokens):
            if name.text not in _FIELDS:
                problem = f"unknown field {quote_name(token_bytes(name))}"
                raise FileError(name.line, f"{problem}; keys belong under the field keys, indented")
            if name.text in seen:
                raise FileError(name.line, f"duplicate field {name.text}")
            seen.add(name.text)
            if name.text != "prefix":
                self._read_keys(name.text, value)
            elif value.kind is Kind.NOTHING:  # probably a variable that a template has not filled in
                raise FileError(name.line, 'the prefix is missing; write "" for an empty one')
            else:
                self._file.prefix = self._read_value(value)
        next(self._tokens, None)  # raises an error for whatever follows the map
        if not seen - {"prefix"}:
            raise FileError(root.line, "the field keys is missing")
        return self._file

    def _read_keys(self, field: str, start: Token) -> None:
        if start.kind is Kind.NOTHING:
            return
        if start.kind is not Kind.MAP:
            raise FileError(start.line, f"{field} must be a map; {syntax_hint(start.text)}")
        for token, value in map_entries(self._tokens):
            name = token_bytes(token) if field == "keys" else base64_bytes(token)
            self._file.add(token.line, name, self._read_value(value))
            self._show_line(token.line)

    def _read_value(self, start: Token) -> bytes:
        if start.kind is not Kind.MAP:
            return token_bytes(start)
        name = next(self._tokens)
        if name.text == "base64":
            encoded = next(self._tokens)
            if encoded.kind is not Kind.MAP and next(self._tokens).kind is Kind.END:
                return base64_bytes(encoded)
        raise FileError(start.line, _NESTED)
