"""Reads the output of `etcdctl get -w json` and of `consul kv export`. Their names are whole keys."""

from collections.abc import Callable, Iterator
from typing import Final

from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import Token, TokenKind, base64_bytes, known_fields, token_bytes
from etcdpy.tools.files.formats.content import KeyFile
from etcdpy.tools.files.json_input import json_tokens
from etcdpy.tools.wording import count_text

# Other fields are refused, because a misspelled `value` would otherwise store an empty one.
_RESPONSE_FIELDS: Final = ("header", "kvs", "more", "count")
_HEADER_FIELDS: Final = ("cluster_id", "member_id", "revision", "raft_term")
_ETCD_FIELDS: Final = ("key", "value", "lease", "create_revision", "mod_revision", "version")
_CONSUL_FIELDS: Final = ("key", "value", "flags", "namespace", "partition")


def parse_etcdctl(text: str, show_line: Callable[[int], None]) -> KeyFile:
    """Parse a range response. etcdctl omits each field that is empty or zero. Raises FileError."""
    tokens = _export_tokens(text, "{", "etcdctl get -w json")
    file = KeyFile(prefix=b"")
    totals: dict[str, Token] = {}
    for field, start in _fields(tokens, next(tokens), _RESPONSE_FIELDS):
        if field == "header":
            _record(tokens, start, _HEADER_FIELDS)
        elif field == "kvs":
            for pair in _pairs(tokens, start, _ETCD_FIELDS):
                name = base64_bytes(pair["key"])
                line = pair["key"].line
                file.add(line, name, base64_bytes(pair["value"]) if "value" in pair else b"")
                if _number(pair, "lease"):
                    file.skipped.add(name)
                show_line(line)
        else:
            totals[field] = _scalar(field, start)
    next(tokens, None)  # raises an error for whatever follows the response
    _check_complete(totals, len(file.values))
    _check_has_value(file, "; export it without --keys-only")
    for name in file.skipped:
        del file.values[name]
    return file


def parse_consul(text: str, show_line: Callable[[int], None]) -> KeyFile:
    """Parse a list of entries, whose keys are text and whose values are base64. Raises FileError."""
    tokens = _export_tokens(text, "[", "consul kv export")
    file = KeyFile(prefix=b"")
    for pair in _pairs(tokens, next(tokens), _CONSUL_FIELDS):
        line = pair["key"].line
        if "value" not in pair:
            raise FileError(line, "the field value is missing")
        file.add(line, token_bytes(pair["key"]), base64_bytes(pair["value"]))
        scopes = {pair[field].text for field in pair.keys() & {"namespace", "partition"}}
        if _number(pair, "flags") or scopes - {"", "default"}:
            file.with_metadata.append(token_bytes(pair["key"]))
        show_line(line)
    next(tokens, None)  # raises an error for whatever follows the list
    _check_has_value(file, "")
    return file


def _export_tokens(text: str, opening: str, command: str) -> Iterator[Token]:
    first = text.lstrip()[:2]
    # The JSON parser has a better error for a comment or a Markdown fence.
    if not first.startswith((opening, "//", "/*", "#", "`")):
        problem = f"the file does not begin with {opening}" if first else "the file is empty"
        raise FileError(1, f"{problem}; expected the output of `{command}`")
    return json_tokens(text, allows_lists=True, allows_null=True)


def _check_complete(totals: dict[str, Token], found: int) -> None:
    if "more" in totals and totals["more"].text != "false":
        raise FileError(totals["more"].line, "the list is incomplete; export it without --limit")
    if "count" in totals and _number(totals, "count") != found:
        raise FileError(
            totals["count"].line,
            f"the list is incomplete or edited: it has {count_text(found, 'key')}, and count differs; "
            "export it without --count-only or filters, or remove the field count",
        )


def _check_has_value(file: KeyFile, advice: str) -> None:
    if not file.values:
        raise FileError(None, "the export has no keys; check the prefix that was exported")
    if not any(file.values.values()):
        raise FileError(None, f"no key in the export has a value{advice}")


def _pairs(tokens: Iterator[Token], start: Token, known: tuple[str, ...]) -> Iterator[dict[str, Token]]:
    """Yield the objects of the list that begins with `start`. Each has a key."""
    if start.kind is not TokenKind.LIST:
        raise FileError(start.line, "expected a list of keys")
    while (item := next(tokens)).kind is not TokenKind.END:
        pair = _record(tokens, item, known)
        if "key" not in pair or not pair["key"].text:
            raise FileError(item.line, "the field key is missing or empty")
        yield pair


def _record(tokens: Iterator[Token], start: Token, known: tuple[str, ...]) -> dict[str, Token]:
    return {field: _scalar(field, value) for field, value in _fields(tokens, start, known)}


def _fields(tokens: Iterator[Token], start: Token, known: tuple[str, ...]) -> Iterator[tuple[str, Token]]:
    """Yield each field of the object that begins with `start`, with the first token of its value."""
    if start.kind is not TokenKind.MAP:
        raise FileError(start.line, f"expected an object with the fields {', '.join(known)}")
    for name, value in known_fields(tokens, known, f"the fields here are {', '.join(known)}"):
        yield name.text, value


def _scalar(field: str, token: Token) -> Token:
    if token.kind in (TokenKind.MAP, TokenKind.LIST):
        raise FileError(token.line, f"the field {field} cannot be a nested object or list")
    # Unquoted 5432 or true would silently be decoded as base64.
    if token.is_unquoted and field in ("key", "value"):
        raise FileError(token.line, f"the field {field} must be a string")
    return token


def _number(record: dict[str, Token], field: str) -> float:
    """Return a numeric field, or 0 if it is left out. Tools that rewrite JSON may turn 3 into 3.0 or "3"."""
    try:
        return float(record[field].text or 0) if field in record else 0
    except ValueError:
        raise FileError(record[field].line, f"the field {field} must be a number") from None
