"""Reads nested YAML or JSON. The names of the levels are joined with `/`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.files.formats.content import (
    FILE_BYTES_MAX,
    LEVELS_MAX,
    KeyFile,
    SizeLimit,
    document_tokens,
)
from etcdpy.commands.ctl.files.tokens import FileError, Kind, map_entries, quote_name, token_bytes
from etcdpy.config.yaml_text import syntax_hint

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.commands.ctl.files.tokens import Token

# YAML accepts these as the start of a name, although the author meant something else.
_MISREAD_NAMES: Final = (
    (re.compile(r"//|/\*|;"), "a comment must begin with #"),
    (re.compile(r"[\s\u200b]"), "the line is indented with an invisible character; use spaces"),
    (re.compile("[\u2018\u201c\u201e]"), "the name has curved quotes; use straight ones"),
    (re.compile(r"<<\Z"), "merging with << is not supported"),
)
# YAML reads an indented `port:5432` or `port = 5432` as the value of the name above it.
_ENTRY_AS_VALUE: Final = re.compile(r"[A-Za-z_][\w.-]*(:(?!//)| *= *[^=])")
# YAML reads `{PASSWORD}`, `{port:5432}` and the `b` in `{hosts: a,b}` as names with empty values.
_NAME_WITHOUT_VALUE: Final = (
    "a name in braces has no value; put a space after each colon, "
    "and quotes around a value that is empty or has braces or commas"
)


def parse_tree(text: str, show_line: Callable[[int], None]) -> KeyFile:
    """Parse a map whose values are text or further maps. Raises FileError."""
    tokens = document_tokens(text)
    root = next(tokens, None)
    if root is None or root.kind is Kind.NOTHING:
        raise FileError(1, "the file is empty")
    if root.kind is not Kind.MAP:
        raise FileError(root.line, f"expected names with values; {syntax_hint(root.text)}")
    file = KeyFile()
    limit = SizeLimit("the joined names and the values", FILE_BYTES_MAX)
    for line, name, value in _leaves(tokens, root, b"", 1, limit):
        file.add(line, name, value)
        show_line(line)
    next(tokens, None)  # raises an error for whatever follows the map
    if {name.partition(b"/")[0] for name in file.values} == {b"prefix", b"keys"}:
        file.warnings.append("the file looks like a dump, which is read without --format")
    if doubled := next((name for name in file.values if b"//" in name.replace(b"://", b"")), None):
        file.warnings.append(f"names are joined with /, and {quote_name(doubled)} has two in a row")
    return file


def _leaves(
    tokens: Iterator[Token], opening: Token, folder: bytes, level: int, limit: SizeLimit
) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield the line, the joined name and the value of each key in the open map."""
    seen: set[str] = set()
    for token, start in map_entries(tokens):
        _check_entry(token, start)
        if opening.has_braces and start.kind is Kind.NOTHING:
            raise FileError(token.line, _NAME_WITHOUT_VALUE)
        name, value = folder + token_bytes(token), token_bytes(start)
        limit.add(len(name) + len(value))  # a long name of a map is repeated in each of its keys
        if token.text in seen:  # other programs would drop the first of two maps
            raise FileError(token.line, f"duplicate key {quote_name(name)}")
        seen.add(token.text)
        if start.kind is not Kind.MAP:
            yield token.line, name, value
        elif level == LEVELS_MAX:
            raise FileError(start.line, f"the maps are nested too deeply; the limit is {LEVELS_MAX} levels")
        else:
            yield from _leaves(tokens, start, name + b"/", level + 1, limit)


def _check_entry(token: Token, value: Token) -> None:
    if value.is_unquoted and value.line > token.line and _ENTRY_AS_VALUE.match(value.text):
        raise FileError(value.line, f"{syntax_hint(value.text)}. If this line is a value, put it in quotes")
    for start, problem in _MISREAD_NAMES:
        if token.is_unquoted and start.match(token.text):
            raise FileError(token.line, f"{problem}. If this is the name, put it in quotes")
