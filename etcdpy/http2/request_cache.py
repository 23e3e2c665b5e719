"""A cache of decoded header blocks, so that repeated requests of a client need no HPACK decoding.

There are two cases:

- A block that does not touch the dynamic table means the same headers until the table changes. Such blocks
  are looked up whole, in `RequestCache.exact`.
- gRPC clients write the remaining time into every request, as one literal that enters the table and so shifts
  all indexes of the next block. The fields that the other indexes refer to stay the same. They are the
  *template*: it is looked up, and only the literal is decoded, validated and inserted into the table.

All other blocks, and the first of each kind, are decoded by `Decoder.decode`.

Every cached request has been validated by `build_request`. A template stays valid with any literal value,
because the literal must be a regular field and no other field may have its name.
"""

from typing import Any, Final

from etcdpy.http2.headers import FIELD_OVERHEAD_BYTES, REGULAR, Field, RequestHeaders, build_request
from etcdpy.http2.hpack import LITERAL_OCTETS_MAX, Decoder

BLOCKS_MAX: Final = 128
BLOCK_BYTES_MAX: Final = 1024
TEMPLATES_MAX: Final = 64
TEMPLATE_FIELDS_MAX: Final = 24
LITERAL_SIZE_MAX: Final = LITERAL_OCTETS_MAX * 8 // 5 + FIELD_OVERHEAD_BYTES
"""Size of the largest literal in a header list: the shortest symbols of the Huffman code have five bits."""


class Template:
    """The headers that similar requests share, and the one field that differs.

    Attributes:
        fields: the shared fields.
        name: the name of the field that differs.
        index: its position among all fields.
        position: its position among the regular fields.
    """

    __slots__ = ("fields", "headers", "index", "name", "position")

    def __init__(self, fields: list[Any], name: str, index: int) -> None:
        self.fields = fields
        self.headers = build_request(fields)
        self.name = name
        self.index = index
        self.position = sum(not field[0].startswith(":") for field in fields[:index])


class RequestCache:
    """Known requests of one connection. It must see the header blocks in the order of their arrival."""

    def __init__(self, decoder: Decoder, list_bytes_max: int, fields_max: int) -> None:
        self._decoder = decoder
        self._list_bytes_max = list_bytes_max
        self._fields_max = min(fields_max - 1, TEMPLATE_FIELDS_MAX)
        self.exact: dict[bytes, RequestHeaders] = {}
        """Requests by their header block. The engine looks here before it calls `find_similar`."""
        self._templates: dict[tuple[Field, ...], Template] = {}
        self._latest: Template | None = None
        """The template of the last similar request. Comparing with it is faster than a look-up."""
        # Equal bytes have another meaning after each change of the table.
        decoder.on_table_change = self.exact.clear

    def find_similar(self, block: bytes) -> RequestHeaders | None:
        """Return the request if it differs from a known one by one literal, otherwise None.

        With None, nothing was changed and the block has to be decoded.
        """
        if len(block) > BLOCK_BYTES_MAX:
            return None
        split = self._decoder.split_literal(block)
        if split is None:
            return None
        fields, index, name, text = split
        if index < 0:
            return self._find_indexed(fields)
        template = self._find_template(fields, name, index)
        if template is None:
            return None
        field = self._decoder.insert_literal(name, text)
        return None if field is None else template.headers.with_field(template.position, field)

    def _find_indexed(self, fields: list[Any]) -> RequestHeaders | None:
        """Find the request if the literal's value is in the table already, so that it is an index too."""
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
        # The table's own objects, because the same object is found equal without a look at its text.
        template.fields = fields
        self._latest = template
        return template

    def add(self, block: bytes, fields: list[Field], headers: RequestHeaders) -> None:
        """Remember the block that `Decoder.decode` has just decoded."""
        if not self._decoder.has_changed_table:
            if len(block) <= BLOCK_BYTES_MAX:
                if len(self.exact) >= BLOCKS_MAX:
                    self.exact.clear()
                self.exact[block] = headers
            return
        literal_position = self._decoder.literal_position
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
        self._templates[others] = self._latest = Template(list(others), name, position)
