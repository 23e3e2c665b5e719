"""Fast encoders that build common responses without protobuf objects.

Every etcd response begins with the field `header = 1`, and only the header depends on the member. A response
is therefore a header from `HeaderEncoder` followed by a *body* with the other fields. Range bodies are built
by concatenating the stored key-values, which are serialized `mvccpb.KeyValue` messages. Other bodies are
messages serialized without a header.
"""

from dataclasses import dataclass
from typing import Final

from etcdpy.proto.wire.parts import total_size
from etcdpy.proto.wire.protobuf import encode_varint

_TAG_HEADER: Final = b"\x0a"
_TAG_CLUSTER_ID: Final = b"\x08"
_TAG_MEMBER_ID: Final = b"\x10"
_TAG_REVISION: Final = b"\x18"
_TAG_RAFT_TERM: Final = b"\x20"
_TAG_RANGE_RESPONSE: Final = b"\x0a"  # in a RangeStreamResponse
# The tag and the length of a short key-value, as in a list without values.
_SHORT_KV_HEADS: Final = [b"\x12" + encode_varint(size) for size in range(128)]

SUCCEEDED: Final = b"\x10\x01"  # TxnResponse.succeeded = 2
RESPONSES: Final = b"\x1a"  # TxnResponse.responses = 3
# The tags of a ResponseOp.
RESPONSE_RANGE: Final = b"\x0a"
RESPONSE_PUT: Final = b"\x12"
RESPONSE_DELETE: Final = b"\x1a"
RESPONSE_TXN: Final = b"\x22"
ONE_DELETED: Final = b"\x10\x01"  # DeleteRangeResponse.deleted = 2


class EncodedResponse:
    """A pre-encoded body. Building a protobuf message would cost more than applying the request."""

    __slots__ = ("_data",)

    def __init__(self, data: bytes) -> None:
        self._data = data

    def SerializeToString(self) -> bytes:  # noqa: N802  # as in protobuf
        return self._data


class HeaderEncoder:
    """Encodes response headers. The last one is cached, because all reads between two writes share it."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._identity = b"".join(
            tag + encode_varint(number)
            for tag, number in ((_TAG_CLUSTER_ID, cluster_id), (_TAG_MEMBER_ID, member_id))
            if number
        )
        self._revision = -1
        self._term = -1
        self._term_field = b""
        self._encoded = b""

    def encode(self, revision: int, term: int) -> bytes:
        """Encode a header with tag and length. Revision 0 is left out."""
        if revision == self._revision and term == self._term:
            return self._encoded
        if term != self._term:
            self._term_field = _TAG_RAFT_TERM + encode_varint(term) if term else b""
        revision_field = _TAG_REVISION + encode_varint(revision) if revision else b""
        size = encode_varint(len(self._identity) + len(revision_field) + len(self._term_field))
        self._revision = revision
        self._term = term
        self._encoded = b"%b%b%b%b%b" % (_TAG_HEADER, size, self._identity, revision_field, self._term_field)
        return self._encoded


# Range responses below this size are joined before sending, which is faster than sending parts.
LIST_BYTES_MIN: Final = 1 << 16
# Chunks below this size are cheaper to join than to queue as separate parts.
JOINED_BYTES_MAX: Final = 1 << 18
# At this size and above, copying a key-value costs more than queueing it as a separate part.
PART_BYTES_MIN: Final = 1024


def encode_range(header: bytes, kvs: list[bytes], count: int, more: bool) -> bytes:
    """Encode a RangeResponse from an encoded header, which may be empty, and serialized key-values.

    The key-values are copied only once.
    """
    tail = range_tail(count, more)
    if len(kvs) == 1:
        return encode_single(header, kvs[0], tail)
    return b"".join((header, *kv_fields(kvs), tail))


@dataclass(frozen=True, slots=True)
class EncodedList:
    """A large RangeResponse without its header, split into parts whose total length is `size`."""

    parts: list[bytes]
    size: int


def encode_list(kvs: list[bytes], count: int, more: bool) -> EncodedList:
    """Encode a RangeResponse as parts, without copying the key-values."""
    parts = kv_fields(kvs)
    parts.append(range_tail(count, more))
    return EncodedList(parts, total_size(parts))


def range_tail(count: int, more: bool) -> bytes:
    """Encode `more` and `count`, the fields that follow the key-values in a RangeResponse."""
    tail = b"\x18\x01" if more else b""
    return tail + b"\x20" + encode_varint(count) if count else tail


def kv_fields(kvs: list[bytes]) -> list[bytes]:
    """Return the key-values as RangeResponse fields, each preceded by a part with its tag and length."""
    parts = []
    for kv in kvs:
        size = len(kv)
        parts.append(_SHORT_KV_HEADS[size] if size < 128 else b"\x12" + encode_varint(size))
        parts.append(kv)
    return parts


def encode_kvs(kvs: list[bytes]) -> list[bytes]:
    """Encode key-values as fields of a RangeResponse. Large ones are not copied."""
    parts = kv_fields(kvs)
    return [b"".join(parts)] if total_size(parts) < JOINED_BYTES_MAX else parts


def encode_stream_chunk(header: bytes, kvs: list[bytes], tail: bytes) -> list[bytes]:
    """Encode a RangeStreamResponse as parts. The key-values are copied only if they are small on average.

    `header` and `tail` (see `range_tail`) are empty, except in the last message of a stream.
    """
    parts = kv_fields(kvs)
    size = total_size(parts)
    parts.insert(0, b"%b%b%b" % (_TAG_RANGE_RESPONSE, encode_varint(len(header) + size + len(tail)), header))
    if tail:
        parts.append(tail)
    return parts if size > PART_BYTES_MIN * len(kvs) else [b"".join(parts)]


def encode_single(header: bytes, kv: bytes, tail: bytes = b"\x20\x01") -> bytes:
    """Encode a RangeResponse with one key-value. The default `tail` encodes `count = 1`."""
    return b"%b\x12%b%b%b" % (header, encode_varint(len(kv)), kv, tail)


def encode_renewal(header: bytes, lease_id: int, ttl: int, request: bytes) -> bytes:
    """Encode the LeaseKeepAliveResponse for a renewed lease. `request` is its request, or empty."""
    # Most ids take nine bytes and are slow to encode. A request of ten bytes then has only a tag and the id.
    encoded_id = request[1:] if len(request) == 10 and lease_id >= 1 << 56 else encode_varint(lease_id)
    return b"%b\x10%b\x18%b" % (header, encoded_id, encode_varint(ttl))


def encode_operation_header(revision: int) -> bytes:
    """Encode the header of one operation's response in a Txn. This header contains only the revision."""
    number = encode_varint(revision)
    return b"%b%b%b%b" % (_TAG_HEADER, encode_varint(1 + len(number)), _TAG_REVISION, number)


def encode_short_txn(succeeded: bool, operation: bytes) -> EncodedResponse:
    """Encode the body of a TxnResponse with one serialized ResponseOp, or none if `operation` is empty."""
    outcome = SUCCEEDED if succeeded else b""
    if not operation:
        return EncodedResponse(outcome)
    return EncodedResponse(b"%b%b%b%b" % (outcome, RESPONSES, encode_varint(len(operation)), operation))
