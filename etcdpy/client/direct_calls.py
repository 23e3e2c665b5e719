"""A fast path for the unary calls of `AsyncClient`: they run in the caller's task.

`grpc.aio` starts a task for each call, which takes two more turns of the event loop. This module calls the
layer below it. That layer is private, so the public way is used with other releases of grpcio than the known
ones, and if the layer does not have the expected names and arguments.

While other calls are in progress, a call waits for one turn of the loop before it is sent. The calls of one
turn thus reach grpcio together, which wakes its threads and writes to the socket once for many of them.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, cast

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.client.rpcs import UnaryRpc
    from etcdpy.client.transport import Metadata

# Raise the second one when the tests of the client pass with a newer release.
VERSION_MIN: Final = (1, 80)
VERSION_MAX: Final = (1, 86)
_PRIVATE_NAMES: Final = {
    "_AioCall": ("cancel", "done", "is_ok", "status"),
    "AioRpcStatus": ("code", "details"),
}
_CODES: Final = {code.value[0]: code for code in grpc.StatusCode}


class DirectMethod:
    """Does what a `grpc.aio.UnaryUnaryMultiCallable` does.

    Args:
        method: the public object, whose channel, path and event loop are used.
        rpc: has the types of the messages.
        running: holds the calls in progress, because closing the channel does not cancel them.
    """

    def __init__(self, method: Any, rpc: UnaryRpc[Any, Any], running: set[Any]) -> None:
        self._method = method
        self._handle = (method._registered_call_handle,) if hasattr(method, "_registered_call_handle") else ()
        self._encode = rpc.request.SerializeToString
        self._parse: Callable[[bytes], Message] = rpc.response.FromString
        self._running = running

    @staticmethod
    def can_replace(method: Any) -> bool:
        """Return whether grpcio is a known release, and no tracing library has added interceptors."""
        try:
            version = tuple(int(part) for part in grpc.__version__.split(".")[:2])
            layer = cast("Any", grpc)._cython.cygrpc
            has_names = all(
                hasattr(getattr(layer, kind), name)
                for kind, names in _PRIVATE_NAMES.items()
                for name in names
            )
            return VERSION_MIN <= version <= VERSION_MAX and has_names and not method._interceptors
        except (AttributeError, ValueError):
            return False

    async def call(self, request: Message, *, timeout: float | None, metadata: Metadata) -> Message:
        """Send a request and return its response. Raises `grpc.aio.AioRpcError`."""
        encoded = self._encode(request)
        deadline = None if timeout is None else time.time() + timeout  # noqa: TID251 - grpcio's clock
        method = self._method
        call: Any = None
        exchange: Any = None
        try:
            # In another event loop, the request would be sent and its response could not be received.
            if method._loop is asyncio.get_running_loop():
                call = method._channel.call(method._method, deadline, None, None, *self._handle)
                exchange = call.unary_unary(encoded, metadata)
        except (AttributeError, TypeError):
            pass  # the private layer has changed; nothing is sent before `exchange` is awaited
        if exchange is None:
            return cast("Message", await method(request, timeout=timeout, metadata=metadata))
        self._running.add(call)
        try:
            if len(self._running) > 1:
                await asyncio.sleep(0)
            response: Any = None if call.done() else await exchange  # done: the client was closed meanwhile
        except BaseException:
            if call in self._running:  # not in a child process, which leaves its parent's calls alone
                call.cancel("Locally cancelled by application!")
            raise
        finally:
            self._running.discard(call)
            exchange.close()  # if it has not begun, Python would warn
        if not call.is_ok():
            status = await call.status()
            raise rpc_error(_CODES.get(status.code(), grpc.StatusCode.UNKNOWN), status.details())
        try:
            return self._parse(response)
        except (DecodeError, TypeError):  # TypeError: the status was OK, but there was no message
            raise rpc_error(grpc.StatusCode.INTERNAL, "Exception deserializing response!") from None


def rpc_error(code: grpc.StatusCode, text: str) -> Exception:
    """Return the exception with which `grpc.aio` reports a status."""
    error: Exception = grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), text)
    return error
