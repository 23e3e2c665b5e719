"""Synchronous transport: grpcio's blocking channels.

Its coroutines never suspend; they block the calling thread instead. See `sync_async.py`.
"""

import logging
import os
import queue
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import partial
from typing import Any, Final, cast
lazy from contextlib import AbstractContextManager

import grpc
lazy from google.protobuf.message import Message

from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport import Metadata, forks
from etcdpy.client.transport.routes import RETIRE_S, Routes
from etcdpy.foundation.systems import waits
lazy from etcdpy.client.rpcs import BidirectionalRpc, ServerStreamRpc, UnaryRpc
lazy from etcdpy.client.settings import Endpoint, Settings

# Maximum time for which `wait_lost` and `close` wait for a running callback.
CALLBACK_WAIT_S: Final = 0.1


class SyncStream[Request: Message, Response: Message]:
    """A blocking bidirectional streaming RPC."""

    def __init__(
        self,
        method: Any,
        metadata: Metadata,
        timeout: float | None,
        examine: Callable[[Any], Exception],
        on_cancel: Callable[[], None] = lambda: None,
    ) -> None:
        self._examine = examine
        self._on_cancel = on_cancel
        self._outgoing: queue.SimpleQueue[Request | None] = queue.SimpleQueue()
        self._must_abort = False
        self._call = method(self._requests(), metadata=metadata, timeout=timeout)
        forks.running_calls.add(self)

    def _requests(self) -> Iterator[Request]:
        yield from iter(self._outgoing.get, None)
        if self._must_abort:
            raise ConnectionAbortedError("the client ends a stream that an interceptor has wrapped")

    def send(self, request: Request) -> None:
        self._outgoing.put(request)

    async def responses(self) -> AsyncIterator[Response]:
        try:
            for response in self._call:
                yield response
        except grpc.RpcError as error:
            raise self._examine(error) from None

    def cancel(self) -> None:
        if hasattr(self._call, "cancel"):
            self._call.cancel()
        else:  # an interceptor returned a generator; raising in the request iterator cancels the RPC
            self._must_abort = True
        # None stops grpcio's thread, which is still waiting for the next request.
        self._outgoing.put(None)
        forks.running_calls.discard(self)
        self._on_cancel()


class SyncCondition:
    """A `threading.Condition` with the interface of `transport.Condition`."""

    def __init__(self, lock: Any) -> None:
        self._condition = threading.Condition(lock)

    def notify(self) -> None:
        with self._condition:
            self._condition.notify_all()

    async def wait_for(self, is_true: Callable[[], bool], timeout: float | None) -> bool:
        with self._condition:
            return waits.wait(partial(self._condition.wait_for, is_true), timeout)


class SyncTransport:
    """Holds one grpcio channel per endpoint, opened on first use. Safe for concurrent use by threads."""

    def __init__(self, settings: Settings) -> None:
        self.on_channel: Callable[[], None] | None = None
        self._settings = settings
        self._routes = Routes(settings)
        self._retired: list[grpc.Channel] = []
        """Replaced channels. They get no new RPCs, but their open streams continue."""
        self._channels: dict[Endpoint, grpc.Channel] = {}
        self._methods: dict[tuple[str, Any], Any] = {}
        """Cached stubs by endpoint text and RPC. The text is faster to hash than the `Endpoint`."""
        self._calls: dict[object, str] = {}
        """The endpoint text of each RPC in progress, by call id."""
        self._closing = threading.Event()
        self._lock = forks.new_lock()
        self._callbacks: dict[threading.Thread, float] = {}
        """Maps each thread that runs a callback to the deadline for joining that thread."""
        forks.register(self)

    def after_fork(self) -> None:
        """Abandon the parent's channels without closing them. The next RPC opens a new channel."""
        forks.abandon(*self._channels.values(), *self._retired, self._routes)
        self._routes = Routes(self._settings)
        self._retired = []
        self._channels = {}
        self._methods = {}
        self._callbacks = {}
        self._calls = {}
        if not self._closing.is_set():
            self._closing = threading.Event()

    async def send[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> Response:
        call_id = self._begin_call(endpoint)
        try:
            method = self._method(endpoint, rpc, "unary_unary")
            return cast("Response", method(request, timeout=timeout, metadata=metadata))
        except grpc.RpcError as error:
            if not self._has_found_tunnel(endpoint, error):
                raise self._routes.explain(endpoint, error) from None
        finally:
            self._end_call(call_id)
        return await self.send(endpoint, rpc, request, timeout, metadata)  # the request was not sent

    async def receive[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: ServerStreamRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> AsyncIterator[Response]:
        call_id = self._begin_call(endpoint)
        call = None
        pid = os.getpid()
        try:
            call = self._method(endpoint, rpc, "unary_stream")(request, timeout=timeout, metadata=metadata)
            forks.running_calls.add(call)
            for response in call:
                yield response
                forks.check_owner(pid)
        except grpc.RpcError as error:
            raise self._examine(endpoint, error) from None
        finally:
            self._end_call(call_id)
            if call is not None:
                forks.cancel_call(call, pid)

    async def open_stream[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: BidirectionalRpc[Request, Response],
        metadata: Metadata,
        timeout: float | None = None,
    ) -> SyncStream[Request, Response]:
        _report_unprepared_gevent()
        end_call = partial(self._end_call, self._begin_call(endpoint))
        try:
            method = self._method(endpoint, rpc, "stream_stream")
            return SyncStream(method, metadata, timeout, partial(self._examine, endpoint), end_call)
        except BaseException:
            end_call()
            raise

    def retire(self, endpoint: Endpoint) -> None:
        self._routes.mark_outdated(endpoint)

    async def sleep(self, seconds: float) -> None:
        waits.wait(self._closing.wait, seconds)

    async def run_blocking[T](self, job: Callable[[], T]) -> T:
        return job()

    def new_lock(self) -> AbstractContextManager[object]:
        return forks.new_lock()

    def new_condition(self, lock: AbstractContextManager[object]) -> SyncCondition:
        return SyncCondition(lock)

    def run_in_background(self, coroutine: Coroutine[Any, Any, None], name: str) -> None:
        threading.Thread(target=run_sync, args=(coroutine,), name=f"etcd-client-{name}", daemon=True).start()

    async def run_shielded(self, coroutine: Coroutine[Any, Any, None], wait_s: float | None = None) -> None:
        await coroutine

    def start_callback(self, callback: Callable[[], object]) -> None:
        def run() -> None:
            try:
                callback()
            except BaseException:
                logging.getLogger("etcdpy.client").exception("exception in callback %r", callback)
            finally:
                self._callbacks.pop(thread, None)

        thread = threading.Thread(target=run, name="etcd-client-callback", daemon=True)
        self._callbacks[thread] = time.monotonic() + CALLBACK_WAIT_S
        try:
            thread.start()
        except RuntimeError:  # the interpreter is shutting down, or has too many threads
            run()

    async def finish_callbacks(self) -> None:
        for thread, deadline in self._callbacks.copy().items():
            if thread.is_alive() and thread is not threading.current_thread():
                thread.join(max(deadline - time.monotonic(), 0.0))

    def close(self) -> None:
        """Close all channels, which cancels their RPCs."""
        forks.reset_if_forked()
        run_sync(self.finish_callbacks())
        self._closing.set()
        with self._lock:
            channels = [*self._channels.values(), *self._retired]
            self._channels = {}
            self._retired = []
            self._methods.clear()
        for channel in channels:
            channel.close()
        self._routes.close()

    def _has_found_tunnel(self, endpoint: Endpoint, error: grpc.RpcError) -> bool:
        return self._routes.note_failure(endpoint, error) and self._routes.open_tunnel(endpoint)

    def _examine(self, endpoint: Endpoint, error: grpc.RpcError) -> Exception:
        """Prepare the next attempt after a stream has failed, and return the error to raise."""
        self._has_found_tunnel(endpoint, error)
        return cast("Exception", self._routes.explain(endpoint, error))

    def _retire_outdated(self) -> None:
        with self._lock:
            for endpoint in self._routes.take_outdated() & self._channels.keys():
                self._retired.append(self._channels.pop(endpoint))
                self._methods = {
                    key: method for key, method in self._methods.items() if key[0] != endpoint.text
                }
                calls = [call for call, text in self._calls.copy().items() if text == endpoint.text]
                self.run_in_background(self._close_after_calls(self._retired[-1], calls), "retire")

    async def _close_after_calls(self, channel: grpc.Channel, calls: list[object]) -> None:
        """Close a retired channel once these RPCs have ended. It would otherwise reconnect forever."""
        while not self._closing.is_set() and any(call in self._calls for call in calls):
            await self.sleep(RETIRE_S)
        with self._lock:
            if channel in self._retired:
                self._retired.remove(channel)
                channel.close()

    def _begin_call(self, endpoint: Endpoint) -> object:
        """Register an RPC and return its id. Call this before `_method` to keep the RPC's channel open."""
        forks.reset_if_forked()
        if time.monotonic() >= self._routes.check_at:
            self._retire_outdated()
        self._calls[call_id := object()] = endpoint.text
        return call_id

    def _end_call(self, call_id: object) -> None:
        self._calls.pop(call_id, None)

    def _method(self, endpoint: Endpoint, rpc: Any, shape: str) -> Any:
        method = self._methods.get((endpoint.text, rpc))
        if method is None:
            with self._lock:
                make = getattr(self._channel(endpoint), shape)
                method = make(
                    rpc.path,
                    request_serializer=rpc.request.SerializeToString,
                    response_deserializer=rpc.response.FromString,
                    # As in generated stubs, so that grpcio prepares the path only once
                    _registered_method=True,
                )
                self._methods[endpoint.text, rpc] = method
        return method

    def _channel(self, endpoint: Endpoint) -> grpc.Channel:
        with self._lock:
            channel = self._channels.get(endpoint)
            if channel is None:
                if self._closing.is_set():
                    raise ValueError("closed")
                forks.before_channel(is_async=False)
                target, options, credentials = self._routes.find(endpoint)
                if credentials is None:
                    channel = grpc.insecure_channel(target, options)
                else:
                    channel = grpc.secure_channel(target, credentials, options)
                self._channels[endpoint] = channel
                if self.on_channel is not None:
                    self.on_channel()
            return channel


def _report_unprepared_gevent() -> None:
    """Log an error that explains the fix if waiting for a stream would block all gevent greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey and monkey.is_module_patched("threading") and "grpc.experimental.gevent" not in sys.modules:
        logging.getLogger("etcdpy.client").error(
            "under gevent, a watch, view or lease blocks all greenlets unless the program first calls "
            "grpc.experimental.gevent.init_gevent()"
        )
