"""Replaces the aliases and merge keys in the tokens of YAML by what they stand for.

PyYAML's composer is not used, because it holds the whole document in memory, and its merging has no limit.
"""

from collections.abc import Iterator
from typing import Final

from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import BRANCHES, Token, TokenKind, map_entries, quote_name, token_bytes

# Maximum number of tokens that anchors, aliases and merges may store or repeat. Nine lines with ten aliases
# each stand for a billion. A key costs about 200 bytes of memory, however short it is.
REPEATED_TOKENS_MAX: Final = 500_000
_QUOTE_IT: Final = "put text that begins with {} in quotes"
_MERGE_PROBLEM: Final = "<< needs a map or a list of maps. If this is the name, put it in quotes"
# YAML reads `{PASSWORD}`, `{port:5432}` and the `b` in `{hosts: a,b}` as names with empty values.
_NAME_WITHOUT_VALUE: Final = (
    "a name in braces has no value; put a space after each colon, "
    "and quotes around a value that is empty or has braces or commas"
)


def expand_aliases(tokens: Iterator[Token]) -> Iterator[Token]:
    """Yield the tokens of a document without aliases and merge keys. Raises FileError."""
    expander = _Expander(tokens)
    for root in tokens:
        yield from expander.expand(root)
    # YAML reads the password `&abc` as an anchor with an empty value.
    if lines := expander.unused_anchor_lines:
        problem = "& begins an anchor that has no value and no alias; " + _QUOTE_IT.format("&")
        raise FileError(min(lines.values()), problem)


class _Expander:
    """Reads one document. Only what has an anchor or is merged stays in memory.

    Attributes:
        unused_anchor_lines: the line numbers of anchors without a value that no alias refers to yet.
    """

    def __init__(self, tokens: Iterator[Token]) -> None:
        self.unused_anchor_lines: dict[str, int] = {}
        self._tokens = tokens
        # An anchor has None until its node ends.
        self._anchors: dict[str, list[Token] | None] = {}
        self._repeated = 0

    def expand(self, start: Token) -> Iterator[Token]:
        """Return the tokens of the node that begins with `start`. Consume them before the next call."""
        return iter(self._collect(start)) if start.anchor else self._content(start)

    def _collect(self, start: Token) -> list[Token]:
        if start.kind is TokenKind.ALIAS:
            return self._copy(start)
        if start.anchor:
            self._anchors[start.anchor] = None
        tokens = list(self._content(start))
        self._count(start, tokens)
        if start.anchor and self._anchors[start.anchor] is None:  # a later anchor of this name has precedence
            self._anchors[start.anchor] = tokens
            if start.kind is TokenKind.NOTHING:
                self.unused_anchor_lines[start.anchor] = start.line
        return tokens

    def _copy(self, alias: Token) -> list[Token]:
        tokens = self._anchors.get(alias.anchor)
        if tokens is None:
            raise FileError(alias.line, "no anchor precedes this alias; " + _QUOTE_IT.format("*"))
        self._count(alias, tokens)
        self.unused_anchor_lines.pop(alias.anchor, None)
        return tokens

    def _count(self, start: Token, tokens: list[Token]) -> None:
        self._repeated += len(tokens)
        if self._repeated > REPEATED_TOKENS_MAX:
            limit = f"the limit for anchors and aliases is {REPEATED_TOKENS_MAX:,} names and values"
            raise FileError(start.line, f"the input is too large: {limit}; split it by prefix")

    def _content(self, start: Token) -> Iterator[Token]:
        yield start
        if start.kind is TokenKind.MAP:
            yield from self._entries(start)
        elif start.kind is TokenKind.LIST:
            while (child := next(self._tokens)).kind is not TokenKind.END:
                yield from self.expand(child)
        if start.kind in BRANCHES:
            yield Token(TokenKind.END, start.line)

    def _entries(self, opening: Token) -> Iterator[Token]:
        """Yield the entries of the open map. Merged ones come last, because the map's own override them."""
        names: set[str] = set()
        merged: list[Token] = []
        merge_line = 0
        for name, value in map_entries(self._tokens):
            if name.text != "<<" or not name.is_unquoted:
                names.add(name.text)
                yield from self.expand(name)
                yield from self.expand(value)
                # Check this now: once the entry is merged into another map, its braces are no longer known.
                if opening.has_braces and value.kind is TokenKind.NOTHING:
                    raise FileError(name.line, _NAME_WITHOUT_VALUE)
            elif merged:
                raise FileError(name.line, "duplicate key <<; merge several maps with <<: [*first, *second]")
            else:
                merged = self._collect(value)
                merge_line = name.line
        if merged:
            yield from _merge(iter(merged), names, merge_line)


def _merge(tokens: Iterator[Token], names: set[str], line: int) -> Iterator[Token]:
    """Yield the entries of a map, or of a list of maps, that `names` and the earlier maps lack."""
    for start in tokens:
        if start.kind is TokenKind.MAP:
            yield from _new_entries(tokens, names)
        elif start.kind not in (TokenKind.LIST, TokenKind.END):
            raise FileError(line, _MERGE_PROBLEM)


def _new_entries(tokens: Iterator[Token], names: set[str]) -> Iterator[Token]:
    own_names: set[str] = set()
    for name, start in map_entries(tokens):
        if name.text in own_names:
            raise FileError(name.line, f"duplicate key {quote_name(token_bytes(name))}")
        own_names.add(name.text)
        value = _whole_node(tokens, start)
        if name.text not in names:
            yield name
            yield from value
    names |= own_names


def _whole_node(tokens: Iterator[Token], start: Token) -> list[Token]:
    node = [start]
    depth = int(start.kind in BRANCHES)
    while depth:
        token = next(tokens)
        node.append(token)
        depth += (token.kind in BRANCHES) - (token.kind is TokenKind.END)
    return node
