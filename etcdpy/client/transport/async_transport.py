"""Asyncio transport: `grpc.aio` channels, bound to the event loop that opens the first channel."""

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final, cast
lazy from contextlib import AbstractContextManager

import grpc.aio
lazy from google.protobuf.message import Message

from etcdpy.client.errors import TEXT_UNREADABLE, Closed
from etcdpy.client.transport import Metadata, forks
from etcdpy.client.transport.routes import RETIRE_S, Routes
lazy from etcdpy.client.rpcs import BidirectionalRpc, ServerStreamRpc, UnaryRpc
lazy from etcdpy.client.settings import Endpoint, Settings

# The error text with which `grpc.aio` reports a write to a stream that has already ended.
_STREAM_ENDED_TEXT: Final = "Internal error from Core"
_CLOSED_TEXT: Final = "Channel closed!"
# How long `close` waits for cancelled tasks to remove their lock keys.
SHIELDED_WAIT_S: Final = 2.0


class AsyncStream[Request: Message, Response: Message]:
    """An asyncio bidirectional streaming RPC."""

    def __init__(
        self,
        method: Any,
        metadata: Metadata,
        timeout: float | None,
        examine: Callable[[Any], Awaitable[Exception]],
    ) -> None:
        self._examine = examine
        self._outgoing: asyncio.Queue[Request | None] = asyncio.Queue()
        self._is_cancelled = False
        self._sender: asyncio.Task[Any] | None = None
        self._call = method(self._requests(), metadata=metadata, timeout=timeout)
        self._pid = os.getpid()
        forks.running_calls.add(self._call)

    async def _requests(self) -> AsyncIterator[Request]:
        self._sender = asyncio.current_task()
        while (request := await self._outgoing.get()) is not None:
            yield request

    def send(self, request: Request) -> None:
        self._outgoing.put_nowait(request)

    async def responses(self) -> AsyncIterator[Response]:
        try:
            async for response in self._call:
                if response is None:  # the blocking channels raise this error themselves
                    empty = grpc.aio.Metadata()
                    raise grpc.aio.AioRpcError(grpc.StatusCode.INTERNAL, empty, empty, TEXT_UNREADABLE)
                yield response
        except asyncio.CancelledError:
            # `grpc.aio` also raises CancelledError when we have cancelled the RPC ourselves.
            task = asyncio.current_task()
            if not self._is_cancelled or (task is not None and task.cancelling()):
                raise
        except grpc.aio.AioRpcError as error:
            if error.details() != _STREAM_ENDED_TEXT:
                raise await self._examine(error) from None
            # The server's status is lost. Report UNAVAILABLE, so that idempotent RPCs are retried.
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.UNAVAILABLE,
                error.initial_metadata(),
                error.trailing_metadata(),
                "the stream has ended before the request was sent",
            ) from None

    def cancel(self) -> None:
        self._is_cancelled = True
        forks.cancel_call(self._call, self._pid)
        # None stops grpcio's task, which keeps waiting for the next request even if the RPC has ended.
        self._outgoing.put_nowait(None)
        # If the RPC failed to connect, grpcio's sender task would wait forever to send its first request.
        if self._sender is not None and self._pid == os.getpid():
            self._sender.cancel()


class AsyncCondition:
    """Lets tasks wait until a predicate has become true."""

    def __init__(self) -> None:
        self._notified = asyncio.Event()

    def notify(self) -> None:
        # `set` wakes all tasks that are waiting now. `clear` makes later tasks wait for the next `notify`.
        self._notified.set()
        self._notified.clear()

    async def wait_for(self, is_true: Callable[[], bool], timeout: float | None) -> bool:
        if timeout is None:  # even an unlimited `asyncio.timeout` costs as much as the wait itself
            while not is_true():
                await self._notified.wait()
            return True
        try:
            async with asyncio.timeout(timeout):
                return await self.wait_for(is_true, None)
        except TimeoutError:
            return is_true()


class AsyncTransport:
    """Holds one `grpc.aio` channel per endpoint, opened on first use."""

    def __init__(self, settings: Settings) -> None:
        self.on_channel: Callable[[], None] | None = None
        self._settings = settings
        self._routes = Routes(settings)
        self._retired: list[grpc.aio.Channel] = []
        """Replaced channels. They get no new RPCs, but their open streams continue."""
        self._channels: dict[Endpoint, grpc.aio.Channel] = {}
        self._methods: dict[tuple[str, Any], Any] = {}
        """Cached stubs by endpoint text and RPC. The text is faster to hash than the `Endpoint`."""
        self._is_closed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._shielded: set[asyncio.Task[None]] = set()
        forks.register(self)

    def after_fork(self) -> None:
        """Abandon the parent's channels and tasks without closing them."""
        forks.abandon(*self._channels.values(), *self._retired, self._routes, *self._tasks, *self._shielded)
        self._routes = Routes(self._settings)
        self._retired = []
        self._channels = {}
        self._methods = {}
        self._tasks = set()
        self._shielded = set()

    async def send[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> Response:
        method = self._cached_method(endpoint, rpc) or await self._method(endpoint, rpc, "unary_unary")
        try:
            response: Response = await method(request, timeout=timeout, metadata=metadata)
        except asyncio.CancelledError:
            # `grpc.aio` also raises CancelledError when the channel is closed. The request may have been
            # sent, so raise the same RpcError as the blocking channels.
            task = asyncio.current_task()
            if not self._is_closed or (task is not None and task.cancelling()):
                raise
            empty = grpc.aio.Metadata()
            raise grpc.aio.AioRpcError(grpc.StatusCode.CANCELLED, empty, empty, _CLOSED_TEXT) from None
        except grpc.RpcError as error:
            if not await self._has_found_tunnel(endpoint, error):
                raise self._routes.explain(endpoint, error) from None
        else:
            return response
        return await self.send(endpoint, rpc, request, timeout, metadata)  # the request was not sent

    async def receive[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: ServerStreamRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> AsyncIterator[Response]:
        method = await self._method(endpoint, rpc, "unary_stream")
        call = method(request, timeout=timeout, metadata=metadata)
        pid = os.getpid()
        forks.running_calls.add(call)
        try:
            async for response in call:
                yield response
                forks.check_owner(pid)
        except grpc.RpcError as error:
            raise await self._examine(endpoint, error) from None
        finally:
            forks.cancel_call(call, pid)

    async def open_stream[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: BidirectionalRpc[Request, Response],
        metadata: Metadata,
        timeout: float | None = None,
    ) -> AsyncStream[Request, Response]:
        method = await self._method(endpoint, rpc, "stream_stream")
        return AsyncStream(method, metadata, timeout, partial(self._examine, endpoint))

    def retire(self, endpoint: Endpoint) -> None:
        self._routes.mark_outdated(endpoint)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def run_blocking[T](self, job: Callable[[], T]) -> T:
        return await asyncio.to_thread(job)

    def new_lock(self) -> AbstractContextManager[object]:
        return contextlib.nullcontext()

    def new_condition(self, lock: AbstractContextManager[object]) -> AsyncCondition:
        return AsyncCondition()

    def run_in_background(self, coroutine: Coroutine[Any, Any, None], name: str) -> None:
        task = asyncio.create_task(coroutine, name=f"etcd-client-{name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def run_shielded(self, coroutine: Coroutine[Any, Any, None], wait_s: float | None = None) -> None:
        task = asyncio.create_task(coroutine, name="etcd-client-shielded")
        self._shielded.add(task)
        task.add_done_callback(self._forget_shielded)
        await asyncio.wait([task], timeout=wait_s)
        if task.cancelled():
            raise Closed("the client is closed, or its tasks were cancelled")
        if task.done():
            task.result()

    def _forget_shielded(self, task: asyncio.Task[None]) -> None:
        self._shielded.discard(task)
        if not task.cancelled():
            task.exception()  # otherwise asyncio logs the exception if the caller has stopped waiting

    async def finish_shielded(self) -> None:
        """Wait a limited time for the coroutines started by `run_shielded` to finish."""
        forks.reset_if_forked()
        if self._shielded:
            await asyncio.wait(self._shielded, timeout=SHIELDED_WAIT_S)

    def start_callback(self, callback: Callable[[], object]) -> None:
        asyncio.get_running_loop().call_soon(callback)

    async def finish_callbacks(self) -> None:
        await asyncio.sleep(0)

    async def close(self) -> None:
        """Cancel the background tasks and close all channels, which cancels their RPCs."""
        forks.reset_if_forked()
        self._is_closed = True
        # Skip the current task: it may be a view callback that is closing the client.
        tasks = (self._tasks | self._shielded) - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        channels = [*self._channels.values(), *self._retired]
        self._channels = {}
        self._retired = []
        self._methods.clear()
        for channel in channels:
            await channel.close()
        forks.connected_aio.discard(self)
        self._routes.close()

    async def _has_found_tunnel(self, endpoint: Endpoint, error: grpc.RpcError) -> bool:
        routes = self._routes
        return routes.note_failure(endpoint, error) and await asyncio.to_thread(routes.open_tunnel, endpoint)

    async def _examine(self, endpoint: Endpoint, error: grpc.RpcError) -> Exception:
        """Prepare the next attempt after a stream has failed, and return the error to raise."""
        await self._has_found_tunnel(endpoint, error)
        return cast("Exception", self._routes.explain(endpoint, error))

    def _retire_outdated(self) -> None:
        for endpoint in self._routes.take_outdated() & self._channels.keys():
            self._retired.append(self._channels.pop(endpoint))
            self._methods = {key: method for key, method in self._methods.items() if key[0] != endpoint.text}
            self.run_in_background(self._close_if_failing(self._retired[-1]), "retire")

    async def _close_if_failing(self, channel: grpc.aio.Channel) -> None:
        """Close a retired channel that cannot connect. It would otherwise keep reconnecting forever."""
        await self.sleep(RETIRE_S)
        if channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            self._retired.remove(channel)
            await channel.close()

    def _cached_method(self, endpoint: Endpoint, rpc: Any) -> Any:
        forks.reset_if_forked()
        if time.monotonic() >= self._routes.check_at:
            self._retire_outdated()
        return self._methods.get((endpoint.text, rpc))

    async def _method(self, endpoint: Endpoint, rpc: Any, shape: str) -> Any:
        method = self._cached_method(endpoint, rpc)
        if method is None:
            make = getattr(await self._channel(endpoint), shape)
            method = make(
                rpc.path,
                request_serializer=rpc.request.SerializeToString,
                response_deserializer=rpc.response.FromString,
                _registered_method=True,  # as in generated stubs, so that grpcio prepares the path only once
            )
            self._methods[endpoint.text, rpc] = method
        return method

    async def _channel(self, endpoint: Endpoint) -> grpc.aio.Channel:
        channel = self._channels.get(endpoint)
        if channel is not None:
            return channel
        forks.before_channel(is_async=True)
        # This reads files and, with `verify=False`, connects to the server, so it must not run on the loop.
        target, options, credentials = await asyncio.to_thread(self._routes.find, endpoint)
        if self._is_closed:
            raise ValueError("closed")
        channel = self._channels.get(endpoint)
        if channel is None:
            if credentials is None:
                channel = grpc.aio.insecure_channel(target, options)
            else:
                channel = grpc.aio.secure_channel(target, credentials, options)
            self._channels[endpoint] = channel
            forks.connected_aio.add(self)
            if self.on_channel is not None:
                self.on_channel()
        return channel
