"""Several watch responses in one gRPC message, for etcdpy's gRPC proxy.

grpcio needs longer to receive a message than a member needs for a put, so a proxy that gets a message for
each put falls behind. It therefore asks for *packs*. A pack is a WatchResponse whose only content is a
repeated field that etcd does not have, with one encoded WatchResponse in each. etcd ignores the request.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.proto.wire.protobuf import encode_varint

# The metadata key with which a client says that it can read packs.
PACKS_METADATA: Final = "etcdpy-watch-packs"

_FIELD_NUMBER: Final = 1000
_TAG: Final = encode_varint(_FIELD_NUMBER << 3 | 2)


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
