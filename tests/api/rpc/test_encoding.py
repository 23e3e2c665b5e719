"""The fast response encoders give the same bytes as protobuf messages."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    RangeRequest,
    RangeResponse,
    RangeStreamResponse,
    ResponseHeader,
)
from etcdpy.proto.wire.fast_requests import single_key
from etcdpy.proto.wire.responses import (
    HeaderEncoder,
    encode_range,
    encode_renewal,
    encode_stream_chunk,
    range_tail,
)
from tests.support.tiers import examples

pytestmark = pytest.mark.land

ids = st.integers(0, (1 << 64) - 1)
revisions = st.integers(0, (1 << 63) - 1)
key_values = st.builds(
    KeyValue,
    key=st.binary(min_size=1, max_size=3),
    value=st.sampled_from([b"", b"v", b"v" * 126, b"v" * 300, b"v" * 20_000]),
    mod_revision=revisions,
)


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(cluster_id=ids, member_id=ids, revision=revisions, term=ids)
def test_encoded_header_equals_protobuf(cluster_id: int, member_id: int, revision: int, term: int) -> None:
    encoder = HeaderEncoder(cluster_id, member_id)
    for changed in (revision, revision, revision // 2):
        header = ResponseHeader(cluster_id=cluster_id, member_id=member_id, revision=changed, raft_term=term)
        expected = LeaseLeasesResponse(header=header).SerializeToString()
        assert encoder.encode(changed, term) == expected
        assert encoder.encode(changed, 1) == HeaderEncoder(cluster_id, member_id).encode(changed, 1)


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(kvs=st.lists(key_values, max_size=4), count=revisions, more=st.booleans())
def test_encoded_range_equals_protobuf(kvs: list[KeyValue], count: int, more: bool) -> None:
    header = HeaderEncoder(1, 2).encode(3, 4)
    encoded = [kv.SerializeToString() for kv in kvs]
    body = encode_range(header, encoded, count, more)
    response = RangeResponse(kvs=kvs, count=count, more=more)
    response.header.MergeFrom(ResponseHeader(cluster_id=1, member_id=2, revision=3, raft_term=4))
    assert body == response.SerializeToString()
    chunk = encode_stream_chunk(header, encoded, range_tail(count, more))
    assert b"".join(chunk) == RangeStreamResponse(range_response=response).SerializeToString()


def test_stream_chunk_copies_only_small_key_values() -> None:
    large = b"v" * 3000
    assert sum(part is large for part in encode_stream_chunk(b"", [large] * 3, b"")) == 3
    assert len(encode_stream_chunk(b"", [b"v" * 100] * 3, b"")) == 1


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(
    request=st.builds(
        RangeRequest,
        key=st.sampled_from([b"", b"a", b"k" * 127, b"k" * 128, b"8\x01"]),
        range_end=st.sampled_from([b"", b"", b"b"]),
        limit=st.sampled_from([0, 0, 1]),
        serializable=st.booleans(),
        keys_only=st.sampled_from([False, False, True]),
    )
)
def test_single_key_recognises_lookups_of_one_key(request: RangeRequest) -> None:
    is_plain = not (request.range_end or request.limit or request.keys_only)
    expected = (request.key, request.serializable) if is_plain and 0 < len(request.key) < 128 else None
    assert single_key(request.SerializeToString()) == expected


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(data=st.binary(max_size=8) | st.binary(max_size=6).map(lambda tail: b"\x0a\x02" + tail))
def test_single_key_agrees_with_the_protobuf_parser(data: bytes) -> None:
    single = single_key(data)
    if single is not None:
        assert RangeRequest.FromString(data) == RangeRequest(key=single[0], serializable=single[1])


def test_renewal_equals_protobuf_whatever_else_its_request_has() -> None:
    for lease_id in (-1, *((1 << bits) - less for bits in range(1, 63) for less in (0, 1))):
        expected = LeaseKeepAliveResponse(ID=lease_id, TTL=9).SerializeToString()
        plain = LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        padded = plain[:-1] + bytes([plain[-1] | 128, 0])
        for request in (b"", plain, padded, plain + b"\x10\x01", b"\x08\x01" + plain):
            assert encode_renewal(b"", lease_id, 9, request) == expected
