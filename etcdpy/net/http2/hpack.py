"""Encoder and decoder for HPACK header compression (RFC 7541).

The decoder keeps the static and the dynamic table in one list, so that resolving an index is one list access;
entry 62 is the newest. While the dynamic table is unchanged, identical bytes decode to identical headers. The
decoder therefore reports each change (`on_table_change`), which lets `request_cache` reuse decoded blocks. An
oversized header list is decoded completely and then discarded, to keep the table in sync with the peer's.

The encoder adds a field to the dynamic table unless it is secret or large. Headers that are the same on every
stream are encoded once, by `encode_static`, which uses no dynamic table.
"""

from collections import deque
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from etcdpy.net.http2 import huffman
from etcdpy.net.http2.errors import ConnectionFault, ErrorCode
from etcdpy.net.http2.headers import (
    FIELD_OVERHEAD_BYTES,
    REGULAR,
    Field,
    HeaderList,
    PreparedHeaders,
    make_field,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

_STATIC: Final[list[tuple[str, str]]] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    *((":status", status) for status in ("200", "204", "206", "304", "400", "404", "500")),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
]
_STATIC_COUNT: Final = 61
assert len(_STATIC) == _STATIC_COUNT, len(_STATIC)
_FIRST_DYNAMIC: Final = _STATIC_COUNT + 1
_STATIC_FIELDS: Final[list[Field]] = [
    make_field("", ""),
    *(make_field(name, value) for name, value in _STATIC),
]
_STATIC_INDEX: Final[dict[tuple[str, str], int]] = {}
_STATIC_NAME_INDEX: Final[dict[str, int]] = {}
for _index, _pair in enumerate(_STATIC, 1):
    _STATIC_INDEX.setdefault(_pair, _index)
    _STATIC_NAME_INDEX.setdefault(_pair[0], _index)

_BYTES_DEFAULT: Final = 4096
"""The default size of the HPACK dynamic table, which applies until SETTINGS changes it."""
_ENTRY_BYTES: Final = 128
"""The memory of a table entry's objects, beyond the size that RFC 7541 defines."""
_INTEGER_BYTES_MAX: Final = 5
"""Maximum continuation bytes in an HPACK integer. 35 bits is more than any valid length or size needs."""
LITERAL_OCTETS_MAX: Final = 32
"""Maximum length of a literal's name, and of its encoded value, that `Decoder.split_literal` accepts."""
_EVICTED_MAX: Final = 1 + (2 * LITERAL_OCTETS_MAX * 8 // 5) // FIELD_OVERHEAD_BYTES
"""Maximum number of table entries that one literal can evict, if it is within `LITERAL_OCTETS_MAX`."""

_SIZE_UPDATES_MAX: Final = 8
"""Maximum table size updates at the start of a block. An encoder needs at most two (section 4.2)."""
_BOMB_FACTOR: Final = 4
"""A literal past `_BOMB_FACTOR * fields_max` fields is treated as an HPACK bomb, a connection error."""


def _fault(reason: str) -> ConnectionFault:
    return ConnectionFault(ErrorCode.COMPRESSION_ERROR, reason)


def _decode_integer(block: bytes, position: int, prefix: int) -> tuple[int, int]:
    """Decode the continuation bytes of an integer whose prefix bits are all ones (section 5.1).

    Return the integer and the position after it.
    """
    value = prefix
    shift = 0
    while True:
        octet = block[position]
        position += 1
        value += (octet & 0x7F) << shift
        if octet < 0x80:
            return value, position
        shift += 7
        if shift >= 7 * _INTEGER_BYTES_MAX:
            raise _fault("integer too long")


def _decode_string(block: bytes, position: int) -> tuple[str, int]:
    """Decode a string literal (section 5.2). Return the string and the position after it."""
    octet = block[position]
    position += 1
    length = octet & 0x7F
    if length == 0x7F:
        length, position = _decode_integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise _fault("string longer than its block")
    data = block[position:end]
    return huffman.decode(data) if octet & 0x80 else data.decode("latin-1"), end


@lru_cache(4096)
def _short_field(name: str, text: bytes) -> Field:
    """Decode a short literal into a field. Cached, because `grpc-timeout` values repeat often."""
    return make_field(name, _decode_string(text, 0)[0])


class Decoder:
    """The HPACK decoder of one connection. Calls `on_table_change` whenever the dynamic table changes."""

    def __init__(
        self,
        *,
        table_bytes: int,
        list_bytes_max: int,
        fields_max: int,
    ) -> None:
        self._table: list[Field] = list(_STATIC_FIELDS)
        self._bytes = 0
        self._bytes_max = _BYTES_DEFAULT
        self._bytes_allowed = _BYTES_DEFAULT
        self._must_shrink = False
        self.on_table_change: Callable[[], object] = lambda: None
        self._list_bytes_max = list_bytes_max
        self._fields_max = fields_max
        self._bytes_announced = table_bytes
        self.has_changed_table = False
        """Whether the last decoded block changed the dynamic table."""
        self.literal_position: int | None = None
        """The position of the literal in the last decoded block.

        None unless the block had exactly one literal and that literal was added to the dynamic table.
        """

    @property
    def held_bytes(self) -> int:
        """The approximate memory of the dynamic table."""
        return self._bytes + (len(self._table) - _FIRST_DYNAMIC) * _ENTRY_BYTES

    def settings_acknowledged(self) -> None:
        """Apply our SETTINGS_HEADER_TABLE_SIZE, now that the peer has acknowledged it (section 4.2)."""
        self._bytes_allowed = self._bytes_announced
        self._must_shrink = self._bytes_max > self._bytes_allowed

    def decode(self, block: bytes) -> list[Field] | None:
        """Decode a whole block; return None if the list exceeds its limits. Raises `ConnectionFault`."""
        self.has_changed_table = False
        self.literal_position = None
        try:
            return self._decode(block)
        except IndexError:
            raise _fault("header block is truncated or has an invalid index") from None

    def _decode(self, block: bytes) -> list[Field] | None:
        # Typed as list[Any], not list[Field]: compiled code would copy every tuple, so an HPACK bomb would
        # allocate 72 bytes per input byte.
        table: list[Any] = self._table
        fields: list[Any] = []
        append = fields.append
        # A literal costs ten times more to decode than an index, so cap the work spent on a header list that
        # will be rejected anyway.
        literals_max = _BOMB_FACTOR * self._fields_max
        size = len(block)
        position = 0
        literals = 0
        if self._must_shrink or (size and block[0] & 0xE0 == 0x20):
            position = self._decode_size_updates(block)
            literals = 1  # `literal_position` stays None
        while position < size:
            octet = block[position]
            position += 1
            if octet > 0x80:
                index = octet & 0x7F
                if index == 0x7F:
                    index, position = _decode_integer(block, position, 0x7F)
                append(table[index])
            elif octet == 0x80:
                raise _fault("index 0")
            else:
                literals += 1
                self.literal_position = len(fields) if literals == 1 and octet & 0x40 else None
                field, position = self._decode_literal(block, position, octet)
                append(field)
                if len(fields) > literals_max:
                    raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "header block has too many fields")
        return fields if self._is_acceptable(fields, size) else None

    def split_literal(self, block: bytes) -> tuple[list[Any], int, str, bytes] | None:
        """Split a header block into its indexed fields and at most one literal, without changing the table.

        Return the indexed fields, followed by the literal's position (-1 if there is none), name and encoded
        value. Return None for an unsupported block. The literal must be short, use incremental indexing, and
        refer to its name by a one-octet index. Other indexes may take two octets.
        """
        if self._must_shrink:
            return None
        table: list[Any] = self._table  # see `_decode`
        fields: list[Any] = []
        literal_position = -1
        name = ""
        text = b""
        position = 0
        size = len(block)
        while position < size:
            octet = block[position]
            position += 1
            following = block[position] if position < size else 0xFF
            if octet > 0x80:
                index = octet & 0x7F
                if index == 0x7F:
                    index += following if following < 0x80 else len(table)
                    position += 1
                if literal_position >= 0 and index >= _FIRST_DYNAMIC:
                    # The peer's table now includes the literal, which may have evicted old entries.
                    if index == _FIRST_DYNAMIC or index > len(table) - _EVICTED_MAX:
                        return None
                    index -= 1
                if index >= len(table):
                    return None
                fields.append(table[index])
                continue
            length = following & 0x7F
            index = octet - 0x40
            if literal_position >= 0 or not 0 < index < min(0x3F, len(table)) or position + length >= size:
                return None
            name = self._table[index][0]
            if length > LITERAL_OCTETS_MAX or not 0 < len(name) <= LITERAL_OCTETS_MAX:
                return None
            literal_position = len(fields)
            text = block[position : position + 1 + length]
            position += 1 + length
        return fields, literal_position, name, text

    def insert_literal(self, name: str, text: bytes) -> Field | None:
        """Insert a literal from `split_literal` into the dynamic table and return its field.

        If the literal is not a valid regular field, return None and leave the table unchanged.
        """
        field = _short_field(name, text)
        if field[2] != REGULAR:
            return None
        self._insert(field)
        return field

    def _is_acceptable(self, fields: list[Field], block_bytes: int) -> bool:
        """Return whether a decoded header list is within the limits on field count and size.

        Checking after decoding is safe: the list holds only references to table entries, and literal text
        that is bounded by the block size.
        """
        count = len(fields)
        if count > self._fields_max:
            return False
        # Bound each field's size: it fits in the table, or is a literal of at least 5 bits per character.
        largest = max(self._bytes_announced, _BYTES_DEFAULT, 2 * block_bytes + FIELD_OVERHEAD_BYTES)
        if count * largest <= self._list_bytes_max:
            return True
        return sum(field[3] for field in fields) <= self._list_bytes_max

    def _decode_literal(self, block: bytes, position: int, octet: int) -> tuple[Field, int]:
        """Decode a literal (section 6.2), and insert it into the table if it uses incremental indexing.

        `octet` starts with the bits 01 for incremental indexing, 0000 for no indexing, and 0001 for a literal
        that must never be indexed.
        """
        if octet & 0x40:
            prefix = 0x3F
        elif octet & 0x20:
            raise _fault("table size update after a field")
        else:
            prefix = 0x0F
        index = octet & prefix
        if index == prefix:
            index, position = _decode_integer(block, position, prefix)
        if index:
            name = self._table[index][0]
        else:
            name, position = _decode_string(block, position)
        value, position = _decode_string(block, position)
        field = make_field(name, value)
        if octet & 0x40:
            self._insert(field)
        return field, position

    def _decode_size_updates(self, block: bytes) -> int:
        """Apply the table size updates at the start of a block (section 6.3).

        Return the position of the first field.
        """
        position = 0
        count = 0
        size = len(block)
        while position < size and block[position] & 0xE0 == 0x20:
            count += 1
            if count > _SIZE_UPDATES_MAX:
                raise _fault("too many table size updates")
            value = block[position] & 0x1F
            position += 1
            if value == 0x1F:
                value, position = _decode_integer(block, position, 0x1F)
            if value > self._bytes_allowed:
                raise _fault(f"table size {value} is more than the {self._bytes_allowed} allowed")
            self._bytes_max = value
            self._must_shrink = False
            self._evict_to(value)
        if self._must_shrink:
            raise _fault("table size update is missing")
        return position

    def _insert(self, field: Field) -> None:
        self.has_changed_table = True
        self.on_table_change()
        table = self._table
        self._bytes += field[3]
        table.insert(_FIRST_DYNAMIC, field)
        # An entry larger than the table empties it (section 4.4); this loop then evicts the new entry too.
        while self._bytes > self._bytes_max:
            self._bytes -= table.pop()[3]

    def _evict_to(self, size: int) -> None:
        self.has_changed_table = True
        self.on_table_change()
        table = self._table
        while self._bytes > size:
            assert len(table) > _FIRST_DYNAMIC, (self._bytes, size)
            self._bytes -= table.pop()[3]


def _encode_integer(value: int, prefix: int, pattern: int) -> bytes:
    """Encode an integer (section 5.1).

    `prefix` is the mask of the prefix bits, and `pattern` holds the bits that precede them.
    """
    if value < prefix:
        return bytes((pattern | value,))
    octets = bytearray((pattern | prefix,))
    value -= prefix
    while value >= 0x80:
        octets.append(value & 0x7F | 0x80)
        value >>= 7
    octets.append(value)
    return bytes(octets)


def _encode_string(text: str) -> bytes:
    """Encode a string literal, using Huffman coding if that makes it shorter."""
    packed = huffman.encode(text)
    if len(packed) < len(text):
        return _encode_integer(len(packed), 0x7F, 0x80) + packed
    return _encode_integer(len(text), 0x7F, 0x00) + text.encode("latin-1")


_NEVER_INDEXED: Final = frozenset({"authorization", "cookie", "proxy-authorization", "set-cookie"})
"""Sensitive headers. Indexing them would let an attacker guess them from block sizes (section 7.1)."""


class Encoder:
    """The HPACK encoder of one connection."""

    def __init__(self, *, table_bytes_max: int = _BYTES_DEFAULT) -> None:
        self._bytes = 0
        self._bytes_max = _BYTES_DEFAULT
        self._limit = table_bytes_max
        self._smallest_pending: int | None = None
        self._entries: deque[tuple[tuple[str, str], int]] = deque()
        self._inserted = 0
        self._serial_by_pair: dict[tuple[str, str], int] = {}
        self._serial_by_name: dict[str, int] = {}
        self.limit_table(self._bytes_max)

    @property
    def held_bytes(self) -> int:
        """The approximate memory of the dynamic table and of its indexes."""
        return self._bytes + len(self._serial_by_pair) * 2 * _ENTRY_BYTES

    @property
    def has_pending_update(self) -> bool:
        """Whether the next block must begin with a table size update."""
        return self._smallest_pending is not None

    def limit_table(self, size: int) -> None:
        """Apply the peer's SETTINGS_HEADER_TABLE_SIZE (section 4.2).

        The next header block will start with a table size update.
        """
        size = min(size, self._limit)
        if size == self._bytes_max:
            return
        smallest = self._smallest_pending
        self._smallest_pending = size if smallest is None else min(smallest, size)
        self._bytes_max = size
        self._evict_to(size)

    def take_pending_update(self) -> bytes:
        """Return the table size updates that must precede the next block; usually none."""
        smallest = self._smallest_pending
        if smallest is None:
            return b""
        self._smallest_pending = None
        update = _encode_integer(smallest, 0x1F, 0x20)
        if smallest != self._bytes_max:
            update += _encode_integer(self._bytes_max, 0x1F, 0x20)
        return update

    def encode(self, fields: HeaderList) -> bytes:
        """Encode a whole block. Blocks must be sent in the order in which they were encoded."""
        pieces = [self.take_pending_update()]
        pieces.extend(self._encode_field(name, value) for name, value in fields)
        return b"".join(pieces)

    def _encode_field(self, name: str, value: str) -> bytes:
        pair = (name, value)
        index = _STATIC_INDEX.get(pair) or self._dynamic_index(self._serial_by_pair.get(pair))
        if index:
            return _encode_integer(index, 0x7F, 0x80)
        name_index = _STATIC_NAME_INDEX.get(name) or self._dynamic_index(self._serial_by_name.get(name))
        if name in _NEVER_INDEXED:
            return _encode_literal(0x10, name_index, name, value)
        size = len(name) + len(value) + FIELD_OVERHEAD_BYTES
        if size > self._bytes_max // 2:
            return _encode_literal(0x00, name_index, name, value)
        self._insert(pair, size)
        return _encode_literal(0x40, name_index, name, value)

    def _dynamic_index(self, serial: int | None) -> int:
        return 0 if serial is None else _FIRST_DYNAMIC + self._inserted - 1 - serial

    def _insert(self, pair: tuple[str, str], size: int) -> None:
        self._evict_to(self._bytes_max - size)
        self._serial_by_pair[pair] = self._inserted
        self._serial_by_name[pair[0]] = self._inserted
        self._entries.append((pair, size))
        self._inserted += 1
        self._bytes += size

    def _evict_to(self, size: int) -> None:
        while self._bytes > size:
            oldest = self._inserted - len(self._entries)
            pair, entry_bytes = self._entries.popleft()
            self._bytes -= entry_bytes
            # A (name, value) pair is in the table only once, but a newer entry may have the same name.
            del self._serial_by_pair[pair]
            if self._serial_by_name.get(pair[0]) == oldest:
                del self._serial_by_name[pair[0]]


def _encode_literal(pattern: int, name_index: int, name: str, value: str) -> bytes:
    prefix = 0x3F if pattern == 0x40 else 0x0F
    head = _encode_integer(name_index, prefix, pattern)
    return head + (b"" if name_index else _encode_string(name)) + _encode_string(value)


def encode_static(fields: Iterable[tuple[str, str]]) -> bytes:
    """Encode a block without the dynamic table, using only static entries and non-indexed literals."""
    pieces: list[bytes] = []
    for name, value in fields:
        index = _STATIC_INDEX.get((name, value))
        if index:
            pieces.append(_encode_integer(index, 0x7F, 0x80))
        else:
            pattern = 0x10 if name in _NEVER_INDEXED else 0x00
            pieces.append(_encode_literal(pattern, _STATIC_NAME_INDEX.get(name, 0), name, value))
    return b"".join(pieces)


def prepare_headers(fields: Iterable[tuple[str, str]]) -> PreparedHeaders:
    """Pre-encode headers that will be sent on many streams."""
    return PreparedHeaders(encode_static(fields))
