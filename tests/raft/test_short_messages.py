"""The fast path for heartbeats and acknowledgements agrees with the general codec."""

from dataclasses import replace

import pytest

from etcdpy.raft import codec
from etcdpy.raft.errors import MalformedMessage
from etcdpy.raft.messages import ConfState, Entry, Message, MessageType, Snapshot
from etcdpy.raft.short_messages import ShortMessages

ROUTE = {"to": 0xFEDC_BA98_7654_3210, "from_": 7, "term": 300}
COMMON = [
    Message(MessageType.HEARTBEAT, **ROUTE, commit=70_000, context=bytes(range(8))),
    Message(MessageType.HEARTBEAT_RESP, **ROUTE, context=bytes(range(8))),
    Message(MessageType.APP_RESP, **ROUTE, index=70_000),
]
CHANGES = [
    *({name: value} for name in ("to", "from_", "term", "index", "commit") for value in (0, 1, 1 << 63)),
    *({name: 1} for name in ("log_term", "reject_hint", "vote")),
    *({"context": bytes(size)} for size in (0, 7, 8, 9)),
    {"reject": True},
    {"snapshot": Snapshot(1, 1, ConfState())},
    {"entries": [Entry(1, 1)]},
    {"type": MessageType.VOTE},
]


def outcome(decode, data):
    try:
        return decode(data)
    except MalformedMessage as error:
        return str(error)


@pytest.mark.parametrize("common", COMMON)
def test_any_other_field_gives_the_same_bytes_and_the_same_message(common):
    encoder, decoder = ShortMessages(), ShortMessages()
    for change in CHANGES:
        for message in (common, common, replace(common, **change), replace(common, **change)):
            data = encoder.encode(message)
            assert data == codec.encode_message(message)
            assert outcome(decoder.decode, data) == outcome(codec.decode_message, data)


@pytest.mark.parametrize("common", COMMON)
@pytest.mark.parametrize("knows_route", [False, True])
def test_damaged_bytes_have_the_same_outcome(common, knows_route):
    whole = codec.encode_message(common)
    for at in range(len(whole) + 1):
        changed = [whole[:at] + bytes([byte]) + whole[at + 1 :] for byte in (0, 1, 0x80, 0xFF)]
        for data in (whole[:at], b"\0" + whole[at:], *changed):
            decoder = ShortMessages()
            if knows_route:
                decoder.decode(whole)
            assert outcome(decoder.decode, data) == outcome(codec.decode_message, data)


@pytest.mark.patches
@pytest.mark.parametrize("route", [ROUTE, {"to": 2, "from_": 1, "term": 1}])
def test_common_messages_do_not_reach_the_general_codec(monkeypatch, route):
    messages = [replace(common, **route, entries=[]) for common in COMMON]
    encoder, decoder = ShortMessages(), ShortMessages()
    for message in (messages[0], Message(MessageType.HEARTBEAT), Message(MessageType.FORGET_LEADER, 2, 3)):
        decoder.decode(codec.encode_message(message))
    monkeypatch.delattr(codec, "encode_message")
    monkeypatch.delattr(codec, "decode_message")
    assert [decoder.decode(encoder.encode(message)) for message in messages] == messages


def test_a_keepalive_does_not_admit_messages_without_a_sender():
    decoder = ShortMessages()
    decoder.decode(codec.encode_message(Message(MessageType.HEARTBEAT, term=1)))
    for message in (Message(MessageType.APP_RESP, term=1), Message(MessageType.HEARTBEAT, to=1, term=1)):
        with pytest.raises(MalformedMessage, match="without a sender"):
            decoder.decode(ShortMessages().encode(message))
