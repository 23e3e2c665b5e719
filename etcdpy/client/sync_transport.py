"""Synchronous transport: grpcio's blocking channels.

Its coroutines never suspend; they block the calling thread instead. See `sync_async.py`.
"""

from __future__ import annotations

import logging
import os
import queue
import threading
import time
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

import grpc

from etcdpy.client import forks
from etcdpy.client.sync_async import run_sync

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine
    from contextlib import AbstractContextManager

    from google.protobuf.message import Message

    from etcdpy.client.rpcs import BidirectionalRpc, ServerStreamRpc, UnaryRpc
    from etcdpy.client.settings import Endpoint, Settings
    from etcdpy.client.transport import Metadata

Request = TypeVar("Request", bound="Message")
Response = TypeVar("Response", bound="Message")
T = TypeVar("T")

# `wait_lost` and `close` return after the callbacks, unless one takes longer than this.
CALLBACK_WAIT_S: Final = 0.1


class SyncStream(Generic[Request, Response]):
    """A blocking call with a stream of requests and a stream of responses."""

    def __init__(self, method: Any, metadata: Metadata, timeout: float | None) -> None:
        self._outgoing: queue.SimpleQueue[Request | None] = queue.SimpleQueue()
        self._call = method(iter(self._outgoing.get, None), metadata=metadata, timeout=timeout)
        forks.running_calls.add(self)

    def send(self, request: Request) -> None:
        self._outgoing.put(request)

    async def responses(self) -> AsyncIterator[Response]:
        for response in self._call:
            yield response

    def cancel(self) -> None:
        self._call.cancel()
        # grpcio's thread still waits for the next request. None ends it.
        self._outgoing.put(None)
        forks.running_calls.discard(self)


class SyncCondition:
    """A `threading.Condition` with the interface of `transport.Condition`."""

    def __init__(self, lock: Any) -> None:
        self._condition = threading.Condition(lock)

    def notify(self) -> None:
        with self._condition:
            self._condition.notify_all()

    async def wait_for(self, is_true: Callable[[], bool], timeout: float | None) -> bool:
        with self._condition:
            return self._condition.wait_for(is_true, timeout)


class SyncTransport:
    """Holds one grpcio channel per endpoint, opened on first use. Safe for concurrent use by threads."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._channels: dict[Endpoint, grpc.Channel] = {}
        self._methods: dict[tuple[Endpoint, Any], Any] = {}
        self._closing = threading.Event()
        self._lock = forks.new_lock()
        self._callbacks: dict[threading.Thread, float] = {}
        """The threads that run callbacks, and the time until which others wait for each."""
        forks.register(self)

    def after_fork(self) -> None:
        """Leave the parent's channels alone. The next call opens a new one."""
        forks.abandon(*self._channels.values())
        self._channels, self._methods, self._callbacks = {}, {}, {}
        if not self._closing.is_set():
            self._closing = threading.Event()

    async def send(
        self,
        endpoint: Endpoint,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> Response:
        method = self._method(endpoint, rpc, "unary_unary")
        return cast("Response", method(request, timeout=timeout, metadata=metadata))

    async def receive(
        self,
        endpoint: Endpoint,
        rpc: ServerStreamRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> AsyncIterator[Response]:
        call = self._method(endpoint, rpc, "unary_stream")(request, timeout=timeout, metadata=metadata)
        pid = os.getpid()
        forks.running_calls.add(call)
        try:
            for response in call:
                yield response
                forks.check_owner(pid)
        finally:
            forks.cancel_call(call, pid)

    async def open_stream(
        self,
        endpoint: Endpoint,
        rpc: BidirectionalRpc[Request, Response],
        metadata: Metadata,
        timeout: float | None = None,
    ) -> SyncStream[Request, Response]:
        return SyncStream(self._method(endpoint, rpc, "stream_stream"), metadata, timeout)

    async def sleep(self, seconds: float) -> None:
        self._closing.wait(seconds)

    async def run_blocking(self, job: Callable[[], T]) -> T:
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
        """Close all channels, which ends their calls."""
        forks.reset_if_forked()
        run_sync(self.finish_callbacks())
        self._closing.set()
        with self._lock:
            channels, self._channels = self._channels, {}
            self._methods.clear()
        for channel in channels.values():
            channel.close()

    def _method(self, endpoint: Endpoint, rpc: Any, shape: str) -> Any:
        forks.reset_if_forked()
        method = self._methods.get((endpoint, rpc))
        if method is None:
            make = getattr(self._channel(endpoint), shape)
            method = make(
                rpc.path,
                request_serializer=rpc.request.SerializeToString,
                response_deserializer=rpc.response.FromString,
            )
            self._methods[endpoint, rpc] = method
        return method

    def _channel(self, endpoint: Endpoint) -> grpc.Channel:
        with self._lock:
            channel = self._channels.get(endpoint)
            if channel is None:
                if self._closing.is_set():
                    raise ValueError("closed")
                forks.before_channel(is_async=False)
                options, credentials = self._settings.connection(endpoint)
                if credentials is None:
                    channel = grpc.insecure_channel(endpoint.target, options)
                else:
                    channel = grpc.secure_channel(endpoint.target, credentials, options)
                self._channels[endpoint] = channel
            return channel
