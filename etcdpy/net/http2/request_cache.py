"""A cache of decoded header blocks, so that a client's repeated requests need no HPACK decoding.

There are two cases:

- A block that does not modify the dynamic table decodes to the same headers until the table changes. Such
  blocks are looked up by their bytes in `RequestCache.exact`.
- gRPC clients send the remaining timeout in every request, as a literal that is added to the table and so
  shifts all indexes in the next block. The other fields stay the same and form the *template*. The template
  is looked up, and only the literal is decoded, validated and inserted into the table.

All other blocks, and the first block of each kind, are decoded by `Decoder.decode`.

Every cached request has been validated by `build_request`. A template stays valid for any literal value,
because the literal must be a regular field and no other field may have the same name.
"""

from typing import Any, Final

from etcdpy.net.http2.headers import FIELD_OVERHEAD_BYTES, REGULAR, Field, RequestHeaders, build_request
from etcdpy.net.http2.hpack import LITERAL_OCTETS_MAX, Decoder

BLOCKS_MAX: Final = 128
BLOCK_BYTES_MAX: Final = 1024
TEMPLATES_MAX: Final = 64
TEMPLATE_FIELDS_MAX: Final = 24
LITERAL_SIZE_MAX: Final = LITERAL_OCTETS_MAX * 8 // 5 + FIELD_OVERHEAD_BYTES
"""Maximum decoded size of a literal, excluding its name. The shortest Huffman code has five bits."""
_MEMORY_PER_BYTE: Final = 6
"""Memory per byte of a cached header list: small fields are mostly objects, and `memo` may hold a copy."""


class Template:
    """The headers that similar requests share, and the one field that differs.

    Attributes:
        fields: the shared fields.
        name: the name of the field that differs.
        index: that field's position among all fields.
        position: that field's position among the regular fields.
    """

    __slots__ = ("fields", "headers", "index", "name", "position")

    def __init__(self, fields: list[Any], name: str, index: int) -> None:
        self.fields = fields
        self.headers = build_request(fields)
        self.name = name
        self.index = index
        self.position = sum(not field[0].startswith(":") for field in fields[:index])


class RequestCache:
    """The cached request headers of one connection. It must see header blocks in arrival order."""

    def __init__(self, decoder: Decoder, list_bytes_max: int, fields_max: int) -> None:
        self.decoder = decoder
        self._list_bytes_max = list_bytes_max
        self._fields_max = min(fields_max - 1, TEMPLATE_FIELDS_MAX)
        self.exact: dict[bytes, RequestHeaders] = {}
        """Requests by header block. The engine checks this dictionary before it calls `find_similar`."""
        self._templates: dict[tuple[Field, ...], Template] = {}
        self._latest: Template | None = None
        """The most recently used template. Comparing against it is faster than a dictionary lookup."""
        self._exact_bytes = 0
        self._template_bytes = 0
        # After the dynamic table changes, the same bytes may decode to different headers.
        decoder.on_table_change = self.exact.clear

    @property
    def held_bytes(self) -> int:
        """The approximate memory of the cached requests and of the decoder."""
        cached = self._template_bytes + (self._exact_bytes if self.exact else 0)
        return cached * _MEMORY_PER_BYTE + self.decoder.held_bytes

    def clear(self) -> None:
        """Forget all cached requests."""
        self.exact.clear()
        self._templates.clear()
        self._latest = None
        self._template_bytes = 0

    def find_similar(self, block: bytes) -> RequestHeaders | None:
        """Return the headers of a block that differs from a cached request by one literal, or None.

        If the result is None, no state has changed and the caller must decode the block.
        """
        if len(block) > BLOCK_BYTES_MAX:
            return None
        split = self.decoder.split_literal(block)
        if split is None:
            return None
        fields, index, name, text = split
        if index < 0:
            return self._find_indexed(fields)
        template = self._find_template(fields, name, index)
        if template is None:
            return None
        field = self.decoder.insert_literal(name, text)
        return None if field is None else template.headers.with_field(template.position, field)

    def _find_indexed(self, fields: list[Any]) -> RequestHeaders | None:
        """Match a block that has no literals, because even the field that varies was sent as an index."""
        if self._latest is None or self._latest.index >= len(fields):
            return None
        index = self._latest.index
        field: Field = fields.pop(index)
        template = self._find_template(fields, field[0], index)
        if template is None or field[2] != REGULAR or field[3] > len(template.name) + LITERAL_SIZE_MAX:
            return None
        return template.headers.with_field(template.position, field)

    def _find_template(self, fields: list[Any], name: str, index: int) -> Template | None:
        template = self._latest
        if template is None or template.fields != fields:
            template = self._templates.get(tuple(fields))
        if template is None or template.name != name or template.index != index:
            return None
        # Keep the table's own objects, so that the next comparison succeeds by identity.
        template.fields = fields
        self._latest = template
        return template

    def add(self, block: bytes, fields: list[Field], headers: RequestHeaders) -> None:
        """Cache the block that `Decoder.decode` has just decoded."""
        if not self.decoder.has_changed_table:
            if len(block) <= BLOCK_BYTES_MAX:
                if len(self.exact) >= BLOCKS_MAX:
                    self.exact.clear()
                self._exact_bytes = (self._exact_bytes if self.exact else 0) + _list_bytes(fields)
                self.exact[block] = headers
            return
        literal_position = self.decoder.literal_position
        if literal_position is not None:
            self._add_template(fields, literal_position)

    def _add_template(self, fields: list[Field], position: int) -> None:
        name, _, kind, _ = fields[position]
        others = (*fields[:position], *fields[position + 1 :])
        if kind != REGULAR or len(others) > self._fields_max or any(field[0] == name for field in others):
            return
        if sum(field[3] for field in others) + len(name) + LITERAL_SIZE_MAX > self._list_bytes_max:
            return
        if len(self._templates) >= TEMPLATES_MAX:
            self._templates.clear()
            self._template_bytes = 0
        if others not in self._templates:
            self._template_bytes += _list_bytes(fields)
        template = Template(list(others), name, position)
        self._templates[others] = template
        self._latest = template


def _list_bytes(fields: list[Field]) -> int:
    return sum(field[3] for field in fields)
