"""Rewrites protobuf encodings that Go accepts but Python's protobuf rejects.

These are tags and lengths longer than five bytes, and groups that are deeply nested or have large field
numbers. The output uses the shortest tags and lengths. No request type has groups or fixed-size fields, so
those are dropped as unknown fields.
"""

from typing import Any, Final

from etcdpy.proto.wire.protobuf import (
    END_GROUP,
    FIXED_SIZES,
    LENGTH_DELIMITED,
    START_GROUP,
    encode_varint,
    read_field,
)

# Maximum number of fields in a request that has to be rewritten. Rewriting in Python takes about a
# microsecond per field. A Txn with 128 compares and 128 operations per branch has fewer than 5,000 fields.
REWRITTEN_FIELDS_MAX: Final = 10_000
# The maximum message nesting depth that protobuf accepts.
_DEPTH_MAX: Final = 100
_FIELD_NUMBER_MAX: Final = 2**29 - 1
_NUMBER_IN_GROUP_MAX: Final = 2**31 - 1


class Rewriter:
    """Rewrites one message."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._parts: list[bytes] = []
        self._fields_left = REWRITTEN_FIELDS_MAX

    def rewrite(self, descriptor: Any) -> bytes:
        """Return the rewritten message.

        Raises:
            ValueError, IndexError: it is malformed or has too many fields.
        """
        self._copy_message(descriptor, 0, len(self._data), 0)
        return b"".join(self._parts)

    def _copy_message(self, descriptor: Any, position: int, end: int, depth: int) -> int:
        """Append the fields in `data[position:end]` to the parts, and return their size."""
        if depth > _DEPTH_MAX:
            raise ValueError("nested too deep")
        size = 0
        while position < end:
            tag, start, position = self._read_field(position, end, _FIELD_NUMBER_MAX)
            wire_type = tag & 7
            if wire_type == START_GROUP:
                position = self._skip_group(tag, position, end)
            elif wire_type == END_GROUP:
                raise ValueError("the end of a group that has not started")
            elif wire_type not in FIXED_SIZES:
                size += self._copy_field(descriptor, tag, start, position, depth)
        return size

    def _copy_field(self, descriptor: Any, tag: int, start: int, end: int, depth: int) -> int:
        """Append a varint or a length-delimited field to the parts, and return its size."""
        parts = self._parts
        head_index = len(parts)
        parts.append(b"")  # the length of a message is known only after its fields
        field = descriptor.fields_by_number.get(tag >> 3)
        has_length = tag & 7 == LENGTH_DELIMITED
        if has_length and field is not None and field.message_type is not None:
            size = self._copy_message(field.message_type, start, end, depth + 1)
        else:
            parts.append(self._data[start:end])
            size = end - start
        parts[head_index] = encode_varint(tag) + (encode_varint(size) if has_length else b"")
        return len(parts[head_index]) + size

    def _skip_group(self, start_tag: int, position: int, end: int) -> int:
        """Return the position after the end of a group."""
        open_groups = [start_tag >> 3]
        while open_groups:
            tag, _, position = self._read_field(position, end, _NUMBER_IN_GROUP_MAX)
            if tag & 7 == START_GROUP:
                open_groups.append(tag >> 3)
            elif tag & 7 == END_GROUP and open_groups.pop() != tag >> 3:
                raise ValueError("the end of another group")
        return position

    def _read_field(self, position: int, end: int, number_max: int) -> tuple[int, int, int]:
        """Call `read_field`, then check the field number and the limit on the number of fields."""
        self._fields_left -= 1
        tag, start, position = read_field(self._data, position, end)
        if self._fields_left < 0 or not 0 < tag >> 3 <= number_max:
            raise ValueError("too many fields, or an invalid field number")
        return tag, start, position
