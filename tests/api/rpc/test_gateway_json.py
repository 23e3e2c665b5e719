"""The JSON mapping of the gateway: encoding, decoding, malformed input and streams of objects."""

import json
import random
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.api.rpc.http.gateway_json import (
    STEP_BYTES,
    JsonSplitter,
    MalformedJson,
    decode,
    encode,
    encode_in_steps,
    to_json,
)
from etcdpy.proto import election_pb2, lock_pb2, rpc_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import Event, KeyValue
from tests.api.rpc.random_messages import MESSAGE_TYPES, random_message
from tests.support.tiers import examples

if TYPE_CHECKING:
    from google.protobuf.message import Message

INT64 = st.integers(-(1 << 63), (1 << 63) - 1)


def decode_to(text: str | bytes, message_type: Any = pb.RangeRequest) -> Any:
    message = message_type()
    decode(text.encode() if isinstance(text, str) else text, message)
    return message


def decode_error(text: str | bytes, message_type: Any = pb.RangeRequest) -> str:
    with pytest.raises(MalformedJson) as caught:
        decode_to(text, message_type)
    return str(caught.value)


def library_json(message: Message) -> bytes:
    fields = json_format.MessageToDict(message, preserving_proto_field_name=True)
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode()


def json_object(name: str, value: str) -> str:
    """Return an object with one member. The value is JSON text."""
    return f'{{"{name}":{value}}}'


def test_defaults_are_omitted_and_64_bit_numbers_are_strings() -> None:
    header = pb.ResponseHeader(cluster_id=(1 << 64) - 1, revision=7)
    response = pb.RangeResponse(header=header, kvs=[KeyValue(key=b"a", version=1)], count=1)
    assert encode(response) == (
        '{"header":{"cluster_id":"18446744073709551615","revision":"7"},'
        '"kvs":[{"key":"YQ==","version":"1"}],"count":"1"}'
    )
    assert encode(pb.RangeResponse(more=True)) == '{"more":true}'
    assert encode(pb.HashKVResponse(hash=4_000_000_000)) == '{"hash":4000000000}'
    assert encode(pb.LeaseGrantResponse(ID=-5, error="x")) == '{"ID":"-5","error":"x"}'


def test_fields_with_presence_enums_and_strings_are_encoded() -> None:
    operation = pb.ResponseOp(response_put=pb.PutResponse())
    assert encode(pb.TxnResponse(responses=[operation])) == '{"responses":[{"response_put":{}}]}'
    assert encode(Event(type=Event.DELETE)) == '{"type":"DELETE"}'
    alarms = [pb.AlarmMember(memberID=1, alarm=pb.NOSPACE), pb.AlarmMember(alarm=77)]  # type: ignore[arg-type]
    assert encode(pb.AlarmResponse(alarms=alarms)) == (
        '{"alarms":[{"memberID":"1","alarm":"NOSPACE"},{"alarm":77}]}'
    )
    compare = pb.Compare(version=0)
    assert encode(compare) == '{"version":"0"}'
    member = pb.Member(name='é"\\\n<>', peerURLs=["http://a:1"])
    assert json.loads(encode(member)) == {"name": 'é"\\\n<>', "peerURLs": ["http://a:1"]}
    assert '"é' in encode(member)


def test_large_messages_are_encoded_in_steps() -> None:
    keys = [KeyValue(key=b"%d" % number, value=bytes(100)) for number in range(1000)]
    found = pb.RangeResponse(header=pb.ResponseHeader(revision=5), kvs=keys, count=1000)
    large_value = pb.RangeResponse(kvs=[KeyValue(value=bytes(2 * STEP_BYTES), lease=1), KeyValue(version=1)])
    operations = [pb.ResponseOp(response_range=one) for one in (found, pb.RangeResponse(), large_value)]
    txn = pb.TxnResponse(succeeded=True, responses=operations)
    lease_keys = pb.LeaseTimeToLiveResponse(ID=1, keys=[bytes(100)] * 1000)
    messages = (found, large_value, txn, lease_keys, pb.RangeResponse())
    # A second header, and `more` with its default.
    unusual = found.SerializeToString() + b"\x0a\x02\x08\x01\x18\x00"
    for kind, data in [*((type(one), one.SerializeToString()) for one in messages), (type(found), unusual)]:
        steps = list(encode_in_steps(kind, data, 0, len(data)))
        assert b"".join(steps) == library_json(kind.FromString(data))
        assert max(map(len, steps)) < 4 * STEP_BYTES
        assert len(steps) > len(data) // STEP_BYTES


def test_each_message_type_has_the_json_of_protobufs_library() -> None:
    chance = random.Random(1)
    for kind in 5 * MESSAGE_TYPES:
        message = random_message(kind, chance)
        text = to_json(kind, message.SerializeToString())
        assert text == library_json(message)
        assert decode_to(text, kind) == message


def test_unusual_and_malformed_encodings_are_read_as_protobuf_reads_them() -> None:
    chance = random.Random(2)
    for kind in 10 * MESSAGE_TYPES:
        data = bytearray().join(
            random_message(kind, chance).SerializeToString() for _ in chance.choice(("a", "ab"))
        )
        if data and chance.random() < 0.7:
            place = chance.randrange(len(data))
            data[place : place + chance.randrange(3)] = chance.choice(
                (b"\0", b"\xff" * 9, chance.randbytes(1))
            )
        try:
            expected = library_json(kind.FromString(bytes(data)))
        except DecodeError:
            with pytest.raises(DecodeError):
                to_json(kind, bytes(data))
        else:
            assert to_json(kind, bytes(data)) == expected


def test_negative_length_is_no_endless_loop() -> None:
    with pytest.raises(DecodeError):
        to_json(pb.LeaseTimeToLiveResponse, b"\x2a\xf5" + 8 * b"\xff" + b"\x01")


@pytest.mark.patches
def test_steps_of_any_size_give_the_same_json(monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(3)
    for kind in 3 * MESSAGE_TYPES:
        monkeypatch.setattr("etcdpy.api.rpc.http.gateway_json.STEP_BYTES", chance.randrange(40))
        data = random_message(kind, chance).SerializeToString()
        assert b"".join(encode_in_steps(kind, data, 0, len(data))) == to_json(kind, data)


def test_fields_are_declared_in_the_order_of_their_numbers() -> None:
    """etcd uses the order of declaration, and `encode` that of the numbers."""
    for module in (rpc_pb2, lock_pb2, election_pb2):
        for message in module.DESCRIPTOR.message_types_by_name.values():
            numbers = [field.number for field in message.fields]
            if not message.name.endswith("Request") and message.name != "Compare":
                assert numbers == sorted(numbers), message.full_name


def test_both_field_names_are_accepted_and_unknown_ones_ignored() -> None:
    assert decode_to('{"range_end":"YQ=="}') == decode_to('{"rangeEnd":"YQ==","other":[{"a":null}]}')
    assert decode_to('{"range_end":"YQ=="}') == pb.RangeRequest(range_end=b"a")


@pytest.mark.parametrize("text", ["", "  \n", "{}", '{"key":null,"limit":null}', '{"x":1e999}'])
def test_empty_text_and_nulls_leave_the_message_empty(text: str) -> None:
    assert decode_to(text) == pb.RangeRequest()


@pytest.mark.parametrize("text", ["7", '"7"', "7.0", "70e-1", '"0.7e1"', "0.7E+1", "7.000000"])
def test_integers_are_accepted_in_any_notation(text: str) -> None:
    assert decode_to(json_object("limit", text)).limit == 7


@pytest.mark.parametrize(
    "text",
    [
        *(
            "7.5",
            '"7x"',
            '""',
            "true",
            '" 7"',
            "1e400",
            '"1e999999999"',
            "9223372036854775808",
            "[7]",
            '"NaN"',
        ),
        *(
            "1e" + "9" * 30,
            "9" * 5000,
            '"-9223372036854775809"',
            '"Infinity"',
            '"0x7"',
            '"7_0"',
            '"\u0667"',
            '"+7"',
            '"1."',
        ),
    ],
)
def test_invalid_int64_is_rejected(text: str) -> None:
    assert decode_error(json_object("limit", text)).startswith("invalid value for int64 field limit")


def test_enums_and_unsigned_numbers_are_decoded() -> None:
    assert decode_to('{"sort_order":2}').sort_order == 2
    assert decode_to('{"sort_order":"DESCEND"}').sort_order == 2
    assert decode_to('{"sort_order":99}').sort_order == 99
    assert decode_to('{"sort_order":"UNHEARD_OF"}').sort_order == 0
    assert "SortOrder field sort_order" in decode_error('{"sort_order":2147483648}')
    assert decode_to('{"ID":18446744073709551615}', pb.MemberRemoveRequest).ID == (1 << 64) - 1
    assert "uint64 field ID" in decode_error('{"ID":-1}', pb.MemberRemoveRequest)
    assert decode_to('{"filters":["NODELETE",0,"WHAT"]}', pb.WatchCreateRequest).filters == [1, 0]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("+/8=", b"\xfb\xff"),
        ("-_8=", b"\xfb\xff"),
        ("+/8", b"\xfb\xff"),
        ("-_8", b"\xfb\xff"),
        ("", b""),
        ("YWJj", b"abc"),
        (r"YWJj\r\nYWI", b"abcab"),
        (r"YWJj\r\nYWI=\r\n", b"abcab"),
    ],
)
def test_base64_with_both_alphabets_and_line_breaks_is_accepted(text: str, value: bytes) -> None:
    assert decode_to(json_object("key", f'"{text}"')).key == value


@pytest.mark.parametrize(
    "text",
    [
        *('"+_8="', '"YQ="', '"YQ=a"', '"Y"', '"YQ==YQ=="', '"Y Q"', "7", "[]", '"é"'),
        *(r'"YWJj\nYQ=="', r'"YWE\n"', r'"YWJj\r\n\nYWJj="'),
    ],
)
def test_invalid_base64_is_rejected(text: str) -> None:
    assert decode_error(json_object("key", text)).startswith("invalid value for bytes field key")


@pytest.mark.parametrize("text", ['"true"', "1", "0", "{}"])
def test_invalid_boolean_is_rejected(text: str) -> None:
    assert decode_error(json_object("serializable", text)).startswith("invalid value for bool field")


def test_only_one_field_of_a_oneof_may_be_set() -> None:
    operation = decode_to('{"requestPut":{"key":"YQ=="},"request_range":null}', pb.RequestOp)
    assert operation.WhichOneof("request") == "request_put"
    assert decode_to('{"request_range":{}}', pb.RequestOp).WhichOneof("request") == "request_range"
    assert decode_to('{"version":0}', pb.Compare).WhichOneof("target_union") == "version"
    text = decode_error('{"version":1,"value":"YQ=="}', pb.Compare)
    assert text == 'error parsing "value", oneof target_union is already set'


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('{"key":"YQ==","key":"YQ=="}', 'duplicate field "key"'),
        ('{"range_end":"","rangeEnd":""}', 'duplicate field "rangeEnd"'),
        ("[]", "proto: syntax error (line 1:1): unexpected token ["),
        ("7", "proto: syntax error (line 1:1): unexpected token 7"),
        (" true", "proto: syntax error (line 1:1): unexpected token true"),
        ("null", "proto: syntax error (line 1:1): unexpected token null"),
        ('"a"', 'proto: syntax error (line 1:1): unexpected token "a"'),
        ("{", "unexpected EOF"),
        ('{"key":"YQ', "unexpected EOF"),
        ('{"limit":NaN}', "syntax error: invalid value NaN"),
        (b'{"key":"\xff"}', "invalid UTF-8"),
        ("[" * 100_000, "exceeded max depth"),
        ('{"a":' * 100_000, "exceeded max depth"),
    ],
)
def test_malformed_json_is_rejected_with_etcds_text(text: str | bytes, words: str) -> None:
    assert decode_error(text) == words


def test_invalid_field_values_are_rejected() -> None:
    assert "lone" not in decode_error('{"name":"\\ud800"}', pb.AuthUserAddRequest)
    assert decode_error('{"name":7}', pb.AuthUserAddRequest) == "invalid value for string field name: 7"
    assert "not an array" in decode_error('{"peerURLs":"a"}', pb.MemberAddRequest)
    assert "unexpected null" in decode_error('{"compare":[null]}', pb.TxnRequest)
    deep = '{"success":[{"request_txn":' * 500 + "{}" + "}]}" * 500
    assert decode_error(deep, pb.TxnRequest) == "exceeded max depth"


def test_text_after_the_first_value_is_ignored() -> None:
    assert decode_to('{"key":"YQ=="} rubbish').key == b"a"


KEY_VALUES = st.builds(
    KeyValue,
    key=st.binary(max_size=20),
    value=st.binary(max_size=20),
    create_revision=INT64,
    mod_revision=INT64,
    version=INT64,
    lease=INT64,
)
RESPONSES = st.one_of(
    st.builds(
        pb.RangeResponse,
        header=st.builds(pb.ResponseHeader, cluster_id=st.integers(0, (1 << 64) - 1), revision=INT64),
        kvs=st.lists(KEY_VALUES, max_size=3),
        more=st.booleans(),
        count=INT64,
    ),
    st.builds(
        pb.WatchResponse,
        watch_id=INT64,
        created=st.booleans(),
        cancel_reason=st.text(max_size=10),
        events=st.lists(
            st.builds(Event, type=st.sampled_from((0, 1)), kv=KEY_VALUES, prev_kv=KEY_VALUES), max_size=3
        ),
    ),
    st.builds(
        pb.StatusResponse, version=st.text(max_size=10), errors=st.lists(st.text(max_size=9), max_size=3)
    ),
    st.builds(pb.Compare, key=st.binary(max_size=4), create_revision=INT64),
)


@pytest.mark.release
@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(message=RESPONSES)
def test_mapping_equals_that_of_protobuf(message: Message) -> None:
    text = encode(message)
    theirs = json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert json.loads(text) == theirs
    assert decode_to(text, type(message)) == message
    assert decode_to(json_format.MessageToJson(message), type(message)) == message


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(
    data=st.one_of(
        st.binary(max_size=60), st.text(alphabet='{}[]":,0123456789eE.-abkeylimtrunsf\\ ', max_size=60)
    )
)
def test_any_input_is_decoded_or_raises_malformed_json(data: str | bytes) -> None:
    try:
        assert isinstance(decode_to(data, pb.TxnRequest), pb.TxnRequest)
    except MalformedJson:
        pass


BODY = b' {"a":"}\\"{"} \n{"b":[{"c":"\\\\"}]}{}{"d":{"e":[1,2]}}\t'
VALUES = [b'{"a":"}\\"{"}', b'{"b":[{"c":"\\\\"}]}', b"{}", b'{"d":{"e":[1,2]}}']


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(cuts=st.lists(st.integers(0, len(BODY)), max_size=8))
def test_objects_are_split_from_pieces_of_any_size(cuts: list[int]) -> None:
    splitter = JsonSplitter(1000)
    places = [0, *sorted(cuts), len(BODY)]
    found = []
    for start, end in pairwise(places):
        found += splitter.feed(BODY[start:end])
    assert found == VALUES
    assert not list(splitter.feed(b""))
    assert splitter.is_empty


def test_splitter_rejects_values_that_are_not_objects() -> None:
    for body in (b"x", b"{} 7", b"[]", b"{}}"):
        with pytest.raises(MalformedJson, match="looking for beginning of value"):
            list(JsonSplitter(100).feed(body))
    values = JsonSplitter(100).feed(b"{}x")
    assert next(values) == b"{}"
    with pytest.raises(MalformedJson):
        next(values)
    splitter = JsonSplitter(10)
    assert list(splitter.feed(b'{"aaaa":')) == []
    assert not splitter.is_empty
    with pytest.raises(MalformedJson, match="larger than max 10"):
        list(splitter.feed(b'"bbbb'))
