"""Decodes the API server's storage formats without a schema: protobuf, JSON and CBOR."""

import json
from typing import Any, Final

from etcdpy.proto.wire.protobuf import LENGTH_DELIMITED, VARINT, decode_varint, read_field

PROTOBUF_MAGIC: Final = b"k8s\0"
CBOR_MAGIC: Final = b"\xd9\xd9\xf7"

# A field's name in JSON and CBOR, and its number in protobuf.
Field = tuple[str, int]


class Malformed(Exception):
    """A value is not in a format of the API server. The message, if any, is a clause about the object."""


class Document:
    """A message in any of the formats. A field of an unexpected type counts as missing.

    Protobuf is decoded level by level, so the methods that return documents raise Malformed too.
    """

    def __init__(self, content: bytes | dict[Any, Any]) -> None:
        self._is_protobuf = isinstance(content, bytes)
        self._fields: dict[Any, Any] = _decode_protobuf(content) if isinstance(content, bytes) else content

    def values(self, field: Field) -> list[object]:
        found = self._fields.get(field[1] if self._is_protobuf else field[0])
        if found is None:
            return []
        return found if isinstance(found, list) else [found]

    def children(self, field: Field) -> list[Document]:
        return [Document(value) for value in self.values(field) if isinstance(value, (bytes, dict))]

    def child(self, field: Field) -> Document:
        found = self.children(field)
        return found[-1] if found else Document({})

    def texts(self, field: Field) -> list[str]:
        # JSON can spell lone surrogates, which no output could encode.
        return [
            (value if isinstance(value, bytes) else value.encode(errors="replace")).decode(errors="replace")
            for value in self.values(field)
            if isinstance(value, (bytes, str))
        ]

    def text(self, field: Field) -> str:
        found = self.texts(field)
        return found[-1] if found else ""

    def lookup(self, field: Field, name: str) -> str:
        """Return a text from a map. Protobuf stores a map as a list of entries."""
        if not self._is_protobuf:
            return self.child(field).text((name, 0))
        entries = (entry for entry in self.children(field) if entry.text(("key", 1)) == name)
        return next((entry.text(("value", 2)) for entry in entries), "")

    def number(self, field: Field) -> int:
        return next((value for value in self.values(field) if isinstance(value, int)), 0)


def decode_value(value: bytes) -> tuple[str, str, Document]:
    """Return the API version, the kind and the object. Raises Malformed."""
    if value.startswith(PROTOBUF_MAGIC):
        envelope = Document(value[len(PROTOBUF_MAGIC) :])
        head = envelope.child(("typeMeta", 1))
        body = envelope.child(("raw", 2))
    else:
        try:
            content = _decode_cbor(value, 0)[0] if value.startswith(CBOR_MAGIC) else json.loads(value)
        except ValueError, IndexError, TypeError, RecursionError:
            raise Malformed from None
        if not isinstance(content, dict):
            raise Malformed
        head = Document(content)
        body = head
    return head.text(("apiVersion", 1)), head.text(("kind", 2)), body


def _decode_protobuf(data: bytes) -> dict[int, list[bytes | int]]:
    fields: dict[int, list[bytes | int]] = {}
    position = 0
    end = len(data)
    try:
        while position < end:
            tag, start, position = read_field(data, position, end)
            if tag & 7 == LENGTH_DELIMITED:
                fields.setdefault(tag >> 3, []).append(data[start:position])
            elif tag & 7 == VARINT:
                fields.setdefault(tag >> 3, []).append(decode_varint(data, start)[0])
    except ValueError, IndexError:
        raise Malformed from None
    return fields


def _decode_cbor(data: bytes, position: int) -> tuple[object, int]:
    """Return an item of RFC 8949 and its end. Floats become None.

    Kubernetes writes only definite lengths, and writes its texts as byte strings.
    """
    major, short = divmod(data[position], 32)
    start = position + 1
    position = start + (0 if short < 24 else 1 << (short - 24))
    argument = short if short < 24 else int.from_bytes(data[start:position])
    if short > 27 or position + (argument if 2 <= major <= 5 else 0) > len(data):
        raise Malformed
    if major <= 1:
        return (~argument if major else argument), position
    if major <= 3:
        return data[position : position + argument].decode(errors="replace"), position + argument
    if major == 6:  # a tag
        return _decode_cbor(data, position)
    if major == 7:
        return {20: False, 21: True}.get(short), position
    items = []
    for _ in range(argument if major == 4 else 2 * argument):
        item, position = _decode_cbor(data, position)
        items.append(item)
    return (items if major == 4 else dict(zip(items[::2], items[1::2], strict=True))), position
