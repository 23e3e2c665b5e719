"""Converts a Traefik configuration file to the etcd keys that give Traefik the same configuration.

Unlike Traefik's file provider, its etcd provider sorts the keys as text, takes a name of digits for a
list item, joins the items with commas and splits them again, and ignores the case of names. One key that it
cannot place makes it ignore all keys. So this module refuses what has no equivalent.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final

from etcdpy.foundation.text_input import FileError, line_at
from etcdpy.foundation.tokens import Token, TokenKind, is_null, quote_name, token_bytes
from etcdpy.tools.files.formats.tree import Node, nested_tokens, read_nested
lazy from etcdpy.tools.files.formats.content import KeyFile

_SECTIONS: Final = re.compile(rb"(?i)(http|tcp|udp|tls)(/|\Z)")
_PLUGIN: Final = rb"\w+/middlewares/[^/]+/plugin/[^/]+"
_PLUGIN_SETTING: Final = re.compile(rb"(?i)%b/" % _PLUGIN)
# The maps that may be empty in Traefik 3.7, as in `tls: {}`, where that switches a feature on. They are those
# that the user names, and those that Traefik's source tags with `kv:"allowEmpty"`.
_SWITCHES: Final = (
    rb"\w+/\w+/[^/]+",
    _PLUGIN,
    rb"\w+/(routers|models)/[^/]+/tls",
    rb"http/middlewares/[^/]+/(compress|contentType|ip(Allow|White)List/ipStrategy)",
    rb"http/services/[^/]+/(loadBalancer/sticky|\w+/sticky/cookie)",
    rb"\w+/services/[^/]+/(weighted|mirroring|highestRandomWeight)/healthCheck",
    rb"tcp/services/[^/]+/loadBalancer/(proxyProtocol|healthCheck)",
    rb"tcp/serversTransports/[^/]+/(proxyProtocol|tls)",
)
_SWITCH: Final = re.compile(b"|".join(_SWITCHES), re.IGNORECASE)
# The numbers of Go's YAML library, once their underscores are removed.
_OCTAL: Final = re.compile(r"[-+]?0[0-7]{1,21}")
_INTEGER: Final = re.compile(r"(?i)[-+]?(0x[0-9a-f]{1,16}|0o[0-7]{1,22}|0b[01]{1,64}|[1-9][0-9]{0,18})")
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]{1,2})?")
_BOOLEANS: Final = ("True", "TRUE", "False", "FALSE")


def parse_traefik(text: str, show_line: Callable[[int], None], syntax: str, document: int = 0) -> KeyFile:
    """Parse Traefik's dynamic configuration in YAML, JSON or TOML. Raises FileError."""
    if (position := text.find("{{")) >= 0:
        problem = "Traefik expands {{ }} only in files, even in comments; replace the template by its result"
        raise FileError(line_at(text, position), problem)
    file = read_nested(nested_tokens(text, syntax, document), show_line, _add_keys, _item_name)
    if not file.values:
        raise FileError(None, "expected Traefik's dynamic configuration, with http, tcp, udp or tls")
    file.warn_about(
        "these refer to the file provider; remove @file if the target has moved to etcd",
        [name for name, value in file.values.items() if value.endswith(b"@file")],
    )
    return file


def _item_name(index: int) -> bytes:
    """Return the key name of a list item: 0 to 9, 910 to 999, 999100 and so on, which sort correctly as text.

    With leading zeros, an eleventh item would rename the first ten, and Traefik would read them twice until
    the old keys are pruned.
    """
    digits = len(str(index))
    return b"9" * sum(range(digits)) + b"%d" % index


def _add_keys(nodes: Iterator[Node], file: KeyFile) -> None:
    ignored: list[bytes] = []
    plugin_lists: dict[bytes, None] = {}
    empty: dict[bytes, Node] = {}
    folded_names: set[bytes] = set()
    for node in nodes:
        if not _SECTIONS.match(node.name):
            if not node.folder:
                ignored.append(node.name)
            continue
        _check_node(node, folded_names)
        if node.start.kind is TokenKind.LIST:
            file.lists.add(node.name + b"/")
        if is_null(node.start):  # a map with only nulls counts as empty, like `tls: {}`
            ignored.append(node.name)
            continue
        empty.pop(node.folder, None)
        if node.start.kind is not TokenKind.TEXT:
            empty[node.name + b"/"] = node
            continue
        file.add(node.line, node.name, _value(node.start))
        if node.is_item and _PLUGIN_SETTING.match(node.name):
            plugin_lists[node.folder[:-1]] = None
    for node in empty.values():
        if node.name.count(b"/") < 2:  # such as `middlewares: {}`
            ignored.append(node.name)
        else:
            file.add(node.line, node.name, _empty_value(node))
    # Other files may have keys in the same section, so `middlewares: {}` must not delete the section's keys.
    names = (*ignored, *(node.name for node in empty.values()))
    file.empty_names.update(name for name in names if name.count(b"/") >= 2 and _SECTIONS.match(name))
    file.warn_about("these give no key, because they set nothing in Traefik's dynamic configuration", ignored)
    file.warn_about("Traefik reads a plugin's list from etcd as one text with commas", plugin_lists)


def _check_node(node: Node, folded_names: set[bytes]) -> None:
    own_name = node.name.removeprefix(node.folder)
    if node.is_item and (node.start.kind is TokenKind.LIST or is_null(node.start)):
        problem = "an item cannot be null or a list"
    elif node.is_item and "," in node.start.text:
        problem = "it would split this item at its comma; write several items, or avoid the comma"
    elif node.is_item and node.start.kind is TokenKind.TEXT and not node.start.text:
        problem = "an item cannot be empty"
    elif not node.is_item and (not own_name or own_name.isdigit() or b"/" in own_name):
        problem = "a name cannot be empty, be a number, or contain /"
    elif node.name.lower() in folded_names:
        problem = "another name differs from it only in case; rename one"
    else:
        folded_names.add(node.name.lower())
        return
    raise _unreadable(node, problem)


def _empty_value(node: Node) -> bytes:
    """Return the value that stands for an empty map or list."""
    if not node.is_item and (node.start.kind is TokenKind.LIST or _PLUGIN_SETTING.match(node.name)):
        return b""
    if _SWITCH.fullmatch(node.name) and not node.is_item:
        return b"true"
    raise _unreadable(node, "this map cannot be empty there; fill it, remove it, or keep it in a file")


def _value(token: Token) -> bytes:
    """Return a scalar as the file provider spells it: 0x10 as 16, and 1.5 as 1.500000."""
    if not token.is_unquoted or token.text.startswith("_"):
        return token_bytes(token)
    number = token.text.replace("_", "")
    if _OCTAL.fullmatch(number):
        return b"%d" % int(number, 8)
    if _INTEGER.fullmatch(number):
        return b"%d" % int(number, 0)
    if _FLOAT.fullmatch(number):
        return (b"%f" % float(number)).removesuffix(b".000000")
    return token_bytes(token).lower() if token.text in _BOOLEANS else token_bytes(token)


def _unreadable(node: Node, problem: str) -> FileError:
    return FileError(node.line, f"Traefik cannot read {quote_name(node.name)} from etcd: {problem}")
