"""Additions to watch responses for etcdpy's gRPC proxy: packs and user labels.

grpcio needs longer to receive a message than a member needs for a put, so a proxy that gets a message for
each put falls behind. It therefore asks for *packs*. A pack is a WatchResponse whose only content is a
repeated field that etcd does not have, with one encoded WatchResponse in each. etcd ignores the request.

A member ends a watch whose user loses the permission. That covers all clients with which the proxy shares the
watch only if they are the same user, and the proxy cannot read their tokens. So each `created` response for
the proxy has a *user label* in another such field. It is empty while authentication is off.
"""

from typing import Any, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.proto.wire.protobuf import encode_varint

# The metadata key with which a client says that it can read packs.
PACKS_METADATA: Final = "etcdpy-watch-packs"

_FIELD_NUMBER: Final = 1000
_TAG: Final = encode_varint(_FIELD_NUMBER << 3 | 2)
_LABEL_FIELD_NUMBER: Final = 1001


def pack(response: bytes) -> bytes:
    """Return a pack of one encoded response. The concatenation of packs is a pack of all their responses."""
    return _TAG + encode_varint(len(response)) + response


def unpack(message: WatchResponse) -> list[WatchResponse]:
    """Return the responses in a pack, or the message itself if it is an ordinary response."""
    if message.HasField("header"):
        return [message]
    fields: Any = UnknownFieldSet(message)
    packed = [WatchResponse.FromString(field.data) for field in fields if field.field_number == _FIELD_NUMBER]
    return packed or [message]


def encode_user_label(label: str) -> bytes:
    """Return the field that adds a user label to a `created` response."""
    data = label.encode()
    return encode_varint(_LABEL_FIELD_NUMBER << 3 | 2) + encode_varint(len(data)) + data


def decode_user_label(response: WatchResponse) -> bytes | None:
    """Return the user label of a `created` response, or None if its member does not check open watches."""
    fields: Any = UnknownFieldSet(response)
    for field in fields:
        if field.field_number == _LABEL_FIELD_NUMBER:
            return bytes(field.data)
    return None
