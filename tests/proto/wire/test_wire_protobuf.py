"""Varints and fields are encoded and decoded as by protobuf."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.raft_pb2 import HardState
from etcdpy.proto.wire.integers import read_u32, read_u64
from etcdpy.proto.wire.protobuf import decode_varint, encode_field, encode_varint

EDGES = [(1 << bits) + step for bits in (7, 14, 21, 28, 35, 42, 56, 62, 63) for step in (-1, 0)]


@given(st.integers(0, (1 << 64) - 1) | st.sampled_from(EDGES))
def test_an_unsigned_number_is_encoded_as_by_protobuf(number: int) -> None:
    assert b"\x08" + encode_varint(number) == HardState(term=number).SerializeToString()


@given(st.integers(-(1 << 63), (1 << 63) - 1) | st.sampled_from([*EDGES[:-1], *(-edge for edge in EDGES)]))
def test_a_signed_number_is_decoded_from_what_protobuf_encodes(number: int) -> None:
    encoded = KeyValue(lease=number).SerializeToString()[1:] or b"\0"
    assert encode_varint(number) == encoded
    assert decode_varint(b"x" + encoded + b"x", 1) == (number, 1 + len(encoded))


@pytest.mark.parametrize("data", [b"", b"\x80", b"\xff" * 9, b"\xff" * 10 + b"\x01", b"\xff" * 9 + b"\x02"])
def test_a_varint_without_an_end_or_of_more_than_64_bits_is_refused(data: bytes) -> None:
    with pytest.raises((ValueError, IndexError)):
        decode_varint(data, 0)


@pytest.mark.parametrize("size", [0, 1, 127, 128, 1 << 14, 1 << 21])
def test_a_field_is_encoded_as_by_protobuf(size: int) -> None:
    data = bytes(size)
    assert encode_field(b"\x2a", data) == (KeyValue(value=data).SerializeToString() or b"\x2a\0")


@given(st.binary(min_size=9, max_size=9))
def test_big_endian_integers_are_read_as_by_int(data):
    assert (read_u32(data, 1), read_u64(data, 1)) == (int.from_bytes(data[1:5]), int.from_bytes(data[1:]))
