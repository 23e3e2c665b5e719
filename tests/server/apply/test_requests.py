"""Log entries are encoded and decoded as by protobuf."""

from typing import TYPE_CHECKING, Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from etcdpy.proto.wire.lenient_decoder import decode_lenient
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.server.apply.requests import decode_entry, encode_request
from etcdpy.state.auth import NO_USER, AuthInfo
from tests.support.applying import as_message, without_empty_unions
from tests.support.nested_txns import nested_put
from tests.support.tiers import examples

if TYPE_CHECKING:
    from google.protobuf.message import Message

KINDS = [field for field in InternalRaftRequest.DESCRIPTOR.fields if field.name not in ("ID", "header")]
NUMBERS = st.sampled_from([0, 1, 127, 128, 2**31 - 1])
SCALARS = {
    FieldDescriptor.TYPE_BYTES: st.binary(max_size=5) | st.just(b"v" * 200),
    FieldDescriptor.TYPE_STRING: st.sampled_from(["", "root", "Jürgen", "3.5.0"]),
    FieldDescriptor.TYPE_BOOL: st.booleans(),
    FieldDescriptor.TYPE_INT64: NUMBERS | st.sampled_from([-1, 2**63 - 1, -(2**63)]),
    FieldDescriptor.TYPE_UINT64: NUMBERS | st.sampled_from([2**63, 2**64 - 1]),
    FieldDescriptor.TYPE_ENUM: st.integers(0, 1),
}
LEVELS_MAX = 4


@st.composite
def messages(draw: st.DrawFn, message_type: type[Message], level: int = 0) -> Message:
    """Generate any message of a type from its descriptor."""
    message = message_type()
    for field in message.DESCRIPTOR.fields:
        if field.message_type is None:
            values = SCALARS[field.type]
        elif level < LEVELS_MAX:
            values = messages(GetMessageClass(field.message_type), level + 1)
        else:
            continue
        if not draw(st.booleans()):
            continue
        if field.is_repeated:
            getattr(message, field.name).extend(draw(st.lists(values, max_size=2)))
        elif field.message_type is None:
            setattr(message, field.name, draw(values))
        else:
            getattr(message, field.name).CopyFrom(draw(values))
    return message


def field_bytes(number: int, data: bytes) -> bytes:
    return encode_varint(number << 3 | 2) + encode_varint(len(data)) + data


@st.composite
def entries(draw: st.DrawFn) -> bytes:
    """Generate entries as etcd writes them, and others with repeated, unknown or reordered fields."""
    field = draw(st.sampled_from(KINDS))
    bodies = messages(GetMessageClass(field.message_type))
    header = draw(messages(RequestHeader)).SerializeToString()
    parts = [field_bytes(field.number, draw(bodies).SerializeToString()), field_bytes(100, header)]
    extra = draw(st.integers(0, 7))
    if extra == 0:
        parts.append(field_bytes(field.number, draw(bodies).SerializeToString()))
    elif extra == 1:
        parts.append(field_bytes(100, draw(messages(RequestHeader)).SerializeToString()))
    elif extra == 2:
        parts.append(b"\x08\x07")  # ID, as releases before the header wrote it
    elif extra == 3:
        parts.append(field_bytes(20_000, b"of a later release"))
    return b"".join(draw(st.permutations(parts)))


@settings(derandomize=True, deadline=None, max_examples=examples(1000))
@given(entries())
def test_entry_is_decoded_as_by_protobuf(data: bytes) -> None:
    internal = InternalRaftRequest.FromString(data)
    expected = next(field.name for field in KINDS if internal.HasField(field.name))
    decoded = decode_entry(data)
    assert decoded is not None
    kind, request, info = decoded
    assert kind == expected
    message = as_message(request)
    assert without_empty_unions(message) == without_empty_unions(getattr(internal, kind))
    assert info == AuthInfo(internal.header.username, internal.header.auth_revision)


def assert_equal(found: Any, message: Any) -> None:
    """Compare all fields and oneofs of two messages."""
    for field in message.DESCRIPTOR.fields:
        ours, theirs = getattr(found, field.name), getattr(message, field.name)
        if field.message_type is None:
            assert (list(ours) == list(theirs)) if field.is_repeated else (ours == theirs), field.name
        elif field.is_repeated:
            for one, other in zip(ours, theirs, strict=True):
                assert_equal(one, other)
        else:
            assert found.HasField(field.name) == message.HasField(field.name), field.name
            if message.HasField(field.name):
                assert_equal(ours, theirs)
    for oneof in message.DESCRIPTOR.oneofs:
        assert found.WhichOneof(oneof.name) == message.WhichOneof(oneof.name)


@settings(derandomize=True, deadline=None, max_examples=examples(1000))
@given(st.data())
def test_lenient_decoder_gives_the_same_values_as_protobuf(data: st.DataObject) -> None:
    message_type = GetMessageClass(data.draw(st.sampled_from(KINDS)).message_type)
    # Two serialized messages in a row are decoded as one, merged.
    parts = data.draw(st.lists(messages(message_type), min_size=1, max_size=2))
    encoded = b"".join(part.SerializeToString() for part in parts)
    assert_equal(decode_lenient(message_type, encoded), message_type.FromString(encoded))


@given(st.binary(max_size=30))
def test_lenient_decoder_refuses_malformed_messages(data: bytes) -> None:
    try:
        decode_lenient(pb.TxnRequest, data)
    except DecodeError:
        with pytest.raises(DecodeError):
            pb.TxnRequest.FromString(data)


@settings(derandomize=True, deadline=None)
@given(key=st.binary(max_size=300), request_id=st.integers(1, 2**64 - 1), user=st.sampled_from(["", "root"]))
def test_request_is_encoded_as_by_protobuf(key: bytes, request_id: int, user: str) -> None:
    put = pb.PutRequest(key=key, value=b"v")
    revision = 7 if user else 0
    encoded = encode_request("put", put.SerializeToString(), request_id, user, revision)
    expected = InternalRaftRequest(put=put)
    expected.header.ID = request_id
    expected.header.username = user
    expected.header.auth_revision = revision
    assert encoded == expected.SerializeToString(deterministic=True)


def test_names_that_are_not_utf8_are_decoded_unchanged() -> None:
    role = field_bytes(1, b"r\xff")
    decoded = decode_entry(encode_request("auth_role_add", role, 1, "u\udcfe", 3))
    assert decoded is not None
    assert decoded[1].name == "r\udcff"
    assert decoded[2] == AuthInfo("u\udcfe", 3)


@pytest.mark.parametrize("levels", [49, 50, 51, 129, 20_000])
def test_txn_of_any_depth_is_decoded(levels: int) -> None:
    decoded = decode_entry(encode_request("txn", nested_put(levels), 1))
    assert decoded is not None
    kind, request, info = decoded
    assert (kind, info) == ("txn", NO_USER)
    for _ in range(levels - 1):
        request = request.branch(True)[0]
    assert request.branch(True)[0].key == b"deep"


@pytest.mark.parametrize(
    "data",
    [
        b"\xff\xff\xff",
        InternalRaftRequest(ID=5).SerializeToString(),
        InternalRaftRequest(header=RequestHeader(ID=5)).SerializeToString() + field_bytes(20_000, b""),
        field_bytes(100, b"\x08\x05") + field_bytes(4, b"\x0a\x05k"),
    ],
    ids=["garbage", "no request", "a request of a later release", "a malformed put"],
)
def test_entry_that_cannot_be_applied_is_a_decode_error(data: bytes) -> None:
    with pytest.raises(DecodeError):
        decode_entry(data)
