"""Encodes the classes in `format` as one line of JSON, including the format version and a checksum.

The checksum covers the values, not their layout, so changed line endings or indentation do no harm.
"""

import dataclasses
import functools
import hashlib
import json
import types
import typing
from typing import Any

from etcdpy.foundation.text_input import decode_text
from etcdpy.operations.backup.errors import DamagedError, NewerFormatError
from etcdpy.operations.backup.format import FORMAT, BaseManifest, Mark, SegmentHeader, Timeline

_KINDS = {Timeline: "timeline", SegmentHeader: "segment", BaseManifest: "base"}


def encode_document(document: Timeline | SegmentHeader | BaseManifest) -> bytes:
    fields = _fields(document) | {"format": FORMAT, "kind": _KINDS[type(document)]}
    return _canonical(fields | {"checksum": _checksum(fields)}) + b"\n"


def decode_document[Document: (Timeline, SegmentHeader, BaseManifest)](
    kind: type[Document], name: str, data: bytes
) -> Document:
    """Decode the file or header `name`, ignoring unknown fields. Raises DamagedError or NewerFormatError."""
    try:
        fields = json.loads(decode_text(data))
        checksum = fields.pop("checksum")
        number = fields["format"]
        is_intact = checksum == _checksum(fields)
        is_newer = number > FORMAT
    except ValueError, KeyError, TypeError, AttributeError, RecursionError:
        problem = "is truncated, damaged or not an archive file" if data else "is empty"
        raise DamagedError(name, problem) from None
    newer = f"has format {number}, and this release reads format {FORMAT}"
    if not is_intact:
        raise DamagedError(name, "is damaged: its checksum is wrong" + (f"; it {newer}" if is_newer else ""))
    if is_newer:
        raise NewerFormatError(f"{name} {newer}: use a newer etcdpy")
    if fields.get("kind") != _KINDS[kind]:
        raise DamagedError(name, f"is in the wrong place: it describes a {fields.get('kind')}")
    try:
        document: Document = _build(kind, fields)
    except (TypeError, ValueError) as error:
        raise DamagedError(name, f"is invalid: {error}") from None
    return document


def _fields(value: Any) -> dict[str, Any]:
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def _canonical(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, sort_keys=True, separators=(",", ":"), default=_fields).encode()


def _checksum(fields: dict[str, Any]) -> str:
    return hashlib.sha256(_canonical(fields)).hexdigest()


def _build(kind: Any, value: Any) -> Any:
    """Convert a JSON value to the annotated type `kind`. Raises TypeError or ValueError."""
    if type(value) is kind:
        return _in_range(value) if kind is int else value
    if kind is Mark and list(map(type, value)) == [int, int, int, bool]:
        _in_range(value[0] | value[1] | value[2])
        return Mark(*value)
    if isinstance(kind, types.UnionType):
        return None if value is None else _build(typing.get_args(kind)[0], value)
    if isinstance(value, list) and typing.get_origin(kind) is tuple:
        return tuple(_build(kind.__args__[0], element) for element in value)
    if isinstance(value, dict) and isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return kind(**{name: _build(hint, value[name]) for name, hint in _hints(kind) if name in value})
    raise TypeError(f"found {type(value).__name__} instead of {kind.__name__}")


def _in_range(number: int) -> int:
    if number >> 64:
        raise ValueError("a number is negative or too large")
    return number


@functools.cache
def _hints(kind: Any) -> list[tuple[str, Any]]:
    return list(typing.get_type_hints(kind).items())
