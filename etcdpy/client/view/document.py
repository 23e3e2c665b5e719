"""Converts between a JSON or YAML document and plain data. YAML has the types of its 1.2 core schema.

PyYAML's loaders implement YAML 1.1, where `no` is false and `010` is 8, and they keep the last of two equal
names. So the data is built from tokens. No error quotes a value, which may be a secret.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Final

lazy import yaml

from etcdpy.client.errors import InvalidValue
from etcdpy.foundation.text_input import FileError, decode_source
from etcdpy.foundation.tokens import BRANCHES, Token, TokenKind, is_null, map_entries
from etcdpy.foundation.yaml_events import DEPTH_PROBLEM, LEVELS_MAX, syntax_hint
lazy from etcdpy.foundation.yaml_aliases import expand_aliases
lazy from etcdpy.foundation.yaml_input import check_entry, yaml_tokens

# Broken JSON is often valid YAML with another meaning, so a text that begins like this must be JSON.
_JSON_START: Final = re.compile(r'\s*[\[{][\s\[{]*"|[\s\[{]*/[/*]\s')
_TYPED: Final = re.compile(
    r"(?P<boolean>true|True|TRUE|false|False|FALSE)"
    r"|(?P<integer>[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+)"
    r"|(?P<float>[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?)|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)"
)


def read_document(stored: bytes) -> Any:
    """Return the data of a document. Raises InvalidValue."""
    try:
        data = _read_text(decode_source(stored))
        _check_depth(data)
    except RecursionError:
        raise InvalidValue(DEPTH_PROBLEM) from None
    except (FileError, ValueError) as error:  # Python refuses an integer with thousands of digits
        raise InvalidValue(str(error)) from None
    return data


def write_document(document: object, *, prefers_yaml: bool = False) -> bytes:
    """Return the bytes to store. Text stays unchanged, and data becomes JSON or YAML. Raises TypeError."""
    if isinstance(document, str | bytes):
        return document.encode() if isinstance(document, str) else document
    # JSON has only text as names, and no infinity. PyYAML does not quote text such as `1e3`.
    as_json = partial(json.dumps, indent=2, ensure_ascii=False, allow_nan=False)
    as_yaml: Callable[..., Any] = partial(yaml.safe_dump, allow_unicode=True, sort_keys=False)
    for dump in (as_yaml, as_json) if prefers_yaml else (as_json, as_yaml):
        with suppress(TypeError, ValueError, RecursionError, yaml.YAMLError):
            stored: bytes = dump(document).removesuffix("\n").encode() + b"\n"
            if read_document(stored) == document:
                return stored
    raise TypeError(
        f"a document is text, or at most {LEVELS_MAX} levels of dict, list, str, int, float, "
        "bool and None. A model is none, because it would store stars for its secrets"
    )


def _read_text(text: str) -> Any:
    try:
        return json.loads(text, object_pairs_hook=_json_object)
    except json.JSONDecodeError as error:
        if _JSON_START.match(text):
            cause = "it has no comments" if text.startswith(("/", "#"), error.pos) else error.msg
            raise FileError(error.lineno, f"invalid JSON: {cause} (column {error.colno})") from None
    return _read_yaml(text)


def _json_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    data = dict(pairs)
    if len(data) < len(pairs):
        ((name, _),) = Counter(name for name, _ in pairs).most_common(1)
        raise FileError(None, f"duplicate key {name!r}")
    return data


def _check_depth(data: object) -> None:
    level = [data]
    for _ in range(LEVELS_MAX + 1):
        branches = [node for node in level if isinstance(node, (dict, list))]
        if not branches:
            return
        level = [child for node in branches for child in (node.values() if isinstance(node, dict) else node)]
    raise FileError(None, DEPTH_PROBLEM)


def _read_yaml(text: str) -> Any:
    tokens = expand_aliases(yaml_tokens(text, is_tree=True, document=None))
    root = next(tokens, None)
    if root is None:
        raise FileError(None, "the document is empty; write {} if it has no settings")
    if root.kind not in BRANCHES:  # a text in another format is often one long scalar
        raise FileError(root.line, f"expected JSON or YAML; {syntax_hint(root.text)}")
    data = _yaml_node(root, tokens)
    next(tokens, None)  # raises an error for whatever follows the root
    return data


def _yaml_node(start: Token, tokens: Iterator[Token]) -> object:
    if start.kind is TokenKind.LIST:
        items = takewhile(lambda token: token.kind is not TokenKind.END, tokens)
        return [_yaml_node(item, tokens) for item in items]
    if start.kind is not TokenKind.MAP:
        return _yaml_scalar(start)
    data: dict[object, object] = {}
    for token, value in map_entries(tokens):
        check_entry(token, value)
        if (name := _yaml_scalar(token)) in data:
            raise FileError(token.line, f"duplicate key {name!r}")
        data[name] = _yaml_node(value, tokens)
    return data


def _yaml_scalar(token: Token) -> object:
    text = token.text
    if is_null(token):
        return None
    if not (token.is_unquoted and (typed := _TYPED.fullmatch(text))):
        return text
    if re.match(r"[-+]?0[0-9]", text):
        raise FileError(token.line, "a number has a leading zero; remove it, or put the value in quotes")
    if typed["boolean"]:
        return text.lower() == "true"
    if typed["integer"]:
        return int(text, 0)
    return float(text if typed["float"] else text.replace(".", ""))
