"""Fast path that decodes the most common entries and messages without protobuf.

Reading a field of a protobuf message costs a function call, which these decoders avoid. They return None for
anything unusual, such as a snapshot, an unknown field or malformed bytes, and `codec` falls back to protobuf.
Both paths must give the same results; `tests/raft/test_raft_codec.py` compares them.
"""

from typing import Final

from etcdpy.proto.wire.protobuf import decode_minimal

from .messages import Entry, EntryType, Message, MessageType

MESSAGE_TYPES: Final = tuple(MessageType)
ENTRY_TYPES: Final = tuple(EntryType)
assert all(position == kind for position, kind in enumerate(MESSAGE_TYPES)), MESSAGE_TYPES

# Tags of fields: number << 3 | wire type, which is 0 for a varint and 2 for bytes.
_TYPE: Final = 1 << 3
_ENTRY_TERM: Final = 2 << 3
_ENTRY_INDEX: Final = 3 << 3
_ENTRY_DATA: Final = 4 << 3 | 2
_TO: Final = 2 << 3
_FROM: Final = 3 << 3
_TERM: Final = 4 << 3
_LOG_TERM: Final = 5 << 3
_INDEX: Final = 6 << 3
_ENTRIES: Final = 7 << 3 | 2
_COMMIT: Final = 8 << 3
_REJECT: Final = 10 << 3
_REJECT_HINT: Final = 11 << 3
_CONTEXT: Final = 12 << 3 | 2
_VOTE: Final = 13 << 3


def fast_decode_entry(data: bytes, position: int, end: int) -> Entry | None:
    """Decode the entry in `data[position:end]`, or return None if protobuf has to decode it."""
    entry = Entry(0, 0)
    try:
        while position < end:
            tag = data[position]
            number, position = decode_minimal(data, position + 1, False)
            if tag == _TYPE:
                entry.type = ENTRY_TYPES[number]
            elif tag == _ENTRY_TERM:
                entry.term = number
            elif tag == _ENTRY_INDEX:
                entry.index = number
            elif tag == _ENTRY_DATA and number <= end - position:
                entry.data = data[position : position + number]
                position += number
            else:
                return None
    except ValueError, IndexError, OverflowError:
        return None
    return entry if position == end else None


def fast_decode_message(data: bytes) -> Message | None:
    """Decode a message, or return None if protobuf has to decode it."""
    entries: list[Entry] = []
    message = Message(MessageType.HUP, entries=entries)
    position = 0
    end = len(data)
    try:
        while position < end:
            tag = data[position]
            number, position = decode_minimal(data, position + 1, False)
            if tag not in (_ENTRIES, _CONTEXT):
                _set_number(message, tag, number)
                continue
            start, position = position, position + number
            if position > end:
                return None
            if tag == _CONTEXT:
                message.context = data[start:position]
            elif (entry := fast_decode_entry(data, start, position)) is not None:
                entries.append(entry)
            else:
                return None
    except ValueError, IndexError, OverflowError:
        return None
    return message


def _set_number(message: Message, tag: int, number: int) -> None:
    if tag == _TYPE:
        message.type = MESSAGE_TYPES[number]
    elif tag == _TO:
        message.to = number
    elif tag == _FROM:
        message.from_ = number
    elif tag == _TERM:
        message.term = number
    elif tag == _LOG_TERM:
        message.log_term = number
    elif tag == _INDEX:
        message.index = number
    elif tag == _COMMIT:
        message.commit = number
    elif tag == _REJECT:
        message.reject = number != 0
    elif tag == _REJECT_HINT:
        message.reject_hint = number
    elif tag == _VOTE:
        message.vote = number
    else:
        raise ValueError("another field")
