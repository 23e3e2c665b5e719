"""The primitives of protobuf's wire format: varints, tags and fields.

These functions are called several times per request, so `encode_varint` looks up 14 bits at a time.
"""

from typing import Final

# Wire types. The tag of a field is `number << 3 | wire type`.
VARINT: Final = 0
LENGTH_DELIMITED: Final = 2
START_GROUP: Final = 3
END_GROUP: Final = 4
FIXED_SIZES: Final = {1: 8, 5: 4}  # content bytes by wire type

_NUMBER_BYTES_MAX: Final = 8  # a varint of up to this length always fits a positive int64
_PAIR_BITS: Final = 14
_PAIR: Final = 1 << _PAIR_BITS
_PAIR_MASK: Final = _PAIR - 1
_TWO_PAIRS: Final = _PAIR * _PAIR

# Single varint bytes, indexed by their 7 payload bits, without and with the continuation bit. Using them
# makes the tables below four times faster to build, which shortens startup.
_LAST: Final = [bytes((bits,)) for bits in range(128)]
_CONTINUED: Final = [bytes((bits | 128,)) for bits in range(128)]

# The final one or two bytes of a varint, indexed by their 14 bits.
_LAST_BYTES: Final = tuple(_LAST + [low + high for high in _LAST[1:] for low in _CONTINUED])

CONTINUED_PAIRS: Final = tuple([low + high for high in _CONTINUED for low in _CONTINUED])
"""Pairs of non-final varint bytes, indexed by their 14 bits."""


def encode_varint(number: int) -> bytes:
    """Encode an int64 or uint64. A negative number takes ten bytes."""
    if 0 <= number < _PAIR:
        return _LAST_BYTES[number]
    if 0 < number < _TWO_PAIRS:
        return CONTINUED_PAIRS[number & _PAIR_MASK] + _LAST_BYTES[number >> _PAIR_BITS]
    assert -(1 << 63) <= number < 1 << 64, number
    if number < 0:
        number += 1 << 64
    encoded = CONTINUED_PAIRS[number & _PAIR_MASK]
    number >>= _PAIR_BITS
    while number >= _PAIR:
        encoded += CONTINUED_PAIRS[number & _PAIR_MASK]
        number >>= _PAIR_BITS
    return encoded + _LAST_BYTES[number]


def decode_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the int64 at `offset` and the offset after it. A uint64 of 2**63 or more comes out negative.

    Raises:
        ValueError: the varint has more than 64 bits.
        IndexError: the data ends before the varint does.
    """
    byte = data[offset]
    if byte < 128:
        return byte, offset + 1
    number = byte & 127
    shift = 7
    while byte > 127:
        if shift > 63:
            raise ValueError("a varint of more than ten bytes")
        offset += 1
        byte = data[offset]
        number |= (byte & 127) << shift
        shift += 7
    if number >> 63:
        if number >> 64:
            raise ValueError("a varint of more than 64 bits")
        number -= 1 << 64
    return number, offset + 1


def decode_minimal(data: bytes, offset: int, is_signed: bool) -> tuple[int, int]:
    """Like `decode_varint` for an int64 or a uint64, but raise ValueError unless it is minimally encoded."""
    if data[offset] < 128:
        return data[offset], offset + 1
    number, offset = decode_varint(data, offset)
    if not data[offset - 1]:
        raise ValueError("a varint that is longer than necessary")
    return number if number >= 0 or is_signed else number + (1 << 64), offset


def read_varint_field(data: bytes, position: int, tag: int) -> tuple[int, int]:
    """Return the value and end offset of varint field `tag`. If it is absent, the offset is past the data."""
    size = len(data)
    if position < size and data[position] == tag:
        number = 0
        shift = 0
        position += 1
        while position < size and shift < 7 * _NUMBER_BYTES_MAX:
            byte = data[position]
            position += 1
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                return number, position
            shift += 7
    return 0, size + 1


def field_bounds(data: bytes, offset: int, end: int) -> tuple[int, int]:
    """Return the start and end of a length-delimited field's content. Its length is at `offset`.

    Raises:
        ValueError, IndexError: the field extends past `end`.
    """
    size = data[offset]
    offset += 1
    if size > 127:
        size, offset = decode_varint(data, offset - 1)
    if not 0 <= size <= end - offset:
        raise ValueError("a field ends after its message")
    return offset, offset + size


def read_field(data: bytes, offset: int, end: int) -> tuple[int, int, int]:
    """Return the tag of the field at `offset`, and the start and end of its content (empty for group tags).

    Raises:
        ValueError, IndexError: the field is malformed or extends past `end`.
    """
    tag, start = decode_varint(data, offset)
    wire_type = tag & 7
    if wire_type == LENGTH_DELIMITED:
        start, after = field_bounds(data, start, end)
    elif wire_type == VARINT:
        _, after = decode_varint(data, start)
    elif wire_type in FIXED_SIZES:
        after = start + FIXED_SIZES[wire_type]
    elif wire_type in (START_GROUP, END_GROUP):
        after = start
    else:
        raise ValueError("an invalid wire type")
    if after > end:
        raise ValueError("a field ends after its message")
    return tag, start, after


def encode_field(tag: bytes, data: bytes) -> bytes:
    """Encode a length-delimited field. `tag` is already encoded."""
    return b"%b%b%b" % (tag, encode_varint(len(data)), data)
