"""Reads the head of a serialized `raftpb.Entry` without copying its data."""

from typing import Final

from etcdpy.proto.wire.protobuf import decode_varint

TAG_TYPE: Final = 0x08
_TAG_TERM: Final = 0x10
_TAG_INDEX: Final = 0x18
_TAG_DATA: Final = 0x22
_TYPE_MAX: Final = 2


def read_entry_head(body: bytes) -> tuple[int, int, int, int] | None:
    """Return an entry's type, term, index and data length, or None if protobuf has to decode it.

    A log may hold a hundred thousand entries that precede its snapshot. Only their indexes matter, but
    protobuf would decode them in full. This function handles only the form that etcd writes: type, term,
    index and data in that order, omitting empty data and (since 3.7) the type of a normal entry.
    """
    try:
        kind = 0
        offset = 0
        if body[0] == TAG_TYPE:
            kind = body[1]
            offset = 2
        if kind > _TYPE_MAX or body[offset] != _TAG_TERM:
            return None
        term, offset = decode_varint(body, offset + 1)
        if body[offset] != _TAG_INDEX:
            return None
        index, offset = decode_varint(body, offset + 1)
        data_bytes = 0
        if offset != len(body):
            if body[offset] != _TAG_DATA:
                return None
            data_bytes, offset = decode_varint(body, offset + 1)
    except ValueError, IndexError:
        return None
    if min(term, index, data_bytes) < 0 or offset + data_bytes != len(body):
        return None  # a number of 2**63 or more, or extra fields after the data
    return kind, term, index, data_bytes
