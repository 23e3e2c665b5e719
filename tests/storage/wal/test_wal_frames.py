"""Each fault of a single frame has its own reason, and only some of them can be a torn write."""

import pytest

from etcdpy.storage.wal.record import BadRecord, RecordKind, RecordReader, content_end, encode_record
from etcdpy.storage.wal.torn_write import is_torn

pytestmark = pytest.mark.land


def frame(body: bytes) -> bytes:
    return encode_record(RecordKind.ENTRY, body, 0)[0]


def changed(data: bytes, place: int, byte: int) -> bytes:
    return data[:place] + bytes([byte]) + data[place + 1 :]


def test_each_fault_is_named_with_the_offset_of_its_frame() -> None:
    whole = frame(b"a")  # length, tag, kind, tag, five bytes of CRC, tag, size, data, padding
    for data, reason, may_be_torn in [
        (whole[:7], "ends inside a length field", True),
        (whole[:8], "the file ends at 16", True),
        (whole[:18], "the file ends at 26", True),
        (whole[:23], "the file ends at 31", True),
        (changed(whole, 8, 9)[:19], "the file ends at 27", False),
        (changed(whole, 7, 1)[:8], "not a length field", False),
        (changed(whole, 8, 9), "tags of kind and CRC", False),
        (changed(whole, 10, 9), "tags of kind and CRC", False),
        (changed(whole, 9, 9), "not a valid record kind", False),
        (changed(whole, 9, RecordKind.CRC), "a CRC record with data", False),
        (changed(whole, 16, 9), "tag of the data", False),
        (changed(whole, 17, 2), "with 2 bytes of data", False),
        (changed(whole, 18, 9), "the CRC is", False),
        (changed(whole, 23, 9), "padding", False),
        (whole[:11] + b"\xff" * 13, "header is incomplete", False),
    ]:
        with pytest.raises(BadRecord, match=f"^offset 8: .*{reason}"):
            RecordReader(bytes(8) + data, 0, 8).advance()
        assert is_torn(bytes(8) + data, 8) == may_be_torn, reason


def test_only_a_whole_sector_of_zeros_within_a_record_is_torn() -> None:
    for last, may_be_torn in [(1024, False), (1025, True)]:
        data = next(one for size in range(1000, 1010) if content_end(one := frame(b"v" * size)) == last)
        assert is_torn(data[:1020] + bytes(2000), 0) == may_be_torn
    assert [is_torn(bytes(zeros) + b"?", 8) for zeros in (511, 512)] == [False, True]


def test_the_content_ends_after_its_last_byte_that_is_not_zero() -> None:
    for zeros in (0, 5, 1 << 16, 200_000):
        assert [content_end(data + bytes(zeros)) for data in (b"", b"\0a")] == [0, 2]
