"""Fast path for the messages that make up most of a quiet cluster's traffic.

Within a term, the heartbeats and acknowledgements from one member to another differ only in one index and in
the heartbeat round. Their other bytes are encoded once, and compared instead of decoded. Both directions must
give the same results as `codec`; `tests/raft/test_short_messages.py` compares them.
"""

from typing import Final

from etcdpy.proto.wire.protobuf import decode_minimal, encode_varint

from . import codec
from .messages import Message, MessageType
from .read_only import CONTEXT_BYTES

# The fields after the index of an acknowledgement: commit, reject, reject hint and vote.
_AFTER_INDEX: Final = b"\x40\x00\x50\x00\x58\x00\x68\x00"
# The fields after the commit index of a heartbeat: reject, reject hint, the round as context, and vote.
_BEFORE_ROUND: Final = b"\x50\x00\x58\x00\x62\x08"
_AFTER_ROUND: Final = b"\x68\x00"
_ROUND_START: Final = len(_BEFORE_ROUND)
_ROUND_END: Final = _ROUND_START + CONTEXT_BYTES

_HEARTBEAT: Final = MessageType.HEARTBEAT
_HEARTBEAT_RESP: Final = MessageType.HEARTBEAT_RESP
_APP_RESP: Final = MessageType.APP_RESP


class ShortMessages:
    """Encodes or decodes the messages of one stream, and passes all others to `codec`."""

    def __init__(self) -> None:
        self._to = self._from = self._term = 0
        # The bytes before the one varying index. No message starts with the initial value.
        self._heartbeat = self._heartbeat_response = self._acknowledgement = b"\x00"

    def _use_route(self, message: Message) -> None:
        """Prepare for messages with the same receiver, sender and term as this one."""
        self._to, self._from, self._term = message.to, message.from_, message.term
        route = b"\x10%b\x18%b\x20%b\x28\x00\x30" % (
            encode_varint(message.to),
            encode_varint(message.from_),
            encode_varint(message.term),
        )
        self._acknowledgement = b"\x08%b%b" % (encode_varint(_APP_RESP), route)
        self._heartbeat = b"\x08%b%b\x00\x40" % (encode_varint(_HEARTBEAT), route)
        self._heartbeat_response = b"\x08%b%b\x00\x40" % (encode_varint(_HEARTBEAT_RESP), route)

    def encode(self, message: Message) -> bytes:
        """Return the same as `codec.encode_message`."""
        kind = message.type
        if kind is _APP_RESP:
            is_short = not message.commit and not message.context
        elif kind is _HEARTBEAT or kind is _HEARTBEAT_RESP:
            is_short = not message.index and len(message.context) == CONTEXT_BYTES
        else:
            is_short = False
        if not is_short or not message.term or _has_rare_field(message):
            return codec.encode_message(message)
        if message.term != self._term or message.to != self._to or message.from_ != self._from:
            self._use_route(message)
        if kind is _APP_RESP:
            return self._acknowledgement + encode_varint(message.index) + _AFTER_INDEX
        head = self._heartbeat if kind is _HEARTBEAT else self._heartbeat_response
        return head + encode_varint(message.commit) + _BEFORE_ROUND + message.context + _AFTER_ROUND

    def decode(self, data: bytes) -> Message:
        """Return the same as `codec.decode_message`. Raises MalformedMessage."""
        message: Message | None = None
        try:
            if data.startswith(self._heartbeat_response):
                message = self._decode_heartbeat(_HEARTBEAT_RESP, data, len(self._heartbeat_response))
            elif data.startswith(self._heartbeat):
                message = self._decode_heartbeat(_HEARTBEAT, data, len(self._heartbeat))
            elif data.startswith(self._acknowledgement):
                message = self._decode_acknowledgement(data)
        except (ValueError, IndexError, OverflowError):
            pass  # `codec` names the fault
        if message is None:
            message = codec.decode_message(data)
            # Only a route that has passed `codec.check_message` is used, so the fast path needs no check.
            if message.term > 0 and message.term != self._term and message.from_ != 0:
                self._use_route(message)
        return message

    def _decode_heartbeat(self, kind: MessageType, data: bytes, position: int) -> Message | None:
        commit, position = decode_minimal(data, position, False)
        context = data[position + _ROUND_START : position + _ROUND_END]
        if not self._term or data[position:] != _BEFORE_ROUND + context + _AFTER_ROUND:
            return None
        return Message(kind, self._to, self._from, self._term, 0, 0, [], commit, context=context)

    def _decode_acknowledgement(self, data: bytes) -> Message | None:
        index, position = decode_minimal(data, len(self._acknowledgement), False)
        if not self._term or index >= codec.NUMBER_MAX or data[position:] != _AFTER_INDEX:
            return None
        return Message(_APP_RESP, self._to, self._from, self._term, 0, index, [])


def _has_rare_field(message: Message) -> bool:
    return (
        message.reject
        or message.log_term != 0
        or message.reject_hint != 0
        or message.vote != 0
        or len(message.entries) != 0
        or message.snapshot is not None
    )
