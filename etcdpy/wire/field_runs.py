"""Divides a large serialized message into parts that can be parsed one by one."""

from collections.abc import Iterator
from typing import Final

from etcdpy.wire.protobuf import decode_varint, field_bounds

_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2


class FieldRun:
    """Neighbouring fields with one number, from `start` to `end`. Parsed alone, they are a message too.

    Attributes:
        content: where the content of the first field starts, after its tag and length.
        count: the number of fields.
    """

    def __init__(self, number: int, start: int, content: int, end: int) -> None:
        self.number = number
        self.start = start
        self.content = content
        self.end = end
        self.count = 1


def field_runs(data: bytes, start: int, end: int, bytes_max: int) -> Iterator[FieldRun]:
    """Yield the runs of a response that this server has made. Only a single field exceeds `bytes_max`."""
    run: FieldRun | None = None
    while start < end:
        tag, content = decode_varint(data, start)
        if tag & 7 == _LENGTH_DELIMITED:
            content, after = field_bounds(data, content, end)
        else:
            assert tag & 7 == _VARINT, f"a response has a field of wire type {tag & 7}"
            after = decode_varint(data, content)[1]
        if run is not None and run.number == tag >> 3 and after - run.start <= bytes_max:
            run.end = after
            run.count += 1
        else:
            if run is not None:
                yield run
            run = FieldRun(tag >> 3, start, content, after)
        start = after
    if run is not None:
        yield run
