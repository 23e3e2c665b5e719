"""The fast decoder reads usual messages itself. Comparisons with protobuf would also pass if it never did."""

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.raft import codec
from etcdpy.raft.fast_decoding import fast_decode_entry, fast_decode_message
from etcdpy.raft.messages import Entry, EntryType, Message, MessageType


def test_all_fields_are_decoded_without_protobuf() -> None:
    entries = [
        Entry(1, 127),
        Entry(2, 128),
        Entry(2, 129, EntryType.CONF_CHANGE, b"a"),
        Entry(2, 256, data=b"b"),
    ]
    codec.encode_entries(entries)
    message = Message(
        MessageType.APP, 2, 3, 4, 5, 6, entries, 7, vote=8, reject=True, reject_hint=9, context=b"c"
    )
    assert fast_decode_message(codec.encode_message(message)) == message


def test_omitted_fields_are_zero() -> None:
    data = raft_pb2.Message(entries=[{}]).SerializeToString()
    assert fast_decode_message(data) == Message(MessageType.HUP, entries=[Entry(0, 0)])
    assert fast_decode_message(raft_pb2.Message(context=b"cut").SerializeToString()[:-1]) is None


@pytest.mark.parametrize("data", [b"\x2a\x01x", b"\x22\x02x", b"\x10", b"\x08\x07", b"\x10\x80"])
def test_unknown_and_truncated_fields_of_an_entry_are_left_to_protobuf(data: bytes) -> None:
    assert fast_decode_entry(data, 0, len(data)) is None
