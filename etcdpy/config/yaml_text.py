"""Gives a config file's values the types of Go's YAML library, and records the line number of each key."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import yaml

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.text_input import decode_text
from etcdpy.foundation.yaml_events import YamlError, read_events, syntax_error

UNDECODABLE = "\ufffd"
REPEATED_MIB_MAX = 4
# PyYAML raises built-in exceptions if a value does not match its tag, such as `!!bool x`.
_YAML_ERRORS = (yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError)


class _Loader(yaml.SafeLoader):
    """A YAML loader that resolves scalar types as Go's YAML library does.

    Unlike PyYAML's default, it has no dates or sexagesimal numbers, `1e3` is a number, and `y` is true.
    """

    bool_values = {**yaml.SafeLoader.bool_values, "y": True, "n": False}  # noqa: RUF012 (as in the base)

    def __init__(self, text: str) -> None:
        super().__init__("")
        # This function gives the base class its next event.
        self.state = partial(next, read_events(text, REPEATED_MIB_MAX), None)


_REPLACED_TYPES = ("timestamp", "bool", "int", "float")
_Loader.yaml_implicit_resolvers = {
    first: [(tag, form) for tag, form in resolvers if tag.rpartition(":")[2] not in _REPLACED_TYPES]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver(
    "tag:yaml.org,2002:bool", re.compile(r"(?i:y|yes|n|no|true|false|on|off)\Z"), list("yYnNtTfFoO")
)
_Loader.add_implicit_resolver(
    "tag:yaml.org,2002:int",
    re.compile(r"[-+]?(?:0b[01_]+|0x[0-9a-fA-F_]+|0[0-7_]*|[1-9][0-9_]*)\Z"),
    list("-+0123456789"),
)
_Loader.add_implicit_resolver(
    "tag:yaml.org,2002:float",
    re.compile(
        r"(?:[-+]?(?:[0-9][0-9_]*\.?[0-9_]*|\.[0-9][0-9_]*)(?:[eE][-+]?[0-9]+)?|[-+]?\.(?i:inf)|\.(?i:nan))\Z"
    ),
    list("-+0123456789."),
)
_Loader.add_constructor("tag:yaml.org,2002:value", lambda loader, node: "=")  # YAML 1.1 gives `=` a type


@dataclass(frozen=True, slots=True)
class Document:
    """The first YAML document of a file, which is the only one that etcd reads.

    Attributes:
        lines: the line number of each key, indexed by lower-case `block/key`.
        ignored: the line number and a hint for each part of the file that has no effect.
        unread: the content of each repeated top-level key's earlier value, and of further documents.
    """

    content: object = None
    lines: dict[str, int] = field(default_factory=dict)
    ignored: list[tuple[int, str]] = field(default_factory=list)
    unread: list[object] = field(default_factory=list)


def parse_document(data: bytes) -> Document:
    """Parse a file in UTF-8, UTF-16 or UTF-32. Comments may have any encoding. Raises ConfigError."""
    text = re.sub(r"\r\n?", "\n", decode_text(data, "replace"))
    text = re.sub(r"(?m)^[ \t]+$|^ *\t[ \t]*(?=#)", "", text)
    try:
        loader = _Loader(text)
        root = loader.get_node() if loader.check_node() else None
        if root is None:
            return Document()
        # Collect the keys first, because constructing the document merges `<<` keys into the nodes.
        keys = list(_keys(root, ""))
        replaced = _replaced(root)
        document = Document(
            loader.construct_document(root), unread=list(map(loader.construct_document, replaced))
        )
    except _YAML_ERRORS as error:
        return _parse_json(text, syntax_error(error, text))
    for key, line in keys:
        if key in document.lines:
            document.ignored.append((document.lines[key], f"{key} is set again in line {line}; remove one"))
        document.lines[key] = line
    if line := _read_further_documents(loader, text, document.unread):
        document.ignored.append((line, "only the first YAML document is read; remove the line `---`"))
    return document


def _parse_json(text: str, error: YamlError) -> Document:
    """Parse JSON that YAML rejects, such as JSON with escaped surrogate pairs. Otherwise report `error`."""
    try:
        content = json.loads(text)
        json.dumps(content, ensure_ascii=False).encode()  # rejects a lone surrogate
    except ValueError, RecursionError:
        where = f"line {error.line}: " if error.line else ""
        message = f"error converting YAML to JSON: yaml: {where}{error}"
        raise ConfigError(message, hint=error.hint, line=error.line) from None
    return Document(content)


def _keys(node: Any, prefix: str) -> Iterator[tuple[str, int]]:
    """Yield `(block/key, line)` for each key, skipping the children of a block that is redefined later."""
    if not isinstance(node, yaml.MappingNode) or prefix.count("/") > 2:
        return
    pairs = [(key, value) for key, value in node.value if isinstance(key, yaml.ScalarNode)]
    last = {key.value: key for key, _ in pairs}
    for key, value in pairs:
        yield prefix + key.value.lower(), key.start_mark.line + 1
        if last[key.value] is key:
            yield from _keys(value, f"{prefix}{key.value.lower()}/")


def _replaced(root: Any) -> list[Any]:
    """Return a mapping node for each top-level key that a later one of the same name replaces."""
    if not isinstance(root, yaml.MappingNode):
        return []
    pairs = [(key, value) for key, value in root.value if isinstance(key, yaml.ScalarNode)]
    last = {key.value: key for key, _ in pairs}
    return [yaml.MappingNode(root.tag, [(key, value)]) for key, value in pairs if last[key.value] is not key]


def _read_further_documents(loader: Any, text: str, contents: list[object]) -> int:
    """Append the other non-empty documents to `contents`. Return the line of the first, or 0."""
    line = 0
    try:
        while loader.check_node():
            node = loader.get_node()
            if node.value != "":
                line = line or int(node.start_mark.line) + 1
                contents.append(loader.construct_document(node))
    except _YAML_ERRORS as error:
        return line or syntax_error(error, text).line or 1
    return line
