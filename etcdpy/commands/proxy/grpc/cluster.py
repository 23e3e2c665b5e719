"""The proxy's connection to the cluster. Each forwarded RPC carries the original client's token."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.client import AsyncClient
from etcdpy.client.watch.stream import WatchStream
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.client.errors import EtcdError
    from etcdpy.client.settings import Settings
    from etcdpy.client.transport.caller import Caller

# Metadata keys that carry an auth token. A JWT may be sent in `authorization`.
TOKENS: Final = ("token", "authorization")
FORWARDED_METADATA: Final = (*TOKENS, "hasleader")


class ClusterClient(AsyncClient):
    """A cluster client that can also send RPCs on behalf of the proxy's clients.

    Attributes:
        header: the newest response header seen, used in responses that the proxy generates itself.
    """

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings=settings)
        self.header = pb.ResponseHeader()
        self._watch_streams: WeakValueDictionary[object, WatchStream] = WeakValueDictionary()

    def caller_for(self, call: Call) -> Caller:
        """Return a `Caller` that forwards the token and `hasleader` metadata of a client's RPC."""
        metadata = _select(call, FORWARDED_METADATA)
        return self._caller.with_metadata(metadata) if metadata else self._caller

    def watch_stream_for(self, call: Call, start_revision: int) -> WatchStream:
        """Return the watch stream for a client's token. The stream closes when its last watch ends.

        A watch that starts at a future revision gets a separate stream, because etcd reports no progress on
        the whole stream until that revision is reached.
        """
        token = _select(call, TOKENS)
        kind = (token, start_revision if start_revision > self.header.revision + 1 else 0)
        stream = self._watch_streams.get(kind)
        if stream is None:
            stream = self._watch_streams[kind] = WatchStream(self._caller.with_metadata(token))
        return stream

    def note(self, header: pb.ResponseHeader) -> None:
        """Remember a response header if it is the newest seen so far."""
        if header.revision >= self.header.revision:
            self.header = header

    @property
    def has_lost_leader(self) -> bool:
        """Whether a watch stream is failing to reconnect, which happens when the members have no leader."""
        streams = self._watch_streams.values()
        return any(stream.is_needed() and stream.last_error is not None for stream in streams)


def rpc_error(error: EtcdError) -> RpcError:
    """Convert an error from the cluster into the gRPC status for the proxy's client."""
    return RpcError(Code(error.code.value[0]), error.text)


def _select(call: Call, names: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    return tuple((name, call.metadata[name]) for name in names if name in call.metadata)
