"""Forwards client RPCs to the cluster and relays the responses.

Retries follow the rules of `etcdpy.client`: an RPC is retried on another member only if it is idempotent or
cannot have taken effect. Errors keep their status code and message.
"""

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Iterator
from functools import partial
from typing import Any, Final

lazy from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES, Call
from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.commands.proxy.grpc.cluster import ClusterClient, rpc_error
from etcdpy.commands.proxy.grpc.read_cache import ReadCache
from etcdpy.commands.proxy.grpc.read_sizes import (
    Read,
    ReadSizes,
    Reservation,
    is_complete,
    reservation_for,
    reserve,
    should_measure,
)
from etcdpy.commands.proxy.grpc.renewals import Renewals
from etcdpy.net.tasks import Tasks
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.request_checks import is_txn_read_only
lazy from etcdpy.commands.proxy.grpc.namespace import Namespace

WRITES: Final = frozenset({rpcs.PUT, rpcs.DELETE_RANGE, rpcs.TXN, rpcs.COMPACT, rpcs.LEASE_REVOKE})
# The memory for a RangeStream, whose responses are forwarded one at a time.
STREAM_BYTES: Final = 4 * READ_BYTES


class Forwarding:
    """The handlers for the RPCs that are forwarded to the cluster.

    Args:
        is_ordered: if true, a serializable read never returns an older revision than an earlier read did.
    """

    def __init__(self, cluster: ClusterClient, namespace: Namespace, *, is_ordered: bool) -> None:
        self._loop = asyncio.get_running_loop()
        self._cluster = cluster
        self._namespace = namespace
        self._is_ordered = is_ordered
        self._sizes = ReadSizes()
        self._tasks = Tasks()
        self.cache = ReadCache(self._loop.time)

    def methods(self) -> Iterator[Method]:
        """Yield the methods for the router."""
        for rpc in vars(rpcs).values():
            if rpc is rpcs.RANGE:
                yield Method(rpc.path, RpcType.UNARY, self._range)
            elif isinstance(rpc, rpcs.UnaryRpc):
                yield Method(rpc.path, RpcType.UNARY, partial(self._forward, rpc), writes=rpc in WRITES)
            elif isinstance(rpc, rpcs.ServerStreamRpc):
                yield Method(rpc.path, RpcType.SERVER_STREAM, partial(self._forward_stream, rpc))
        yield Method(rpcs.LEASE_KEEP_ALIVE.path, RpcType.BIDI_STREAM, Renewals(self._cluster).keep_alive)

    def run(
        self, call: Call, coroutine: Coroutine[Any, Any, None], on_end: Callable[[], None] | None = None
    ) -> None:
        """Run a coroutine that responds to a call, and cancel it when the client cancels the call."""

        async def run() -> None:
            try:
                await coroutine
            except EtcdError as error:
                call.fail(rpc_error(error))
            except Exception as error:
                call.fail(to_rpc_error(error, in_stream=True))
                if not isinstance(error, FAULTS):
                    raise

        def cancel() -> None:
            task.cancel()

        task = self._tasks.start(self._loop, run())
        if on_end is not None:
            task.add_done_callback(lambda _: on_end())
        call.on_cancel = cancel

    def _reply(self, call: Call, response: Message) -> bytes:
        """Send a response from the cluster to the client, and return it as it was sent."""
        self._namespace.leave(response)
        encoded = response.SerializeToString()
        self._sizes.note_response(len(encoded))
        call.reply(encoded)
        return encoded

    # Unary RPCs.

    def _forward(self, rpc: rpcs.UnaryRpc[Any, Any], call: Call, data: bytes) -> None:
        request = decode_request(rpc.request, data)
        client = call.client
        if rpc is rpcs.TXN and is_txn_read_only(request):
            self.run(call, self._read(call, request))
        elif rpc in WRITES:
            end_write = partial(client.end_write, client.start_write(len(data)))
            self.run(call, self._respond(rpc, call, request), end_write)
        else:
            self.run(call, self._respond(rpc, call, request))

    async def _respond(self, rpc: rpcs.UnaryRpc[Any, Any], call: Call, request: Message) -> None:
        self._namespace.enter(request)
        try:
            response = await self._cluster.forward(rpc, call, request)
        finally:
            if rpc in WRITES:
                self.cache.written()
        self._reply(call, response)

    # Reads.

    def _range(self, call: Call, data: bytes) -> None:
        request = decode_request(pb.RangeRequest, data)
        if not request.serializable:
            self.run(call, self._read(call, request))
            return
        key = (call.metadata.get("token"), call.metadata.get("authorization"), data)
        cached = None if self._is_ordered else self.cache.get(key)
        if cached is None or not call.client.admits(Need.MESSAGE, call.memory_of(len(cached), cached)):
            self.run(call, self._read(call, request, key))
        else:
            call.reply(cached)

    async def _read(self, call: Call, request: Read, cache_key: Hashable = None) -> None:
        """Forward a read once there is memory for its response. With a `cache_key`, cache the response."""
        writes = self.cache.writes

        def reply(response: Message) -> int:
            encoded = self._reply(call, response)
            if cache_key is not None:
                self.cache.add(cache_key, encoded, writes)
            return len(encoded)

        self._namespace.enter(request)
        reservation = await self._estimate(call, request, reply)
        if call.closed:
            return
        async with reserve(call, reservation):
            with self._sizes.measuring(request) as publish:
                publish(reservation_for(reply(await self._fetch(call, request))))

    async def _estimate(
        self, call: Call, request: Read, reply: Callable[[Message], object] | None = None
    ) -> Reservation:
        """Return the memory that a read needs. If a sample has fetched the whole response, call `reply`."""
        sizes = self._sizes
        reservation = sizes.estimate(request)
        if not should_measure(call, reservation):
            return reservation
        if learned := await sizes.learn_from_equal(request):
            return learned
        sample = sizes.make_sample(request)
        if sample is None:
            return reservation
        async with reserve(call, sizes.estimate(sample)):
            with sizes.measuring(request) as publish:
                response = await self._fetch(call, sample)
                reservation = sizes.estimate_from(request, response)
                publish(reservation)
                if reply is not None and is_complete(request, response):
                    reply(response)
                return reservation

    async def _fetch(self, call: Call, request: Read) -> Any:
        if isinstance(request, pb.TxnRequest):
            return await self._cluster.forward(rpcs.TXN, call, request)
        newest_revision = self._cluster.header.revision
        response = await self._cluster.forward(rpcs.RANGE, call, request)
        if self._is_ordered and request.serializable and response.header.revision < newest_revision:
            request.serializable = False  # the member is lagging, so retry as a linearizable read
            response = await self._cluster.forward(rpcs.RANGE, call, request)
        return response

    # Streams.

    def _forward_stream(self, rpc: rpcs.ServerStreamRpc[Any, Any], call: Call, data: bytes) -> None:
        request = decode_request(rpc.request, data)
        self._namespace.enter(request)
        if rpc is rpcs.RANGE_STREAM:
            self.run(call, self._stream_range(call, request))
        else:
            self.run(call, self._send_stream(rpc, call, request, lambda: None))

    async def _stream_range(self, call: Call, request: pb.RangeRequest) -> None:
        size, need = await self._estimate(call, request)
        async with reserve(call, Reservation(min(size, STREAM_BYTES), need)) as end_turn:
            await self._send_stream(rpcs.RANGE_STREAM, call, request, end_turn)

    async def _send_stream(
        self, rpc: rpcs.ServerStreamRpc[Any, Any], call: Call, request: Message, end_turn: Callable[[], None]
    ) -> None:
        """Forward a stream of responses, no faster than the client reads."""
        writable = asyncio.Event()
        call.on_writable = writable.set
        timeout = None if call.deadline is None else call.deadline - self._loop.time()
        async for response in self._cluster.caller_for(call).receive(rpc, request, timeout=timeout):
            self._namespace.leave(response)
            call.send(response.SerializeToString())
            if call.pending_bytes > WRITABLE_BYTES:
                # The client may be waiting for another stream before it reads this one. That stream may need
                # the memory that this one has reserved, so release it.
                end_turn()
                writable.clear()
                await writable.wait()
        call.finish()
