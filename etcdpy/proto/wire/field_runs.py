"""Split a large serialized message into parts that can be parsed separately."""

from typing import TYPE_CHECKING

from etcdpy.proto.wire.protobuf import read_field

if TYPE_CHECKING:
    from collections.abc import Iterator


class FieldRun:
    """Consecutive fields with the same number, from `start` to `end`. They parse as a message on their own.

    Attributes:
        content: the offset of the first field's content, after its tag and length.
        count: the number of fields.
    """

    def __init__(self, number: int, start: int, content: int, end: int) -> None:
        self.number = number
        self.start = start
        self.content = content
        self.end = end
        self.count = 1


def field_runs(data: bytes, start: int, end: int, bytes_max: int) -> Iterator[FieldRun]:
    """Split one of our own responses into runs of up to `bytes_max`. A larger field gets its own run."""
    run: FieldRun | None = None
    while start < end:
        tag, content, after = read_field(data, start, end)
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
