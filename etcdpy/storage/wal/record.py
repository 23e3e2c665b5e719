"""Encode and decode the records of a log segment and their frames.

A frame is a 64-bit little-endian length field, one record, and zero padding to a multiple of eight bytes. The
low 56 bits of the field are the size of the record. If there is padding, the top byte is 0x80 plus the number
of padding bytes. A record is a `walpb.Record` message: kind, CRC-32C and data. The CRC covers the data of all
records so far, across segments, so a lost or reordered record breaks the chain. Each segment starts with a
CRC record that continues the chain.

The encoder is hand-written because it runs for every Put. The decoder is hand-written to be stricter than
protobuf: the CRC covers only the data, so flipped bits in a tag, a kind or the padding must be detected here.
"""

from enum import IntEnum
from struct import Struct
from typing import TYPE_CHECKING, Final, Protocol

from google_crc32c import extend

from etcdpy.proto.wire.protobuf import CONTINUED_PAIRS, decode_varint, encode_varint

if TYPE_CHECKING:
    from collections.abc import Iterator


class RecordKind(IntEnum):
    """Type of a WAL record."""

    METADATA = 1
    ENTRY = 2
    STATE = 3
    CRC = 4
    SNAPSHOT = 5


class BadRecord(Exception):
    """The bytes at this offset are not a valid record, because of corruption or a torn write."""

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(f"offset {offset}: {reason}")
        self.offset = offset
        self.reason = reason


class Content(Protocol):
    """The bytes of a segment, in memory or in a `SegmentFile`."""

    def __len__(self) -> int: ...

    def __getitem__(self, span: slice, /) -> bytes: ...


FIELD_BYTES: Final = 8
# Maximum size of a record header: three tags, the kind, and a CRC and a length of up to ten bytes each.
HEAD_BYTES_MAX: Final = 24
FRAME_HEAD_BYTES_MAX: Final = FIELD_BYTES + HEAD_BYTES_MAX
# A `Content` is read in slices of this size, unless a record is larger.
WINDOW_BYTES: Final = 1 << 16
_ZEROS: Final = bytes(WINDOW_BYTES)
_LENGTH: Final = Struct("<Q")
_SIZE_MASK: Final = (1 << 56) - 1
_PADDINGS: Final = [bytes(count) for count in range(8)]
# The top byte of the length field, indexed by the number of padding bytes.
_PADDING_BYTES: Final = [0] + [0x80 | count for count in range(1, 8)]

_CRC: Final = RecordKind.CRC
_KIND_BY_NUMBER: Final = {int(kind): kind for kind in RecordKind}

_TAG_KIND: Final = 0x08
_TAG_CRC: Final = 0x10
_TAG_DATA: Final = 0x1A

# Fifteen out of sixteen CRCs exceed 28 bits and are encoded as a five-byte varint: two byte pairs plus the
# top four bits. Looking these three parts up in tables takes a third as long as `encode_varint`.
_TOP_BITS: Final = [bytes((value,)) for value in range(16)]
_LONG_CRC: Final = 1 << 28

# Cache of the frame bytes around the CRC and the data: length field and tags, data tag and length, padding.
# They depend only on the record's kind and size, which repeat often. The limit bounds memory if sizes vary.
_FrameParts = tuple[bytes, bytes, bytes]
_cached_parts: Final[dict[int, _FrameParts]] = {}
_CACHED_PARTS_MAX: Final = 1 << 14


def encode_records(frames: list[bytes], kind: RecordKind, records: list[tuple[int, bytes]], crc: int) -> int:
    """Append the frames for records of one kind to `frames`, and return the running CRC after them.

    This is a faster equivalent of calling `encode_record` for each record. `records` are (index, data) pairs;
    the index is ignored.
    """
    kind_number = int(kind)
    for _, data in records:
        crc = extend(crc, data)
        if crc < _LONG_CRC:
            frames.append(_frame(kind, crc, data))
            continue
        key = len(data) << 3 | kind_number
        parts = _cached_parts.get(key)
        if parts is None:
            if len(_cached_parts) >= _CACHED_PARTS_MAX:
                _cached_parts.clear()
            parts = _frame_parts(kind, 5, len(data))
            _cached_parts[key] = parts
        low = CONTINUED_PAIRS[crc & 0x3FFF]
        middle = CONTINUED_PAIRS[crc >> 14 & 0x3FFF]
        before, after, padding = parts
        frames.append(b"%b%b%b%b%b%b%b" % (before, low, middle, _TOP_BITS[crc >> 28], after, data, padding))
    return crc


def encode_record(kind: RecordKind, data: bytes, crc: int) -> tuple[bytes, int]:
    """Return a record's frame and the new running CRC. A CRC record stores `crc` and has no data."""
    if kind is RecordKind.CRC:
        assert not data, f"a CRC record with {len(data)} bytes of data"
        body = bytes((_TAG_KIND, kind, _TAG_CRC)) + encode_varint(crc)
        padding = -len(body) % 8
        return _length_field(len(body), padding) + body + bytes(padding), crc
    crc = extend(crc, data)
    return _frame(kind, crc, data), crc


def _frame(kind: RecordKind, crc: int, data: bytes) -> bytes:
    encoded_crc = encode_varint(crc)
    before, middle, padding = _frame_parts(kind, len(encoded_crc), len(data))
    return b"".join((before, encoded_crc, middle, data, padding))


def _frame_parts(kind: RecordKind, crc_bytes: int, data_bytes: int) -> _FrameParts:
    middle = bytes((_TAG_DATA,)) + encode_varint(data_bytes)
    size = 3 + crc_bytes + len(middle) + data_bytes
    padding = -size % 8
    return _length_field(size, padding) + bytes((_TAG_KIND, kind, _TAG_CRC)), middle, bytes(padding)


def _length_field(size: int, padding: int) -> bytes:
    return _LENGTH.pack(size | _PADDING_BYTES[padding] << 56)


class RecordReader:
    """Reads the records of one segment, starting at `offset`, and checks the CRC chain.

    The records end at a length field of zero or at the end of the data. `offset` is the end of the last valid
    record, even after `BadRecord`, and `crc` is the running CRC at that point. Pass `crc=None` if there is no
    earlier segment; the first record then defines the CRC. After `advance`, the attributes `start`, `kind`
    and `body` describe the record that was read.
    """

    def __init__(self, data: Content, crc: int | None, offset: int = 0) -> None:
        self.data = data
        self._size = len(data)
        self._window = data if isinstance(data, bytes) else b""
        self._window_start = 0
        self._window_end = len(self._window)
        self.offset = offset
        self.crc = crc
        self.start = offset
        self.kind: RecordKind = _CRC
        self.body = b""

    def __iter__(self) -> Iterator[tuple[int, RecordKind, bytes]]:
        """Yield (offset, kind, data) of each record."""
        while self.advance():
            yield self.start, self.kind, self.body

    def advance(self) -> bool:
        """Read the next record, or return False at the end. This is twice as fast as iterating."""
        offset = self.offset
        if offset + FRAME_HEAD_BYTES_MAX > self._window_end and self._window_end < self._size:
            self._move_window(offset + WINDOW_BYTES)
        position = offset - self._window_start
        try:
            field = read_length(self._window, position)
            if field == 0:
                return False
            size, end = read_sizes(offset, field)
            if end > self._size:
                raise BadRecord(offset, f"the file ends at {self._size}, but the record ends at {end}")
            kind, crc, body_start = read_head(self._window, position + FIELD_BYTES, size)
        except BadRecord as bad:  # its offset may be relative to the window
            raise BadRecord(offset, bad.reason) from None
        # A damaged length may span most of the file, so the data is read only after the header confirms it.
        if end > self._window_end:
            self._move_window(end)
            body_start -= position
            position = 0
        window = self._window
        body_end = position + FIELD_BYTES + size
        body = window[body_start:body_end]
        padding = -size % 8
        if padding and window[body_end : body_end + padding] != _PADDINGS[padding]:
            raise BadRecord(offset, "the padding is not zero")
        if kind is _CRC or self.crc is None:
            self._begin_chain(offset, kind, crc, body)
        elif (running := extend(self.crc, body)) == crc:
            self.crc = running
        else:
            raise BadRecord(offset, f"the CRC is {crc:#010x} and should be {running:#010x}")
        self.offset = end
        self.start = offset
        self.kind = kind
        self.body = body
        return True

    def _move_window(self, end: int) -> None:
        self._window = self.data[self.offset : end]
        self._window_start = self.offset
        self._window_end = self.offset + len(self._window)

    def _begin_chain(self, offset: int, kind: RecordKind, crc: int, body: bytes) -> None:
        """Start the CRC chain, or check that this CRC record continues the previous segment's chain."""
        if kind is not _CRC:
            raise BadRecord(offset, "the segment does not start with a CRC record")
        if body:
            raise BadRecord(offset, "a CRC record with data")
        if self.crc is not None and crc != self.crc:
            raise BadRecord(offset, f"the chain of CRCs is at {self.crc:#010x}, not at {crc:#010x}")
        self.crc = crc


def read_length(data: bytes, offset: int) -> int:
    """Return the length field at this offset, or 0 if the records or the file end there."""
    if offset + FIELD_BYTES <= len(data):
        field: int = _LENGTH.unpack_from(data, offset)[0]
        return field
    if any(data[offset:]):
        raise BadRecord(offset, "the file ends inside a length field")
    return 0


def read_sizes(offset: int, field: int) -> tuple[int, int]:
    """Return the size of the record and the end of its frame."""
    size = field & _SIZE_MASK
    padding = -size % 8
    if field >> 56 != _PADDING_BYTES[padding]:
        raise BadRecord(offset, f"{field:#018x} is not a length field")
    return size, offset + FIELD_BYTES + size + padding


def read_head(data: bytes, start: int, size: int) -> tuple[RecordKind, int, int]:
    """Return the kind, CRC and data offset of the `size`-byte record at `start`."""
    field = start - FIELD_BYTES
    try:
        if data[start] != _TAG_KIND or data[start + 2] != _TAG_CRC:
            raise BadRecord(field, "the tags of kind and CRC are missing")
        kind = _KIND_BY_NUMBER.get(data[start + 1])
        if kind is None:
            raise BadRecord(field, f"{data[start + 1]} is not a valid record kind")
        crc, offset = decode_varint(data, start + 3)
        data_bytes = 0
        if offset - start != size:
            if data[offset] != _TAG_DATA:
                raise BadRecord(field, "the tag of the data is missing")
            data_bytes, offset = decode_varint(data, offset + 1)
    except ValueError, IndexError:
        raise BadRecord(field, "the record header is incomplete or invalid") from None
    if data_bytes < 0 or offset - start + data_bytes != size:
        raise BadRecord(field, f"a record of {size} bytes with {data_bytes} bytes of data")
    return kind, crc, offset


def content_end(data: Content) -> int:
    """Return the offset after the last byte that is not zero."""
    end = len(data)
    while end >= WINDOW_BYTES and data[end - WINDOW_BYTES : end] == _ZEROS:
        end -= WINDOW_BYTES
    start = max(0, end - WINDOW_BYTES)
    return start + len(data[start:end].rstrip(b"\0"))
