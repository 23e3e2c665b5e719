"""Splits YAML into tokens. It uses only the parser's events, so no scalar is converted to another type."""

import re
from collections.abc import Iterator
from typing import Any, Final

import yaml

from etcdpy.foundation.text_input import FileError, line_at
from etcdpy.foundation.tokens import LIST_PROBLEM, Token, TokenKind
from etcdpy.foundation.yaml_events import YamlError, read_events, syntax_hint

# Maximum text that aliases may repeat. Without it, a few lines could take several hundred MiB.
REPEATED_MIB_MAX: Final = 48
# YAML forbids most of these. The parser would read U+0085, U+2028 and U+2029 as line breaks, which editors do
# not show, and U+FEFF is left over where files were concatenated.
_FORBIDDEN: Final = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
# Matches `color: #fff` and `- #fff`, which YAML reads as an empty value and a comment.
_COMMENT_AS_VALUE: Final = re.compile(r"(?m)(:|^[ -]*-)[ \t]+#[^\s#]")
# YAML accepts these as the start of a name, although the author meant something else.
_MISREAD_NAMES: Final = (
    (re.compile(r"//|/\*|;"), "a comment must begin with #"),
    (re.compile(r"[\s\u200b]"), "the line is indented with an invisible character; use spaces"),
    (re.compile("[\u2018\u201c\u201e]"), "the name has curved quotes; use straight ones"),
)
# YAML reads an indented `port:5432` or `port = 5432` as the value of the name above it.
_ENTRY_AS_VALUE: Final = re.compile(r"[A-Za-z_][\w.-]*(:(?!//)| *= *[^=])")
_CHOOSE_DOCUMENT: Final = "choose one with --document=N, counting from 1"
_QUOTE_IT: Final = "are not supported; put text that begins with {} in quotes"


def yaml_tokens(text: str, *, is_tree: bool = False, document: int | None = 0) -> Iterator[Token]:
    """Yield the tokens of a text whose lines end with LF. Raises FileError.

    Args:
        is_tree: yield lists, anchors and aliases instead of refusing them.
        document: the number of the document to read. With 0, there must be only one. None is like 0,
            for a caller that has no flag to choose one.
    """
    if found := _FORBIDDEN.search(text):
        code = f"{ord(found[0]):04X}"
        problem = f'the character U+{code} is not allowed; remove it, or write "\\u{code}" in double quotes'
        raise FileError(line_at(text, found.start()), problem)
    # Without the final newline, which some editors drop, a block at the end would have another value.
    text = text if text.endswith("\n") else text + "\n"
    try:
        yield from _convert_events(text, is_tree, document)
    except YamlError as error:
        raise FileError(error.line, f"{error}; {error.hint}") from None


def check_entry(token: Token, value: Token) -> None:
    """Raise FileError for a name and a value that YAML reads otherwise than their author meant."""
    if value.is_unquoted and value.line > token.line and _ENTRY_AS_VALUE.match(value.text):
        raise FileError(value.line, f"{syntax_hint(value.text)}. If this line is a value, put it in quotes")
    for start, problem in _MISREAD_NAMES:
        if token.is_unquoted and start.match(token.text):
            raise FileError(token.line, f"{problem}. If this is the name, put it in quotes")


def _convert_events(text: str, is_tree: bool, document: int | None) -> Iterator[Token]:
    suspect_lines = set(_lines_with_comment_as_value(text))
    number = 0
    for number, event in _numbered_events(text):
        line = event.start_mark.line + 1
        if number > 1 and not document:
            advice = _CHOOSE_DOCUMENT if is_tree and document == 0 else "put it into a file of its own"
            raise FileError(line, f"a second document begins here; {advice}")
        if number != (document or 1):
            continue
        token = _node_token(event, line) if isinstance(event, yaml.NodeEvent) else Token(TokenKind.END, line)
        if token.anchor and not is_tree:
            raise FileError(line, "anchors and aliases " + _QUOTE_IT.format("& or *"))
        if token.kind is TokenKind.NOTHING and line in suspect_lines:
            raise FileError(line, 'the value is read as a comment; put it in quotes, or write ""')
        if token.kind is TokenKind.LIST and not is_tree:
            raise FileError(line, LIST_PROBLEM)
        yield token
    if number < (document or 0):
        raise FileError(None, f"there is no document {document}; the file has {number} with content")


def _numbered_events(text: str) -> Iterator[tuple[int, Any]]:
    """Yield the events of nodes with the number of their document. Empty documents do not count."""
    number = 0
    is_root = False
    for event in read_events(text, REPEATED_MIB_MAX):
        if isinstance(event, (yaml.NodeEvent, yaml.CollectionEndEvent)):
            is_empty = isinstance(event, yaml.ScalarEvent) and not (event.value or event.style)
            if not (is_root and is_empty):
                number += is_root
                yield number, event
        is_root = isinstance(event, yaml.DocumentStartEvent)


def _node_token(event: Any, line: int) -> Token:
    anchor = event.anchor or ""
    if isinstance(event, yaml.AliasEvent):
        return Token(TokenKind.ALIAS, line, anchor=anchor)
    if event.tag is not None:
        raise FileError(line, "tags " + _QUOTE_IT.format("!"))
    if isinstance(event, yaml.ScalarEvent):
        kind = TokenKind.TEXT if event.value or event.style else TokenKind.NOTHING
        return Token(kind, line, event.value, not event.style, anchor=anchor)
    if isinstance(event, yaml.SequenceStartEvent):
        return Token(TokenKind.LIST, line, anchor=anchor)
    return Token(TokenKind.MAP, line, has_braces=bool(event.flow_style), anchor=anchor)


def _lines_with_comment_as_value(text: str) -> Iterator[int]:
    line = 1
    position = 0
    # Trying the whole pattern at each character doubles the time to read a file, so find a `#` first.
    for comment in re.finditer("#.*", text):
        start = text.rfind("\n", 0, comment.start()) + 1
        if _COMMENT_AS_VALUE.search(text, start, comment.end()):
            line += text.count("\n", position, start)
            position = start
            yield line
