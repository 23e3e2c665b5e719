"""Forwards client RPCs to the cluster and relays the responses.

Retries follow the rules of `etcdpy.client`: an RPC is retried on another member only if it is idempotent or
cannot have taken effect. Errors keep their status code and message.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Kind, Method
from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.commands.proxy.grpc.cluster import rpc_error
from etcdpy.commands.proxy.grpc.read_cache import ReadCache
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.request_checks import is_txn_read_only

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Hashable, Iterator

    from google.protobuf.message import Message

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.commands.proxy.grpc.cluster import ClusterClient
    from etcdpy.commands.proxy.grpc.namespace import Namespace

# The timeout for RPCs without a deadline. It is longer than etcd's own timeouts.
TIMEOUT_S: Final = 15.0
# RPCs that can run indefinitely and so get no default timeout.
WITHOUT_TIMEOUT: Final = frozenset(
    {rpcs.LOCK, rpcs.CAMPAIGN, rpcs.COMPACT, rpcs.DEFRAGMENT, rpcs.HASH, rpcs.HASH_KV, rpcs.MOVE_LEADER}
)
WRITES: Final = frozenset({rpcs.PUT, rpcs.DELETE_RANGE, rpcs.TXN, rpcs.COMPACT, rpcs.LEASE_REVOKE})
# Reading from a keepalive stream pauses when this many lease renewals are queued.
QUEUED_RENEWALS_MAX: Final = 100
# The proxy holds three copies of each response: as received, parsed and re-serialized. Memory for them has to
# be reserved before the response size is known.
COPIES: Final = 3
LIST_BYTES: Final = 16 * READ_BYTES
VALUE_BYTES: Final = READ_BYTES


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
        self._list_bytes = LIST_BYTES
        self._tasks: set[asyncio.Task[None]] = set()
        self.cache = ReadCache(self._loop.time)

    def methods(self) -> Iterator[Method]:
        """Yield the methods for the router."""
        for rpc in vars(rpcs).values():
            if rpc is rpcs.RANGE:
                yield Method(rpc.path, Kind.UNARY, self._range)
            elif isinstance(rpc, rpcs.UnaryRpc):
                yield Method(rpc.path, Kind.UNARY, partial(self._forward, rpc), writes=rpc in WRITES)
            elif isinstance(rpc, rpcs.ServerStreamRpc):
                yield Method(rpc.path, Kind.SERVER_STREAM, partial(self._forward_stream, rpc))
        yield Method(rpcs.LEASE_KEEP_ALIVE.path, Kind.BIDI_STREAM, self._keep_alive)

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

        task = self._loop.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if on_end is not None:
            task.add_done_callback(lambda _: on_end())
        call.on_cancel = cancel

    def _read_in_turn(self, call: Call, read: Callable[[], Coroutine[Any, Any, None]], is_list: bool) -> None:
        """Run a read once memory is available for its response. Single-key reads overtake range reads."""
        size, need = (self._list_bytes, Need.READ) if is_list else (VALUE_BYTES, Need.MESSAGE)
        call.client.read_in_turn(call, lambda end: self.run(call, read(), end), size, need)

    def _reply(self, call: Call, encoded: bytes) -> None:
        """Send a response, and use its size to update the memory estimate for future range reads."""
        self._list_bytes = max(LIST_BYTES, COPIES * len(encoded), self._list_bytes * 15 // 16)
        call.reply(encoded)

    # Unary RPCs.

    def _forward(self, rpc: rpcs.UnaryRpc[Any, Any], call: Call, data: bytes) -> None:
        request = decode_request(rpc.request, data)
        respond, client = partial(self._respond, rpc, call, request), call.client
        if rpc is rpcs.TXN and is_txn_read_only(request):
            self._read_in_turn(call, respond, is_list=True)
        elif rpc in WRITES:
            self.run(call, respond(), partial(client.end_write, client.start_write(len(data))))
        else:
            self.run(call, respond())

    async def _respond(self, rpc: rpcs.UnaryRpc[Any, Any], call: Call, request: Message) -> None:
        self._namespace.enter(request)
        try:
            response = await self._send(rpc, call, request)
        finally:
            if rpc in WRITES:
                self.cache.written()
        self._namespace.leave(response)
        self._reply(call, response.SerializeToString())

    async def _send(self, rpc: rpcs.UnaryRpc[Any, Any], call: Call, request: Message) -> Any:
        timeout = None if rpc in WITHOUT_TIMEOUT else TIMEOUT_S
        if call.deadline is not None:
            timeout = max(call.deadline - self._loop.time(), 0.0)
        response = await self._cluster.caller_for(call).call(rpc, request, timeout=timeout)
        if isinstance(header := getattr(response, "header", None), pb.ResponseHeader):
            self._cluster.note(header)
        return response

    # Reads.

    def _range(self, call: Call, data: bytes) -> None:
        request = decode_request(pb.RangeRequest, data)
        is_list = bool(request.range_end) and not request.count_only
        if not request.serializable:
            self._read_in_turn(call, partial(self._respond, rpcs.RANGE, call, request), is_list)
            return
        key = (call.metadata.get("token"), call.metadata.get("authorization"), data)
        cached = None if self._is_ordered else self.cache.get(key)
        if cached is None or not call.client.admits(Need.MESSAGE, call.memory_of(len(cached), cached)):
            self._read_in_turn(call, partial(self._read, call, request, key), is_list)
        else:
            call.reply(cached)

    async def _read(self, call: Call, request: pb.RangeRequest, key: Hashable) -> None:
        """Forward a serializable read, send the response and cache it."""
        writes = self.cache.writes
        self._namespace.enter(request)
        newest_revision = self._cluster.header.revision
        response = await self._send(rpcs.RANGE, call, request)
        if self._is_ordered and response.header.revision < newest_revision:
            request.serializable = False  # the member is lagging, so retry as a linearizable read
            response = await self._send(rpcs.RANGE, call, request)
        self._namespace.leave(response)
        encoded = response.SerializeToString()
        self.cache.add(key, encoded, writes)
        self._reply(call, encoded)

    # Streams.

    def _forward_stream(self, rpc: rpcs.ServerStreamRpc[Any, Any], call: Call, data: bytes) -> None:
        request = decode_request(rpc.request, data)
        self._namespace.enter(request)

        def start(end_turn: Callable[[], None]) -> None:
            self.run(call, self._send_stream(rpc, call, request, end_turn), end_turn)

        if rpc is rpcs.RANGE_STREAM:
            call.client.read_in_turn(call, start, 4 * READ_BYTES)
        else:
            start(lambda: None)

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
                end_turn()  # the client may be waiting for another stream before it reads this one
                writable.clear()
                await writable.wait()
        call.finish()

    def _keep_alive(self, call: Call, data: bytes) -> None:
        """Handle a LeaseKeepAlive stream by forwarding its renewals one at a time."""
        requests: asyncio.Queue[bytes | None] = asyncio.Queue()

        def on_message(message: bytes) -> None:
            requests.put_nowait(message)
            if requests.qsize() >= QUEUED_RENEWALS_MAX:
                call.pause_reading()

        call.on_message = on_message
        call.on_half_close = lambda: requests.put_nowait(None)
        self.run(call, self._renew(call, requests))

    async def _renew(self, call: Call, requests: asyncio.Queue[bytes | None]) -> None:
        caller = self._cluster.caller_for(call)
        rpc = rpcs.LEASE_KEEP_ALIVE
        while (data := await requests.get()) is not None:
            if requests.qsize() == QUEUED_RENEWALS_MAX // 2:
                call.resume_reading()
            request = decode_request(rpc.request, data)
            self._namespace.enter(request)
            # Retrying is safe, because the client measures the TTL from when it sent the original request.
            response = await caller.call(rpc, request, timeout=TIMEOUT_S, repeatable=True)
            call.send(response.SerializeToString())
        call.finish()
