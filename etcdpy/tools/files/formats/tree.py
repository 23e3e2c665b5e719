"""Reads nested YAML, JSON or TOML. The names of the levels are joined with `/`, and items are numbered."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import (
    BRANCHES,
    Token,
    TokenKind,
    is_null,
    map_entries,
    quote_name,
    token_bytes,
)
from etcdpy.foundation.yaml_aliases import expand_aliases
from etcdpy.foundation.yaml_events import DEPTH_PROBLEM, LEVELS_MAX, syntax_hint
from etcdpy.foundation.yaml_input import check_entry, yaml_tokens
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX, KeyFile, SizeLimit
from etcdpy.tools.files.json_input import json_tokens
from etcdpy.tools.files.toml_input import toml_tokens

# Matches Traefik's settings. This format would break them: it gives `tls: {}` no key, and Traefik sorts its
# item numbers as text (0, 1, 10, 2).
_TRAEFIK_SETTING: Final = re.compile(rb"(?i)(http|tcp|udp)/(routers|middlewares|services)/[^/]+/")
# The exports of etcdctl and Consul are valid trees, but have formats of their own.
_EXPORT_NAMES: Final = ({b"header/cluster_id", b"kvs/0/key"}, {b"0/key", b"0/flags", b"0/value"})
# YAML reads `- port: 5432` as text if the space is a no-break space, as in text from a web page.
_ENTRY_AS_ITEM: Final = re.compile(r"[\w.-]+:[^\S \t\n]")


class Node(NamedTuple):
    """An entry of a map, or an item of a list.

    Attributes:
        folder: the joined name of that map or list, with a final `/` unless it is the root.
        name: the joined name, which begins with `folder`.
        start: the first token of the value.
    """

    line: int
    folder: bytes
    name: bytes
    start: Token
    is_item: bool


def parse_tree(text: str, show_line: Callable[[int], None], syntax: str, document: int = 0) -> KeyFile:
    """Parse nested maps and lists. `document` chooses one of several, counting from 1. Raises FileError."""
    tokens = nested_tokens(text, syntax, document)
    file = read_nested(tokens, show_line, _add_keys, lambda index: b"%d" % index)
    if file.lists and any(names <= file.values.keys() for names in _EXPORT_NAMES):
        raise FileError(1, "the file is an export, with values in base64; pass --format=etcdctl or consul")
    if b"prefix" in file.values and {name.partition(b"/")[0] for name in file.values} == {b"prefix", b"keys"}:
        raise FileError(1, "the file has only the fields of a dump, prefix and keys; pass --format=dump")
    if not file.values:
        file.warnings.append("the file gives no keys")
    return file


def nested_tokens(text: str, syntax: str, document: int) -> Iterator[Token]:
    """Return the tokens of YAML, JSON or TOML. Raises FileError."""
    if syntax == "yaml":
        return expand_aliases(yaml_tokens(text, is_tree=True, document=document))
    if document > 1:
        raise FileError(None, f"there is no document {document}; only YAML can have several")
    if syntax == "toml":
        return toml_tokens(text)
    return json_tokens(text, allows_lists=True, allows_null=True, allows_comments=True)


def read_nested(
    tokens: Iterator[Token],
    show_line: Callable[[int], None],
    add_keys: Callable[[Iterator[Node], KeyFile], None],
    item_name: Callable[[int], bytes],
) -> KeyFile:
    """Pass the nodes of a document to `add_keys`, each before its children. Raises FileError."""
    file = KeyFile(is_nested=True)
    root = next(tokens, None)
    if root is None:
        raise FileError(1, "the file is empty")
    if root.kind not in BRANCHES:
        raise FileError(root.line, f"expected names with values; {syntax_hint(root.text)}")
    if root.kind is TokenKind.LIST:
        file.lists.add(b"")
    add_keys(_within_limits(_walk(tokens, root, b"", 1, item_name), show_line), file)
    next(tokens, None)  # raises an error for whatever follows the root
    return file


def _add_keys(nodes: Iterator[Node], file: KeyFile) -> None:
    keyless: dict[bytes, Node] = {}
    misplaced: list[bytes] = []
    falses: list[bytes] = []
    maps: defaultdict[bytes, set[bytes]] = defaultdict(set)
    for node in nodes:
        line, folder, name, start, is_item = node
        if folder:
            keyless.pop(folder[:-1], None)
        if start.kind is TokenKind.LIST:
            file.lists.add(name + b"/")
        if start.kind in BRANCHES or is_null(start):
            keyless[name] = node
        else:
            file.add(line, name, token_bytes(start))
        if not is_item:
            own_name = name.removeprefix(folder)
            maps[folder].add(own_name if own_name.isdigit() else b"")  # only numbers are worth their memory
            if not own_name or b"/" in own_name:
                misplaced.append(name)
        if start.is_unquoted and start.text in ("false", "False", "FALSE"):
            falses.append(name)
        if is_item and name == folder + b"10":
            _check_not_traefik(node)
    for node in keyless.values():
        if node.start.kind is TokenKind.MAP:
            _check_not_traefik(node)
    file.empty_names.update(keyless)
    file.warn_about("empty maps, empty lists and null give no key", keyless)
    file.warn_about("names that are empty or contain / do not read back", misplaced)
    numbered = [name for name, found in maps.items() if found == {b"%d" % n for n in range(len(found))}]
    file.warn_about("maps with the names 0, 1 and so on read back as lists", numbered)
    file.warn_about("false becomes text, which is true unless the program converts it", falses)


def _check_not_traefik(node: Node) -> None:
    if _TRAEFIK_SETTING.match(node.name):
        problem = f"Traefik would miss or misplace {quote_name(node.name)}, so that a route can lose TLS"
        raise FileError(node.line, f"{problem}; pass --format=traefik")


def _within_limits(nodes: Iterator[Node], show_line: Callable[[int], None]) -> Iterator[Node]:
    limit = SizeLimit("the joined names and the values", FILE_BYTES_MAX)
    line = 0
    for node in nodes:
        # A long name of a map or list is repeated in each of its keys.
        limit.add(len(node.name) + len(token_bytes(node.start)))
        line = max(line, node.line)  # the progress must not go back, and an alias has the line of its anchor
        show_line(line)
        yield node


def _walk(
    tokens: Iterator[Token], opening: Token, folder: bytes, level: int, item_name: Callable[[int], bytes]
) -> Iterator[Node]:
    """Yield the nodes of the map or list that `opening` begins, at any depth."""
    if level > LEVELS_MAX:
        raise FileError(opening.line, DEPTH_PROBLEM)
    is_list = opening.kind is TokenKind.LIST
    for node in _items(tokens, folder, item_name) if is_list else _entries(tokens, folder):
        yield node
        if node.start.kind in BRANCHES:
            yield from _walk(tokens, node.start, node.name + b"/", level + 1, item_name)


def _items(tokens: Iterator[Token], folder: bytes, item_name: Callable[[int], bytes]) -> Iterator[Node]:
    for index, start in enumerate(tokens):
        if start.kind is TokenKind.END:
            return
        if start.is_unquoted and _ENTRY_AS_ITEM.match(start.text):
            raise FileError(start.line, "an invisible character follows the colon; use a space")
        yield Node(start.line, folder, folder + item_name(index), start, is_item=True)


def _entries(tokens: Iterator[Token], folder: bytes) -> Iterator[Node]:
    seen: set[str] = set()
    for token, start in map_entries(tokens):
        check_entry(token, start)
        name = folder + token_bytes(token)
        if token.text in seen:  # other YAML parsers silently drop the first of the two
            raise FileError(token.line, f"duplicate key {quote_name(name)}")
        seen.add(token.text)
        yield Node(token.line, folder, name, start, is_item=False)
