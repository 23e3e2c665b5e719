"""Several watch responses in one gRPC message, for etcdpy's gRPC proxy.

grpcio needs longer to receive a message than a member needs for a put, so a proxy that gets a message for
each put falls behind. It therefore asks for *packs*. A pack is a WatchResponse whose only content is a
repeated field that etcd does not have, with one encoded WatchResponse in each. etcd ignores the request.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.proto.wire.protobuf import encode_varint

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call

# The metadata key with which a client says that it can read packs.
PACKS_METADATA: Final = "etcdpy-watch-packs"
# The responses in a pack do not count as unsent bytes yet, so it is sent as soon as it has this size.
PACK_BYTES_MAX: Final = 32 * 1024

_FIELD_NUMBER: Final = 1000
_TAG: Final = encode_varint(_FIELD_NUMBER << 3 | 2)


class Packer:
    """Collects the responses of one stream until the end of the event loop's iteration."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._fields: list[bytes] = []
        self._size = 0

    def add(self, response: bytes) -> None:
        """Add a small encoded response to the next pack."""
        if not self._fields:
            asyncio.get_running_loop().call_soon(self.flush)
        self._fields.append(_TAG + encode_varint(len(response)) + response)
        self._size += len(response)
        if self._size >= PACK_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Send the collected responses. Any other message of the stream must call this first."""
        if self._fields:
            pack = b"".join(self._fields)
            self._fields = []
            self._size = 0
            self._call.send(pack)


def unpack(message: WatchResponse) -> list[WatchResponse]:
    """Return the responses in a pack, or the message itself if it is an ordinary response."""
    if message.HasField("header"):
        return [message]
    fields: Any = UnknownFieldSet(message)
    packed = [WatchResponse.FromString(field.data) for field in fields if field.field_number == _FIELD_NUMBER]
    return packed or [message]
