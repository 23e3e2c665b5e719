"""Convert the dataclasses of `messages` to raftpb bytes and back.

Encoding is hand-written because the bytes must match etcd's, which include every numeric field even if it is
zero. The protobuf library can do that only by setting each field, which is four times slower. An entry is
encoded once, and the WAL and all peers share the bytes.

`fast_decoding` decodes common entries and messages, and protobuf decodes the rest. `check_message` then
validates the content, for example that the entries of an append are consecutive. It raises
`MalformedMessage`, so the core can rely on assertions.
"""

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as PbMessage
from google.protobuf.unknown_fields import UnknownFieldSet

from etcdpy.proto import raft_pb2
from etcdpy.proto.wire.protobuf import encode_field, encode_varint

from .errors import MalformedMessage
from .fast_decoding import ENTRY_TYPES, MESSAGE_TYPES, fast_decode_entry, fast_decode_message
from .messages import (
    FORWARDED_TYPES,
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

NUMBER_MAX: Final = 1 << 63
"""Upper limit for decoded terms and indexes, so that incrementing them cannot overflow 64 bits."""


# Looking up a byte is faster than formatting it.
_BYTES: Final = tuple(bytes((value,)) for value in range(256))
# Cached because all messages carry the same few member IDs, and 64-bit varints are slow to encode.
_encode_id: Final = lru_cache(64)(encode_varint)


# ---- encoding


def encode_entries(entries: Iterable[Entry]) -> int:
    """Fill in `encoded` for the entries that lack it. Return the total encoded size of all entries."""
    size = 0
    for entry in entries:
        if not entry.encoded:
            term = encode_varint(entry.term)
            head = b"\x08%b\x10%b\x18%b" % (_BYTES[entry.type], term, encode_varint(entry.index))
            data = entry.data
            entry.encoded = b"%b\x22%b%b" % (head, encode_varint(len(data)), data) if data else head
        size += len(entry.encoded)
    return size


def encode_entry(entry: Entry) -> bytes:
    if not entry.encoded:
        encode_entries((entry,))
    return entry.encoded


def encode_message(message: Message) -> bytes:
    parts = [
        b"\x08%b\x10%b\x18%b\x20%b\x28%b\x30%b"
        % (
            encode_varint(message.type),
            _encode_id(message.to),
            _encode_id(message.from_),
            encode_varint(message.term),
            encode_varint(message.log_term),
            encode_varint(message.index),
        )
    ]
    for entry in message.entries:
        encoded = entry.encoded or encode_entry(entry)
        parts.append(encode_field(b"\x3a", encoded))
    parts.append(b"\x40%b" % encode_varint(message.commit))
    if message.snapshot is not None:
        parts.append(encode_field(b"\x4a", encode_snapshot(message.snapshot)))
    parts.append(b"\x50%b\x58%b" % (_BYTES[message.reject], encode_varint(message.reject_hint)))
    if message.context:
        parts.append(encode_field(b"\x62", message.context))
    parts.append(b"\x68%b" % encode_varint(message.vote))
    return b"".join(parts)


def encode_hard_state(state: HardState) -> bytes:
    return _encode_term_and_vote(state.term, state.vote) + encode_varint(state.commit)


@lru_cache(maxsize=1)
def _encode_term_and_vote(term: int, vote: int) -> bytes:
    """Encode the hard state, except for the commit index value. Cached, since only elections change it."""
    return b"\x08%b\x10%b\x18" % (encode_varint(term), encode_varint(vote))


def encode_conf_state(state: ConfState) -> bytes:
    parts = [b"\x08" + encode_varint(id_) for id_ in state.voters]
    parts += [b"\x10" + encode_varint(id_) for id_ in state.learners]
    return b"".join(parts) + b"\x28\x00"  # etcd always writes `auto_leave`


def encode_snapshot(snapshot: Snapshot) -> bytes:
    metadata = b"%b\x10%b\x18%b" % (
        encode_field(b"\x0a", encode_conf_state(snapshot.conf_state)),
        encode_varint(snapshot.index),
        encode_varint(snapshot.term),
    )
    data = encode_field(b"\x0a", snapshot.data) if snapshot.data else b""
    return data + encode_field(b"\x12", metadata)


def encode_conf_change(change: ConfChange) -> bytes:
    head = b"\x08%b\x10%b\x18%b" % (
        encode_varint(change.id),
        encode_varint(change.type),
        encode_varint(change.node_id),
    )
    return head + (encode_field(b"\x22", change.context) if change.context else b"")


# ---- decoding


def decode_entry(data: bytes) -> Entry:
    return fast_decode_entry(data, 0, len(data)) or _entry(_parse(raft_pb2.Entry.FromString, data))


def decode_entries(encoded: Iterable[bytes]) -> list[Entry]:
    """Decode the entries of a stored log. Each keeps its bytes in `encoded`."""
    entries = []
    for data in encoded:
        entry = decode_entry(data)
        entry.encoded = data
        entries.append(entry)
    return entries


def decode_message(data: bytes) -> Message:
    message = fast_decode_message(data) or _message(_parse(raft_pb2.Message.FromString, data))
    check_message(message)
    return message


def decode_conf_change(data: bytes) -> ConfChange:
    parsed = _parse(raft_pb2.ConfChange.FromString, data)
    _refuse_unknown(parsed, 2)
    return ConfChange(ConfChangeType(parsed.type), parsed.node_id, parsed.context, parsed.id)


def _conf_state(parsed: raft_pb2.ConfState) -> ConfState:
    if parsed.voters_outgoing or parsed.learners_next or parsed.auto_leave:
        raise MalformedMessage("the snapshot has a joint configuration, which is not supported")
    state = ConfState(list(parsed.voters), list(parsed.learners))
    if not set(state.voters).isdisjoint(state.learners):
        raise MalformedMessage(f"a member is both voter and learner: {state}")
    return state


def snapshot_from_pb(parsed: raft_pb2.Snapshot) -> Snapshot:
    metadata = parsed.metadata
    if metadata.index >= NUMBER_MAX or metadata.term >= NUMBER_MAX:
        raise MalformedMessage(f"snapshot index {metadata.index} or term {metadata.term} out of range")
    return Snapshot(metadata.index, metadata.term, _conf_state(metadata.conf_state), parsed.data)


def _parse[Parsed](parse: Callable[[bytes], Parsed], data: bytes) -> Parsed:
    try:
        return parse(data)
    except DecodeError as error:
        raise MalformedMessage(str(error)) from error


def _refuse_unknown(parsed: PbMessage, number: int) -> None:
    """Reject an unknown value in enum field `number`, which protobuf would replace with the default."""
    unknown = UnknownFieldSet(parsed)
    if any(unknown[position].field_number == number for position in range(len(unknown))):
        raise MalformedMessage(f"unknown type of {parsed.DESCRIPTOR.name}")


def _entry(parsed: raft_pb2.Entry) -> Entry:
    if not parsed.HasField("Type"):  # a normal entry from etcd 3.7, or an unknown entry type
        _refuse_unknown(parsed, 1)
    elif parsed.Type == raft_pb2.EntryConfChangeV2:
        raise MalformedMessage(f"entry {parsed.Index} is a ConfChangeV2; joint consensus is not supported")
    return Entry(parsed.Term, parsed.Index, ENTRY_TYPES[parsed.Type], parsed.Data)


def _message(parsed: raft_pb2.Message) -> Message:
    return Message(
        type=MESSAGE_TYPES[parsed.type],
        to=parsed.to,
        from_=getattr(parsed, "from"),
        term=parsed.term,
        log_term=parsed.logTerm,
        index=parsed.index,
        entries=[_entry(entry) for entry in parsed.entries],
        commit=parsed.commit,
        vote=parsed.vote,
        snapshot=snapshot_from_pb(parsed.snapshot) if parsed.HasField("snapshot") else None,
        reject=parsed.reject,
        reject_hint=parsed.rejectHint,
        context=parsed.context,
    )


# ---- checks

_WITHOUT_TERM: Final = FORWARDED_TYPES | {MessageType.FORGET_LEADER}
_ONE_ENTRY: Final = frozenset({MessageType.READ_INDEX, MessageType.READ_INDEX_RESP})


def check_message(message: Message) -> None:
    """Raise `MalformedMessage` if no correct member would send the message.

    Code that decodes peer messages without `decode_message` must call this too.
    """
    kind = message.type
    if message.from_ == 0:
        if kind is MessageType.HEARTBEAT and message.to == 0:
            return  # a connection keepalive, not addressed to Raft
        raise MalformedMessage(f"{kind.name} without a sender")
    if message.term >= NUMBER_MAX or message.index >= NUMBER_MAX:
        raise MalformedMessage(f"{kind.name}: term {message.term} or index {message.index} out of range")
    if message.term == 0 and kind not in _WITHOUT_TERM:
        raise MalformedMessage(f"{kind.name} without a term")  # term 0 would bypass the term checks
    if kind is MessageType.APP:
        _check_append(message)
    elif kind is MessageType.SNAP:
        if message.snapshot is None or message.snapshot.index == 0:
            raise MalformedMessage("SNAP without a snapshot")
    elif kind is MessageType.PROP:
        if not message.entries:
            raise MalformedMessage("PROP without entries")
    elif kind in _ONE_ENTRY and len(message.entries) != 1:
        raise MalformedMessage(f"{kind.name} with {len(message.entries)} entries")


def _check_append(message: Message) -> None:
    index = message.index
    term = message.log_term
    for entry in message.entries:
        index += 1
        if entry.index != index or not term <= entry.term <= message.term:
            raise MalformedMessage(
                f"APP has entry {entry.index} of term {entry.term} at index {index} after term {term}"
            )
        term = entry.term
