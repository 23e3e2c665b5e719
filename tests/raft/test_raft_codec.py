"""The raftpb codec: round trips, the exact bytes that etcd writes, and malformed data."""

from typing import TYPE_CHECKING

import pytest
from google.protobuf.message import DecodeError
from hypothesis import example, given, settings
from hypothesis import strategies as st

from etcdpy.proto import raft_pb2
from etcdpy.raft import codec
from etcdpy.raft.errors import MalformedMessage
from etcdpy.raft.fast_decoding import fast_decode_entry, fast_decode_message
from etcdpy.raft.messages import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
)
from tests.support.tiers import examples

if TYPE_CHECKING:
    from collections.abc import Callable

thorough = settings(derandomize=True, max_examples=examples(200), deadline=None)

U64 = st.integers(0, 2**64 - 1)
COUNT = st.one_of(st.integers(0, 300), st.integers(0, codec.NUMBER_MAX - 1))
ID = st.integers(1, 2**64 - 1)
DATA = st.one_of(st.binary(max_size=40), st.just(b"x" * 5000))
ENTRIES = st.builds(Entry, U64, U64, st.sampled_from(EntryType), DATA)
HARD_STATES = st.builds(HardState, U64, U64, U64)
CONF_CHANGES = st.builds(ConfChange, st.sampled_from(ConfChangeType), U64, DATA, U64)


@st.composite
def conf_states(draw: st.DrawFn) -> ConfState:
    ids = draw(st.lists(ID, min_size=4, max_size=9, unique=True))
    cut = draw(st.integers(1, 3))
    return ConfState(ids[:cut], ids[cut + 1 :])


SNAPSHOTS = st.builds(Snapshot, COUNT.filter(bool), COUNT, conf_states(), DATA)


@st.composite
def messages(draw: st.DrawFn) -> Message:
    kind = draw(st.sampled_from(MessageType))
    term, index = draw(COUNT.filter(bool)), draw(COUNT)
    count = 1 if kind in (MessageType.READ_INDEX, MessageType.READ_INDEX_RESP) else draw(st.integers(1, 3))
    entries = draw(st.lists(ENTRIES, min_size=count, max_size=count))
    if kind is MessageType.APP:
        entries = [Entry(term, index + 1 + n, e.type, e.data) for n, e in enumerate(entries)]
    return Message(
        kind,
        to=draw(ID),
        from_=draw(ID),
        term=term,
        log_term=draw(st.integers(0, term)),
        index=index,
        entries=entries,
        commit=draw(U64),
        vote=draw(U64),
        snapshot=draw(SNAPSHOTS) if kind is MessageType.SNAP else None,
        reject=draw(st.booleans()),
        reject_hint=draw(U64),
        context=draw(DATA),
    )


# ---- round trips


@thorough
@given(ENTRIES)
def test_an_entry_survives_encoding_and_decoding(entry: Entry) -> None:
    assert codec.decode_entry(codec.encode_entry(entry)) == entry
    assert entry.encoded == codec.encode_entry(entry)


@thorough
@given(messages())
def test_a_message_survives_encoding_and_decoding(message: Message) -> None:
    decoded = codec.decode_message(codec.encode_message(message))
    assert decoded == message
    assert codec.encode_message(decoded) == codec.encode_message(message)


@thorough
@given(messages(), st.lists(st.tuples(st.integers(0, 150), st.binary(max_size=2)), max_size=2))
def test_the_fast_path_decodes_as_protobuf_or_not_at_all(message, changes):
    for data, decode, general in (
        (codec.encode_message(message), fast_decode_message, general_message),
        (
            codec.encode_entry(message.entries[0]),
            lambda data: fast_decode_entry(data, 0, len(data)),
            general_entry,
        ),
    ):
        assert message.snapshot is not None or decode(data) == general(data)
        for place, replacement in changes:
            data = data[: place % len(data)] + replacement + data[place % len(data) + 1 :]
        decoded = decode(data)
        assert decoded is None or decoded == general(data)


def general_message(data):
    return codec._message(raft_pb2.Message.FromString(data))


def general_entry(data):
    return codec._entry(raft_pb2.Entry.FromString(data))


@thorough
@given(HARD_STATES, SNAPSHOTS, CONF_CHANGES)
def test_states_snapshots_and_changes_survive_encoding_and_decoding(
    state: HardState, snapshot: Snapshot, change: ConfChange
) -> None:
    parsed = raft_pb2.HardState.FromString(codec.encode_hard_state(state))
    assert HardState(parsed.term, parsed.vote, parsed.commit) == state
    assert codec.snapshot_from_pb(raft_pb2.Snapshot.FromString(codec.encode_snapshot(snapshot))) == snapshot
    assert codec.decode_conf_change(codec.encode_conf_change(change)) == change


@thorough
@given(st.lists(ENTRIES, max_size=12), st.integers(0, 2**63), st.integers(0, 2**40))
def test_entries_are_encoded_together_as_each_would_be_alone(
    entries: list[Entry], first: int, term: int
) -> None:
    for offset, entry in enumerate(entries[::2]):
        entry.index, entry.term = first + offset, term
    alone = [codec.encode_entry(Entry(e.term, e.index, e.type, e.data)) for e in entries]
    codec.encode_entries(entries)
    assert [entry.encoded for entry in entries] == alone


def test_an_encoded_entry_is_not_encoded_again() -> None:
    entry = Entry(1, 1, EntryType.NORMAL, b"x", encoded=b"kept")
    codec.encode_entries([entry])
    assert codec.encode_entry(entry) == b"kept"


# ---- the exact bytes


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (Entry(0, 0), "080010001800"),
        (Entry(1, 2, EntryType.NORMAL, b"ab"), "08001001180222026162"),
        (Entry(300, 127, EntryType.CONF_CHANGE), "080110ac02187f"),
        (Entry(1, 128, EntryType.CONF_CHANGE), "08011001188001"),
        (Entry(1, 16384, EntryType.NORMAL, b"z"), "0800100118808001" + "22017a"),
    ],
)
def test_every_number_of_an_entry_is_written_and_data_only_if_there_is_any(
    entry: Entry, expected: str
) -> None:
    assert codec.encode_entry(entry).hex() == expected


def test_every_number_of_a_message_is_written_even_if_it_is_zero() -> None:
    message = Message(MessageType.HEARTBEAT, to=2, from_=1, term=3, commit=4)
    expected = "0808100218012003280030004004500058006800"
    assert codec.encode_message(message).hex() == expected
    with_context = Message(MessageType.HEARTBEAT, to=2, from_=1, term=3, commit=4, context=b"c")
    assert codec.encode_message(with_context).hex() == expected[:-4] + "620163" + "6800"


def test_a_hard_state_conf_state_and_change_are_encoded_like_by_etcd() -> None:
    assert codec.encode_hard_state(HardState()).hex() == "080010001800"
    assert codec.encode_conf_state(ConfState([1, 2], [3])).hex() == "0801080210032800"
    assert codec.encode_conf_change(ConfChange()).hex() == "080010001800"


@thorough
@given(messages())
def test_protobuf_decodes_our_messages(message: Message) -> None:
    parsed = raft_pb2.Message.FromString(codec.encode_message(message))
    assert (int(parsed.type), parsed.to, parsed.term, parsed.commit) == (
        message.type, message.to, message.term, message.commit,
    )  # fmt: skip
    assert [entry.SerializeToString() for entry in parsed.entries] == [e.encoded for e in message.entries]


# ---- garbage


DECODERS = (
    codec.decode_entry,
    codec.decode_message,
    codec.decode_conf_change,
)


@thorough
@given(st.binary(max_size=60))
@example(b"\xff")
@example(b"\x08")
def test_garbage_parses_or_raises_malformed_message_and_nothing_else(data: bytes) -> None:
    for decode in DECODERS:
        try:
            decode(data)
        except MalformedMessage:
            pass


@thorough
@given(messages(), st.data())
def test_a_damaged_message_parses_or_raises_malformed_message(message: Message, data: st.DataObject) -> None:
    encoded = bytearray(codec.encode_message(message))
    position = data.draw(st.integers(0, len(encoded) - 1))
    encoded[position] ^= data.draw(st.integers(1, 255))
    for damaged in (bytes(encoded), bytes(encoded[:position])):
        try:
            codec.decode_message(damaged)
        except MalformedMessage:
            pass


def test_truncated_bytes_are_malformed() -> None:
    for decode in DECODERS:
        with pytest.raises(MalformedMessage):
            decode(b"\x0a\x05ab")


def app(*entries: Entry, term: int = 5, log_term: int = 3, index: int = 7) -> Message:
    return Message(
        MessageType.APP, to=1, from_=2, term=term, log_term=log_term, index=index, entries=list(entries)
    )


@pytest.mark.parametrize(
    "message",
    [
        app(Entry(4, 9)),
        app(Entry(4, 8), Entry(4, 8)),
        app(Entry(2, 8)),
        app(Entry(6, 8)),
        app(Entry(5, 8), Entry(4, 9)),
        app(term=0),
        app(term=codec.NUMBER_MAX),
        app(index=codec.NUMBER_MAX),
        Message(MessageType.APP, to=1, term=1),
        Message(MessageType.SNAP, to=1, from_=2, term=5),
        Message(MessageType.SNAP, to=1, from_=2, term=5, snapshot=Snapshot(0, 0, ConfState([1]))),
        Message(
            MessageType.SNAP, to=1, from_=2, term=5, snapshot=Snapshot(codec.NUMBER_MAX, 1, ConfState([1]))
        ),
        Message(MessageType.SNAP, to=1, from_=2, term=5, snapshot=Snapshot(5, 1, ConfState([1, 2], [2]))),
        Message(MessageType.PROP, to=1, from_=2),
        Message(MessageType.READ_INDEX, to=1, from_=2),
        Message(MessageType.READ_INDEX_RESP, to=1, from_=2, term=1, entries=[Entry(0, 0), Entry(0, 0)]),
        Message(MessageType.VOTE, to=1, from_=2),
    ],
)
def test_messages_that_no_correct_member_sends_are_malformed(message: Message) -> None:
    with pytest.raises(MalformedMessage):
        codec.decode_message(codec.encode_message(message))


def test_a_keep_alive_of_a_connection_is_accepted() -> None:
    assert codec.decode_message(codec.encode_message(Message(MessageType.HEARTBEAT))).to == 0


@pytest.mark.parametrize(
    ("decode", "data"),
    [
        (codec.decode_conf_change, b"\x08\x01\x10\x09\x18\x05"),
        (codec.decode_entry, b"\x08\x03\x10\x01\x18\x01"),
    ],
)
def test_an_unknown_type_is_refused_and_not_replaced_by_the_default(
    decode: Callable[[bytes], object], data: bytes
) -> None:
    with pytest.raises(MalformedMessage):
        decode(data)


def test_a_message_of_an_unknown_type_is_decoded_as_a_local_one() -> None:
    assert codec.decode_message(b"\x08\x63\x10\x01\x18\x02\x20\x01").type is MessageType.HUP


@pytest.mark.parametrize("kind", [raft_pb2.MsgApp, raft_pb2.MsgProp])
def test_an_entry_of_joint_consensus_is_refused(kind):
    entry = raft_pb2.Entry(Type=raft_pb2.EntryConfChangeV2, Term=1, Index=1, Data=b"\x08\x00")
    message = raft_pb2.Message(type=kind, to=1, term=1, entries=[entry], **{"from": 2})
    for decode, encoded in ((codec.decode_entry, entry), (codec.decode_message, message)):
        with pytest.raises(MalformedMessage, match="joint consensus is not supported"):
            decode(encoded.SerializeToString())


@pytest.mark.parametrize("fields", [{"voters_outgoing": [2]}, {"learners_next": [2]}, {"auto_leave": True}])
def test_a_joint_configuration_is_refused(fields):
    snapshot = raft_pb2.Snapshot(metadata={"index": 5, "term": 1, "conf_state": {"voters": [1], **fields}})
    with pytest.raises(MalformedMessage, match="joint configuration"):
        codec.snapshot_from_pb(snapshot)


def test_a_padded_length_gets_the_verdict_of_protobuf():
    """protobuf 6.31 accepts it, and protobuf 7 does not."""
    heartbeat = codec.encode_message(Message(MessageType.HEARTBEAT, to=1, from_=2, term=1))
    assert codec.decode_message(heartbeat + b"\x62\x01x").context == b"x"
    padded = heartbeat + b"\x62\x81" + b"\x80" * 8 + b"\x00x"
    try:
        raft_pb2.Message.FromString(padded)
    except DecodeError:
        with pytest.raises(MalformedMessage):
            codec.decode_message(padded)
    else:
        assert codec.decode_message(padded).context == b"x"


def test_stored_entries_are_decoded_and_keep_their_bytes():
    entries = [Entry(1, 1, EntryType.NORMAL, b"a"), Entry(2, 2)]
    stored = [codec.encode_entry(entry) for entry in entries]
    decoded = codec.decode_entries(stored)
    assert (decoded, [entry.encoded for entry in decoded]) == (entries, stored)


def test_a_field_must_end_inside_its_entry():
    term = b"\x10\x01"
    assert fast_decode_entry(term, 0, 2) == Entry(1, 0)
    assert fast_decode_entry(term, 0, 1) is None
