"""Parses a config file as Go's YAML library does, and records the line number of each key."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import yaml

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.text_input import decode_text

UNDECODABLE = "\ufffd"
SYNTAX_HINT = "write one `key: value` per line with a space after the colon, and align the keys of a block"
# Patterns that match a line with a syntax error, each with a hint. The first match wins.
LINE_HINTS = (
    (r"^\s*(//|/\*|;|```)", "remove this line, or start a comment with #"),
    (r"^ *\t", "indent with spaces instead of tabs"),
    ("[\xa0\u2000-\u200b\u202f\u3000\ufeff]", "replace the invisible character in this line by a space"),
    (r"^\s*(export +)?ETCD_\w+=", "this is an environment file; load it with the shell, systemd or Docker"),
    (r'"[^"]*\\', "put a value with backslashes in single quotes"),
    (r":\s+([*&!%@`]|\[[0-9a-fA-F:]+\]:|.*:(\s|$))", "put the value in quotes"),
)
# Matches the name quoted in a YAML error. That name may be a password, because a value that starts with `*`,
# `&` or `!` is parsed as an alias, anchor or tag.
_QUOTED_NAME = re.compile(r"(?:(?<=alias)|(?<=anchor)|(?<=tag)|(?<=handle)) ['\"].*")
# Maximum number of characters that aliases may repeat. A few lines of aliases can stand for gigabytes.
REPEATED_LETTERS_MAX = 4 << 20
# What a node counts besides its text, so that empty nodes are limited too.
_NODE_LETTERS = 32
_KEY_OR_COMMENT = re.compile(r"^\s*(#|-|$)|:(\s|$)", re.ASCII)
# PyYAML raises built-in exceptions if a value does not match its tag, such as `!!bool x`.
_YAML_ERRORS = (yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError)


class _Loader(yaml.SafeLoader):
    """A YAML loader that resolves scalar types as Go's YAML library does.

    Unlike PyYAML's default, it has no dates or sexagesimal numbers, `1e3` is a number, and `y` is true.
    """

    bool_values = {**yaml.SafeLoader.bool_values, "y": True, "n": False}  # noqa: RUF012 (as in the base)

    def __init__(self, text: str) -> None:
        if not yaml.__with_libyaml__:
            super().__init__(text)
            return
        super().__init__("")
        # Use libyaml, of which Go's parser is a port. Unlike PyYAML's parser, it accepts tabs between tokens.
        # Nodes are still composed in Python, because deep nesting would overflow the C stack.
        parser = yaml.CSafeLoader(text)
        for name in ("check_event", "peek_event", "get_event"):
            setattr(self, name, getattr(parser, name))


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
        _check_aliases(root)
        # Collect the keys first, because constructing the document merges `<<` keys into the nodes.
        keys = list(_keys(root, ""))
        replaced = _replaced(root)
        document = Document(
            loader.construct_document(root), unread=list(map(loader.construct_document, replaced))
        )
    except ConfigError:
        raise
    except _YAML_ERRORS as error:
        return _parse_json(text, _syntax_error(error, text))
    for key, line in keys:
        if key in document.lines:
            document.ignored.append((document.lines[key], f"{key} is set again in line {line}; remove one"))
        document.lines[key] = line
    if line := _read_further_documents(loader, text, document.unread):
        document.ignored.append((line, "only the first YAML document is read; remove the line `---`"))
    return document


def syntax_hint(line: str) -> str:
    """Return a hint for a line that is not a valid YAML `key: value` pair."""
    return next((hint for pattern, hint in LINE_HINTS if re.search(pattern, line)), SYNTAX_HINT)


def _parse_json(text: str, error: ConfigError) -> Document:
    """Parse JSON that YAML rejects, such as JSON with escaped surrogate pairs. On failure, raise `error`."""
    try:
        content = json.loads(text)
        json.dumps(content, ensure_ascii=False).encode()  # rejects a lone surrogate
    except ValueError, RecursionError:
        raise error from None
    return Document(content)


def _check_aliases(root: Any) -> None:
    """Raise ConfigError if aliases repeat too much. An alias inside its own anchor repeats without end."""
    seen = {root}
    repeated = 0
    # Each node waits with the length of the keys above it, which `_keys` repeats for each key below.
    pending = [(root, 0)]
    while pending:
        parent, key_letters = pending.pop()
        for node, letters in _children(parent, key_letters):
            if node in seen:
                repeated += _NODE_LETTERS + letters + _text_length(node)
            if repeated > REPEATED_LETTERS_MAX:
                raise ConfigError(
                    "error converting YAML to JSON: yaml: document contains excessive aliasing",
                    hint="use fewer aliases, and none inside its own anchor",
                    line=node.start_mark.line + 1,
                )
            seen.add(node)
            pending.append((node, letters))


def _children(node: Any, key_letters: int) -> Iterator[tuple[Any, int]]:
    if isinstance(node, yaml.SequenceNode):
        for child in node.value:
            yield child, key_letters
    elif isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            yield key, key_letters
            yield value, key_letters + _text_length(key)


def _text_length(node: Any) -> int:
    return len(node.value) if isinstance(node, yaml.ScalarNode) else 0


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
                _check_aliases(node)
                contents.append(loader.construct_document(node))
    except _YAML_ERRORS as error:
        return line or _line_of(error, text) or 1
    return line


def _line_of(error: Exception, text: str) -> int:
    if isinstance(error, yaml.reader.ReaderError):
        return text.partition(chr(error.character))[0].count("\n") + 1
    mark = getattr(error, "problem_mark", None)
    return 0 if mark is None else min(int(mark.line), text.rstrip("\n").count("\n")) + 1


def _syntax_error(error: Exception, text: str) -> ConfigError:
    line = _line_of(error, text)
    problem = getattr(error, "problem", None) or getattr(error, "reason", None) or type(error).__name__
    problem = _QUOTED_NAME.sub("", problem)
    start = getattr(error, "context_mark", None)
    # The parser reports a missing colon on the following line, so use the line of the key.
    if start is not None and "expected ':'" in problem:
        line = start.line + 1
    lines = ["", *text.split("\n")]
    if line > 1 and not _KEY_OR_COMMENT.search(before := lines[line - 1]):
        line -= "mapping values" in problem or syntax_hint(before) != SYNTAX_HINT
    where = f"line {line}: " if line else ""
    hint = syntax_hint(lines[min(line, len(lines) - 1)])
    if isinstance(error, yaml.reader.ReaderError):
        hint = "remove the control character, or save the file as plain text in UTF-8"
    return ConfigError(f"error converting YAML to JSON: yaml: {where}{problem}", hint=hint, line=line)
