"""The proxy's connection to the cluster. Each forwarded RPC carries the original client's token."""

import asyncio
from collections.abc import Callable
from dataclasses import fields
from typing import Any, Final
from weakref import WeakValueDictionary

lazy from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.errors import CALLER_CANCELED, Code, RpcError
from etcdpy.api.rpc.services.watch_packs import PACKS_METADATA
from etcdpy.client import AsyncClient, rpcs
from etcdpy.client.settings import Endpoint, Option, Settings
from etcdpy.client.transport.async_transport import AsyncTransport
from etcdpy.commands.proxy.grpc.cluster_stream import EMPTY_WATCH, ClusterStream
from etcdpy.commands.proxy.grpc.rounds import Rounds
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.request_checks import is_txn_read_only
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.client.errors import EtcdError
lazy from etcdpy.client.transport.caller import Caller

# Metadata keys that carry an auth token. A JWT may be sent in `authorization`.
TOKENS: Final = ("token", "authorization")
FORWARDED_METADATA: Final = (*TOKENS, "hasleader")
# The timeout for RPCs without a deadline. It is longer than etcd's own timeouts.
TIMEOUT_S: Final = 15.0
# RPCs that can run indefinitely and so get no default timeout.
WITHOUT_TIMEOUT: Final = frozenset(
    {rpcs.LOCK, rpcs.CAMPAIGN, rpcs.COMPACT, rpcs.DEFRAGMENT, rpcs.HASH, rpcs.HASH_KV, rpcs.MOVE_LEADER}
)
# The flow-control window of a watch stream. It holds 1,500 small events, which take the proxy a quarter of a
# second. A smaller one would carry less than etcd's proxy does from a distant member: 10 MB/s at 50 ms.
WATCH_WINDOW_BYTES: Final = 512 * 1024
# A keepalive interval so long that it effectively disables pings to the cluster.
NEVER_S: Final = (2**31 - 1) / 1000
# The watches' connection only receives, so without pings it would never notice that a member's host has died.
WATCH_PING_INTERVAL_S: Final = 10.0


class WatchSettings(Settings):
    """The settings of the connection that carries the watches.

    grpcio normally buffers megabytes of responses, which a busy proxy needs minutes to work through. With a
    small window, the member notices that the proxy lags, and sends many revisions in each response. Such a
    window would slow down the other RPCs to a distant member, so they use another connection.
    """

    def channel_options(self, endpoint: Endpoint) -> list[Option]:
        window = [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", WATCH_WINDOW_BYTES)]
        return [*super().channel_options(endpoint), *window]


class ClusterClient(AsyncClient):
    """A cluster client that can also send RPCs on behalf of the proxy's clients.

    Args:
        flush_clients: writes the pending responses to the sockets of the proxy's clients.

    Attributes:
        header: the newest response header seen, used in responses that the proxy generates itself.
    """

    def __init__(self, settings: Settings, flush_clients: Callable[[], None] = lambda: None) -> None:
        super().__init__(settings=settings)
        self.header = pb.ResponseHeader()
        self._highest_revision = 0  # above that of `header` after a restore has lowered the revision
        values = {field.name: getattr(settings, field.name) for field in fields(settings)}
        if settings.keepalive_time == NEVER_S:
            values["keepalive_time"] = WATCH_PING_INTERVAL_S
        self._watch_transport = AsyncTransport(WatchSettings(**values))
        self._rounds = Rounds(flush_clients)
        self._watch_streams: WeakValueDictionary[object, ClusterStream] = WeakValueDictionary()

    def _check_endpoints(self, settings: Settings) -> None:
        """Accept `--cacert` beside `http` endpoints, as etcd's proxy does. `needs_tls` still applies."""

    async def close(self) -> None:
        """End all RPCs and both connections."""
        await super().close()
        await self._watch_transport.close()

    def caller_for(self, call: Call) -> Caller:
        """Return a `Caller` that forwards the token and `hasleader` metadata of a client's RPC."""
        metadata = _select(call, FORWARDED_METADATA)
        return self._caller.with_metadata(metadata) if metadata else self._caller

    def stream_caller_for(self, call: Call) -> Caller:
        """Return a `Caller` with a client's token for a `PersistentStream`, which adds `hasleader` itself."""
        return self._caller.with_metadata(_select(call, TOKENS))

    async def forward(self, rpc: rpcs.UnaryRpc[Any, Any], call: Call, request: Message) -> Any:
        """Send a request with the metadata and the deadline of a client's RPC, and return the response."""
        if call.is_abandoned:
            raise RpcError(CALLER_CANCELED.code, CALLER_CANCELED.message)
        timeout = None if rpc in WITHOUT_TIMEOUT else TIMEOUT_S
        if call.deadline is not None:
            timeout = max(call.deadline - asyncio.get_running_loop().time(), 0.0)
        known = self.header.revision
        response = await self.caller_for(call).call(rpc, request, timeout=timeout)
        if isinstance(header := getattr(response, "header", None), pb.ResponseHeader):
            # A lagging member also answers with a lower revision, but not to a linearizable request.
            if header.revision < known == self.header.revision and _is_linearizable(request):
                self.header.Clear()
            self.note(header)
        return response

    def watch_stream_for(self, call: Call) -> ClusterStream:
        """Return the watch stream for a client's token. The stream closes when its last watch ends."""
        tokens = _select(call, TOKENS)
        stream = self._watch_streams.get(tokens)
        if stream is not None and not stream.takes_watches:
            self._watch_streams[object()] = stream  # for `has_lost_leader`
            stream = None
        if stream is None:
            caller = self._caller.with_metadata((*tokens, (PACKS_METADATA, "true")))
            caller.transport = self._watch_transport
            stream = ClusterStream(caller, tokens, self._rounds, self.note, self._may_be_future)
            self._watch_streams[tokens] = stream
        return stream

    def note(self, header: pb.ResponseHeader) -> None:
        """Remember a response header if it is the newest seen so far."""
        if header.revision >= self.header.revision:
            self.header.CopyFrom(header)  # a reference would keep the whole response in memory
            self._highest_revision = max(self._highest_revision, header.revision)

    def _may_be_future(self, start_revision: int) -> bool:
        """Return whether a watch may have to wait for its start.

        One that resumes after a revision which a restore has discarded must not wait. The member cancels it.
        """
        return start_revision == self.header.revision + 1 or start_revision > self._highest_revision + 1

    @property
    def has_header(self) -> bool:
        """Whether `header` has come from the cluster, with a revision."""
        return self.header.revision > 0

    async def fetch_header(self, timeout_s: float | None) -> None:
        """Fill `header` unless that has happened. Raises EtcdError."""
        if not self.has_header:
            request = pb.WatchRequest(create_request=EMPTY_WATCH)
            response = await self._caller.call(rpcs.WATCH, request, timeout=timeout_s, repeatable=True)
            self.note(response.header)

    @property
    def has_lost_leader(self) -> bool:
        """Whether a watch stream is failing to reconnect, which happens when the members have no leader."""
        streams = self._watch_streams.values()
        return any(stream.is_needed() and stream.last_error is not None for stream in streams)


def rpc_error(error: EtcdError) -> RpcError:
    """Convert an error from the cluster into the gRPC status for the proxy's client."""
    return RpcError(Code(error.code.value[0]), error.text)


def _is_linearizable(request: Message) -> bool:
    if isinstance(request, pb.RangeRequest):
        return not request.serializable
    if isinstance(request, pb.TxnRequest):
        return not is_txn_read_only(request)
    return isinstance(request, pb.PutRequest | pb.DeleteRangeRequest)


def _select(call: Call, names: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    return tuple((name, call.metadata[name]) for name in names if name in call.metadata)
