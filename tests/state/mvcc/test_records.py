"""Key-values are encoded byte for byte as by protobuf."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.key_values import decode_numbers, encode_deleted, encode_key_value, has_numbers, key_of
from etcdpy.proto.wire.protobuf import encode_varint
from tests.support.tiers import examples

pytestmark = pytest.mark.land

INT64 = st.integers(-(1 << 63), (1 << 63) - 1)
POSITIVE = st.integers(1, (1 << 63) - 1)
EDGES = [
    edge + step
    for bits in (7, 14, 21, 28, 35, 42, 49, 56, 63)
    for edge in (1 << bits,)
    for step in (-1, 0, 1)
]


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(st.binary(min_size=1, max_size=300), POSITIVE, POSITIVE, POSITIVE, st.binary(max_size=300), INT64)
def test_key_value_is_encoded_as_by_protobuf(
    key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int
) -> None:
    encoded = encode_key_value(key, create_revision, mod_revision, version, value, lease)
    kv = KeyValue(
        key=key,
        create_revision=create_revision,
        mod_revision=mod_revision,
        version=version,
        value=value,
        lease=lease,
    )
    assert encoded == kv.SerializeToString()
    assert key_of(encoded) == key
    assert decode_numbers(encoded) == (create_revision, version, lease)


@pytest.mark.parametrize("number", [edge for edge in EDGES if edge < 1 << 63])
def test_numbers_at_the_edges_of_varint_lengths(number: int) -> None:
    assert b"\x18" + encode_varint(number) == KeyValue(mod_revision=number).SerializeToString()
    assert b"\x30" + encode_varint(-number) == KeyValue(lease=-number).SerializeToString()


@pytest.mark.parametrize("length", [1, 127, 128, 16383, 16384, 1_500_000])
def test_long_key_and_value_are_encoded_as_by_protobuf(length: int) -> None:
    data = b"x" * length
    encoded = encode_key_value(data, 1, 2, 3, data, 0)
    assert (
        encoded
        == KeyValue(key=data, create_revision=1, mod_revision=2, version=3, value=data).SerializeToString()
    )
    assert key_of(encoded) == data


def test_numbers_of_a_truncated_key_value_are_refused() -> None:
    with pytest.raises(ValueError, match="ends after"):
        decode_numbers(encode_key_value(b"key", 2, 3, 1, b"value")[:-1])


def test_tombstone_is_encoded_as_by_protobuf() -> None:
    assert encode_deleted(b"foo") == KeyValue(key=b"foo").SerializeToString()
    assert encode_deleted(b"foo", 300) == KeyValue(key=b"foo", mod_revision=300).SerializeToString()


def test_key_value_of_the_formats_reference() -> None:
    assert encode_key_value(b"k0", 6, 11, 2, b"v10") == bytes.fromhex("0a026b301006180b20022a03763130")
    assert key_of(b"") == b""


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(st.binary(min_size=1, max_size=300), POSITIVE, POSITIVE, st.binary(max_size=300), INT64)
def test_the_fast_comparison_of_numbers_equals_the_general_one(
    key: bytes, create_revision: int, version: int, value: bytes, lease: int
) -> None:
    data = encode_key_value(key, create_revision, create_revision, version, value, lease)
    fields = (key, create_revision, version, lease)
    for place, other in enumerate((key + b"x", create_revision ^ 1, version ^ 1, lease ^ 1, None)):
        asked = (*fields[:place], other, *fields[place + 1 :])[:4]
        assert (
            has_numbers(data, *asked) == ((key_of(data), *decode_numbers(data)) == asked) == (other is None)
        )
