"""Base class of the client's API groups, such as KV and lease: passes their requests to the `Caller`."""

import copy
import functools
import inspect
import math
from annotationlib import Format
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Self

lazy from google.protobuf.message import Message

from etcdpy.client.arguments import checked_timeout
from etcdpy.client.errors import EtcdError
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.settings import check_not_plain
from etcdpy.client.sync_async import sync_or_async, sync_or_async_iterator
from etcdpy.client.transport import forks
from etcdpy.client.transport.caller import DEFAULT, Caller, Timeout
lazy from etcdpy.client.op import Operation
lazy from etcdpy.client.problems import Problem
lazy from etcdpy.client.rpcs import ServerStreamRpc, UnaryRpc


class Calls:
    """Passes requests to the `Caller`. `within`, `at` and `namespace` return reconfigured copies."""

    _caller: Caller
    _timeout: Timeout = DEFAULT
    _endpoint: str | None = None

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints, including any added by `follow_members`. The current endpoint comes first."""
        return self._caller.endpoints

    def problems(self) -> list[Problem]:
        """Return what does not work now in the background of this client and its copies, oldest first.

        This sends no request, is never awaited, and is safe from any thread.
        """
        forks.reset_if_forked()
        return self._caller.problems.current()

    def within(self, timeout: float | None) -> Self:
        """Return a copy of this client with a new timeout per request, in seconds. None means no limit."""
        view = copy.copy(self)
        view._timeout = checked_timeout(timeout)
        return view

    def at(self, endpoint: str) -> Self:
        """Return a copy of this client that sends its requests only to this endpoint. Raises BadEndpoint.

        Watches and lease renewals stay on the streams that all copies share.
        """
        check_not_plain(self._caller.settings, [endpoint])
        view = copy.copy(self)
        view._endpoint = self._caller.find_endpoint(endpoint).text
        return view

    def namespace(self, prefix: Key) -> Self:
        """Return a copy of this client that reads and writes only the keys under a prefix.

        The prefix is added to the keys in all requests, watches and recipes, and removed from the keys in
        their results. The copy shares this client's connections, so closing either client closes both.
        Methods that take no keys, such as `compact`, `revoke` and `snapshot`, apply to the whole cluster.
        In a namespace, a transaction cannot delete `prefix("")` or `from_key` and put a key in that range.

        Args:
            prefix: should usually end with a separator, because `"app"` also matches keys under `"app2"`.
        """
        start = as_bytes(prefix)
        if not start:
            raise ValueError("the prefix of a namespace is empty, so it would cover every key")
        view = copy.copy(self)
        view._caller = self._caller.with_namespace(start)
        return view

    @sync_or_async
    async def call[Request: Message, Response: Message](
        self,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        *,
        timeout: Timeout = DEFAULT,
        endpoint: str | None = None,
        repeatable: bool | None = None,
    ) -> Response:
        """Send one request and return the response, both as protobuf messages.

        Args:
            timeout: the total time for all attempts, in seconds, or None for no limit. The default is the
                client's timeout.
            endpoint: use only this endpoint.
            repeatable: whether the request may be retried when its outcome is unknown. The default is
                `rpc.repeatable`.

        Raises:
            EtcdError: the request failed. The subclass depends on the gRPC status.
        """
        timeout = timeout if timeout is DEFAULT else checked_timeout(timeout)
        return await self._send(
            rpc, request, timeout=timeout, endpoint=endpoint, repeatable=repeatable, writes=not rpc.repeatable
        )

    @sync_or_async_iterator
    async def receive[Request: Message, Response: Message](
        self,
        rpc: ServerStreamRpc[Request, Response],
        request: Request,
        *,
        timeout: Timeout = None,
        endpoint: str | None = None,
    ) -> AsyncIterator[Response]:
        """Send one request and iterate over the stream of responses.

        Raises:
            EtcdError: the request failed. The subclass depends on the gRPC status.
        """
        async for response in self._receive(rpc, request, timeout=timeout, endpoint=endpoint):
            yield response

    @sync_or_async
    async def run[T](self, operation: Operation[T]) -> T:
        """Run an operation built with `op`: `client.run(op.get("k"))` is the same as `client.get("k")`."""
        return await self._run(operation)

    # Internal coroutines, shared by the blocking and the asyncio methods.

    async def _run[T](self, operation: Operation[T]) -> T:
        if operation._namespaces:
            operation._check_namespace(self._caller.cluster_key(b""))
        response = await self._caller.call(
            operation.rpc,
            operation.request,
            timeout=self._timeout,
            endpoint=self._endpoint,
            repeatable=not operation.writes,
        )
        return operation.parse(response)

    async def _send[Request: Message, Response: Message](
        self,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        *,
        timeout: Timeout = DEFAULT,
        endpoint: str | None = None,
        repeatable: bool | None = None,
        writes: bool = False,
    ) -> Response:
        return await self._caller.call(
            rpc,
            request,
            timeout=self._timeout if timeout is DEFAULT else timeout,
            endpoint=endpoint or self._endpoint,
            repeatable=repeatable,
            writes=writes,
        )

    def _receive[Request: Message, Response: Message](
        self,
        rpc: ServerStreamRpc[Request, Response],
        request: Request,
        *,
        timeout: Timeout = None,
        endpoint: str | None = None,
    ) -> AsyncIterator[Response]:
        return self._caller.receive(rpc, request, timeout=timeout, endpoint=endpoint or self._endpoint)

    async def _retry[T](
        self,
        call: Callable[[], Awaitable[T]],
        may_retry: Callable[[EtcdError], bool],
        *,
        pause_s: float = 0.0,
        retries_max: float = math.inf,
    ) -> T:
        """Retry an idempotent call while `may_retry` accepts its error. Each attempt gets a new timeout.

        `Caller` retries an RPC only until its timeout expires. This loop lets a recipe keep trying longer.
        """
        while True:
            try:
                return await call()
            except EtcdError as error:
                if retries_max <= 0 or not may_retry(error):
                    raise
            retries_max -= 1
            if pause_s:
                await self._caller.transport.sleep(pause_s)


def operation_method[**P, T](build: Callable[P, Operation[T]]) -> sync_or_async[Calls, P, T]:
    """Turn a function from `op` into a method that has the same signature and runs the operation."""

    async def run(calls: Calls, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await calls._run(build(*args, **kwargs))

    functools.update_wrapper(run, build)
    # Otherwise newer versions of `unittest.mock` would look at `build`, which is not a coroutine function.
    del vars(run)["__wrapped__"]
    signature = inspect.signature(build, annotation_format=Format.STRING)
    receiver = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    vars(run)["__signature__"] = signature.replace(parameters=[receiver, *signature.parameters.values()])
    return sync_or_async(run)
