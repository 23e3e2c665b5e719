"""Encodes and decodes `InternalRaftRequest`, the data of a normal log entry.

Every write passes through here, so decoding a request only to encode it again would be costly. A request
arrives serialized in canonical form (`rpc.grpc.request_decoding`) and becomes one field of the internal
request, so it only needs to be wrapped. Fields are written in ascending order, as in etcd: a request with a
field number below 100 comes before the header (field 100), and any other comes after it.

Every member, including the proposer, applies what `decode_entry` returns for the entry's bytes, so all
members apply the same request. Entries from etcd and from earlier releases may use any valid encoding.
"""

from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from etcdpy.proto.names import decode_name, encode_name
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.wire.fast_requests import (
    fast_decode_delete,
    fast_decode_flat_txn,
    fast_decode_put,
    fast_decode_txn,
)
from etcdpy.proto.wire.kv_requests import MessageTxn, convert_delete, convert_put
from etcdpy.proto.wire.lenient_decoder import decode_lenient
from etcdpy.proto.wire.protobuf import LENGTH_DELIMITED, decode_varint, encode_varint, field_bounds
from etcdpy.server.apply import old_requests
from etcdpy.state.auth import NO_USER, AuthInfo

if TYPE_CHECKING:
    from google.protobuf.message import Message

# Field numbers in InternalRaftRequest, by request kind.
_FIELDS: Final = {
    field.name: field.number
    for field in InternalRaftRequest.DESCRIPTOR.fields
    if field.name not in ("header", "ID")
}
REQUEST_TYPES: Final[dict[str, type[Message]]] = {
    kind: type(getattr(InternalRaftRequest(), kind)) for kind in _FIELDS
}
_HEADER_FIELD: Final = 100
_HEADER_TAG: Final = _HEADER_FIELD << 3 | LENGTH_DELIMITED
_ENCODED_HEADER_TAG: Final = encode_varint(_HEADER_TAG)
_KINDS_BY_TAG: Final[dict[int, str]] = {
    number << 3 | LENGTH_DELIMITED: kind for kind, number in _FIELDS.items()
}
_ENCODED_TAGS: Final[dict[str, bytes]] = {kind: encode_varint(tag) for tag, kind in _KINDS_BY_TAG.items()}
_BEFORE_HEADER: Final = frozenset(kind for kind, number in _FIELDS.items() if number < _HEADER_FIELD)
# Compiled code looks an imported name up at each use.
_NO_USER: Final = NO_USER


def encode_request(
    kind: str, data: bytes, request_id: int, username: str = "", auth_revision: int = 0
) -> bytes:
    """Encode the data of a log entry.

    Args:
        kind: field name in InternalRaftRequest.
        data: the serialized request.
    """
    return wrap_request(kind, data, encode_varint(request_id) if request_id else b"", username, auth_revision)


def wrap_request(kind: str, data: bytes, encoded_id: bytes, username: str, auth_revision: int) -> bytes:
    """Like `encode_request`, but takes the request ID already encoded as a varint."""
    header = b"\x08" + encoded_id if encoded_id else b""
    if username:
        name = encode_name(username)
        header = b"%b\x12%b%b" % (header, encode_varint(len(name)), name)
    if auth_revision:
        header = b"%b\x18%b" % (header, encode_varint(auth_revision))
    header_size = encode_varint(len(header))
    tag = _ENCODED_TAGS[kind]
    size = encode_varint(len(data))
    if len(tag) == 1 or kind in _BEFORE_HEADER:
        return b"%b%b%b%b%b%b" % (tag, size, data, _ENCODED_HEADER_TAG, header_size, header)
    return b"%b%b%b%b%b%b" % (_ENCODED_HEADER_TAG, header_size, header, tag, size, data)


def decode_entry(data: bytes) -> tuple[str, Any, AuthInfo] | None:
    """Return (kind, request, user) for a normal entry, or None if the request has no effect.

    Raises:
        DecodeError: this release cannot apply the entry.
    """
    parts = split_request(data)
    if parts is None:
        return _decode_unusual(data)
    kind, body, info = parts
    try:
        return kind, decode_body(kind, body), info
    except DecodeError:
        # etcd accepts requests that the protobuf library rejects, such as strings that are not UTF-8. Once
        # one is committed, every member has to apply it.
        return kind, convert_request(kind, decode_lenient(REQUEST_TYPES[kind], body)), info


def decode_body(kind: str, data: bytes) -> Any:
    """Decode a serialized request. Try the fast path (`fast_requests`) first, and fall back to protobuf.

    Raises:
        DecodeError: protobuf rejects the bytes.
    """
    request: object = None
    if kind == "put":
        request = fast_decode_put(data)
    elif kind == "txn":
        request = fast_decode_txn(data) or fast_decode_flat_txn(data)
    elif kind == "delete_range":
        request = fast_decode_delete(data)
    return convert_request(kind, REQUEST_TYPES[kind].FromString(data)) if request is None else request


def convert_request(kind: str, message: Any) -> Any:
    """Convert a write to its `kv_requests` type for the applier. Return any other message unchanged."""
    if kind == "put":
        return convert_put(message)
    if kind == "delete_range":
        return convert_delete(message)
    return MessageTxn(message) if kind == "txn" else message


def kind_of(data: bytes) -> str:
    """Return the kind of an entry created by `wrap_request`, or "" for a v2 request."""
    parts = split_request(data)
    return "" if parts is None else parts[0]


def split_request(data: bytes) -> tuple[str, bytes, AuthInfo] | None:
    """Split an entry into (kind, serialized request, user).

    Return None unless the entry consists of exactly one request and one header.
    """
    kind = ""
    body = b""
    info: AuthInfo | None = None
    position = 0
    end = len(data)
    try:
        while position < end:
            tag = data[position]
            position += 1
            if tag > 127:  # A two-byte tag. A longer tag yields a number that matches no field below.
                tag += (data[position] - 1) << 7
                position += 1
            size = data[position]
            position += 1
            if size > 127:
                size, position = decode_varint(data, position - 1)
            start, position = position, position + size
            if size < 0 or position > end:
                return None
            if tag == _HEADER_TAG and info is None:
                info = _decode_user(data, start, position)
            elif not kind and (kind := _KINDS_BY_TAG.get(tag, "")):
                body = data[start:position]
            else:
                return None
    except ValueError, IndexError:
        return None
    return (kind, body, info) if kind and info is not None else None


def _decode_user(data: bytes, position: int, end: int) -> AuthInfo:
    """Return the user from a RequestHeader, whose fields are ID, username and auth_revision.

    Raises:
        ValueError, IndexError: the header is not in the usual encoding.
    """
    if position < end and data[position] == 0x08:
        position += 1
        while data[position] > 127:  # skip the ID; only the proposer needs it
            position += 1
        position += 1
    if position == end:
        return _NO_USER
    name = b""
    revision = 0
    if data[position] == 0x12:
        start, position = field_bounds(data, position + 1, end)
        name = data[start:position]
    if position < end and data[position] == 0x18:
        revision, position = decode_varint(data, position + 1)
    if position != end or revision < 0:  # negative: a large uint64 that was decoded as an int64
        raise ValueError("an unusual RequestHeader")
    return _user(name, revision)


@lru_cache(maxsize=16)
def _user(name: bytes, revision: int) -> AuthInfo:
    """Return the `AuthInfo` for a user. Cached, because a few users write most entries."""
    return AuthInfo(decode_name(name), revision)


def _decode_unusual(data: bytes) -> tuple[str, Any, AuthInfo] | None:
    """Decode a v2 request, or an entry with reordered, missing or extra fields."""
    old_request = old_requests.parse(data)
    if old_request is not None:
        converted = old_requests.convert(old_request)
        return None if converted is None else (*converted, NO_USER)
    try:
        internal: Any = InternalRaftRequest.FromString(data)
    except DecodeError:
        internal = decode_lenient(InternalRaftRequest, data)
    for kind in _FIELDS:
        if internal.HasField(kind):
            header = internal.header
            request = convert_request(kind, getattr(internal, kind))
            return kind, request, AuthInfo(header.username, header.auth_revision)
    raise DecodeError("the request kind is unknown to this release")
