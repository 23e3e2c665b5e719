"""Interface of the client's transports, which make each call once, at a given endpoint.

`SyncTransport` blocks the calling thread, `AsyncTransport` suspends a task. The other modules of the client
use only this interface, so they work with both.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine
    from contextlib import AbstractContextManager

    from google.protobuf.message import Message

    from etcdpy.client import rpcs
    from etcdpy.client.settings import Endpoint

    Metadata = tuple[tuple[str, str], ...]

Request = TypeVar("Request", bound="Message")
Response = TypeVar("Response", bound="Message")
T = TypeVar("T")
Sent = TypeVar("Sent", bound="Message", contravariant=True)
Received = TypeVar("Received", bound="Message", covariant=True)


class Stream(Protocol[Sent, Received]):
    """A call with a stream of requests and a stream of responses."""

    def send(self, request: Sent) -> None:
        """Queue a request without waiting."""
        ...

    def responses(self) -> AsyncIterator[Received]:
        """Iterate until the call ends. Raises `grpc.RpcError` if it ends with an error."""
        ...

    def cancel(self) -> None: ...


class Condition(Protocol):
    """Waits until a predicate has become true, like `threading.Condition`."""

    def notify(self) -> None:
        """Make all waiters check their predicates again. The lock must be held."""
        ...

    async def wait_for(self, is_true: Callable[[], bool], timeout: float | None) -> bool:
        """Wait at most `timeout` seconds until `is_true`, which is called with the lock held, returns True.

        Returns:
            Whether it did in time.
        """
        ...


class Transport(Protocol):
    """Makes each call once, at a given endpoint. Failures are raised as `grpc.RpcError`."""

    on_channel: Callable[[], None] | None
    """Called when a channel was opened; so also at the first call after a fork."""

    async def send(
        self,
        endpoint: Endpoint,
        rpc: rpcs.UnaryRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> Response:
        """Send one request and return its response, without a retry."""
        ...

    def receive(
        self,
        endpoint: Endpoint,
        rpc: rpcs.ServerStreamRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> AsyncIterator[Response]:
        """Send one request and iterate over the responses. Closing the iterator ends the call."""
        ...

    async def open_stream(
        self,
        endpoint: Endpoint,
        rpc: rpcs.BidirectionalRpc[Request, Response],
        metadata: Metadata,
        timeout: float | None = None,
    ) -> Stream[Request, Response]:
        """Open a bidirectional stream."""
        ...

    def retire(self, endpoint: Endpoint) -> None:
        """Stop dialing an endpoint that is no longer in use. Its running calls go on."""
        ...

    async def sleep(self, seconds: float) -> None: ...

    async def run_blocking(self, job: Callable[[], T]) -> T:
        """Run a function that blocks; with asyncio, in a thread."""
        ...

    def run_in_background(self, coroutine: Coroutine[Any, Any, None], name: str) -> None:
        """Run a coroutine in the background, in a thread or a task of its own."""
        ...

    async def run_shielded(self, coroutine: Coroutine[Any, Any, None], wait_s: float | None = None) -> None:
        """Run a coroutine that continues if the calling task is cancelled, or has waited for `wait_s`."""
        ...

    def start_callback(self, callback: Callable[[], object]) -> None:
        """Run a user's callback apart from the client's own work, and log its exception."""
        ...

    async def finish_callbacks(self) -> None:
        """Give the callbacks that were started a moment to return."""
        ...

    def new_lock(self) -> AbstractContextManager[object]:
        """Return a lock for data that a background coroutine shares with other callers."""
        ...

    def new_condition(self, lock: AbstractContextManager[object]) -> Condition:
        """Return a condition for data that `lock` protects."""
        ...
