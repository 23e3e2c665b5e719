"""Everything between a client method and the network. This file defines the `Transport` interface.

    caller              chooses the endpoint, adds the token, enforces the deadline and retries; read it first
    retry               which errors allow a retry, and the backoff
    sync_transport      sends one RPC to one endpoint, and blocks the calling thread
    async_transport     does the same with `grpc.aio`, and suspends a task
    persistent_stream   base class of the watch and lease streams, which reopen when they break
    routes              TLS for each endpoint: renewed certificates, and a tunnel if grpcio's TLS fails
    cluster_choice      refuses the endpoints of a cluster that a recovery has replaced
    token_cache         the auth token, with one login for all concurrent RPCs
    term                ends the writes and waits of a leader's task with its leadership
    member_follower     adds the members' client URLs to the endpoints
    srv                 endpoints from DNS SRV records
    forks               detaches a child process from its parent's connections

The client's other modules use only the `Transport` interface, so they work with both transports.
"""

from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Protocol
lazy from contextlib import AbstractContextManager

lazy from google.protobuf.message import Message

lazy from etcdpy.client import rpcs
lazy from etcdpy.client.settings import Endpoint

type Metadata = tuple[tuple[str, str], ...]


class Stream[Sent: Message, Received: Message](Protocol):
    """A bidirectional streaming RPC."""

    def send(self, request: Sent) -> None:
        """Queue a request without waiting."""
        ...

    def responses(self) -> AsyncIterator[Received]:
        """Iterate over the responses until the RPC ends. Raises `grpc.RpcError` if it fails."""
        ...

    def cancel(self) -> None: ...


class Condition(Protocol):
    """Waits until a predicate has become true, like `threading.Condition`."""

    def notify(self) -> None:
        """Make all waiters check their predicates again. The lock must be held."""
        ...

    async def wait_for(self, is_true: Callable[[], bool], timeout: float | None) -> bool:
        """Wait up to `timeout` seconds for `is_true` to return True. `is_true` runs with the lock held.

        Returns:
            False on timeout.
        """
        ...


class Transport(Protocol):
    """Sends each RPC once, to a given endpoint. Failures are raised as `grpc.RpcError`."""

    on_channel: Callable[[], None] | None
    """Called whenever a channel is opened. That also happens on the first RPC after a fork."""

    async def send[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: rpcs.UnaryRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> Response:
        """Send one request and return its response, without a retry."""
        ...

    def receive[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: rpcs.ServerStreamRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> AsyncIterator[Response]:
        """Send one request and iterate over the responses. Closing the iterator cancels the RPC."""
        ...

    async def open_stream[Request: Message, Response: Message](
        self,
        endpoint: Endpoint,
        rpc: rpcs.BidirectionalRpc[Request, Response],
        metadata: Metadata,
        timeout: float | None = None,
    ) -> Stream[Request, Response]:
        """Open a bidirectional stream."""
        ...

    def retire(self, endpoint: Endpoint) -> None:
        """Stop connecting to an endpoint that is no longer in use. Its running RPCs continue."""
        ...

    async def sleep(self, seconds: float) -> None: ...

    async def run_blocking[T](self, job: Callable[[], T]) -> T:
        """Run a blocking function. The asyncio transport runs it in a thread."""
        ...

    def run_in_background(self, coroutine: Coroutine[Any, Any, None], name: str) -> None:
        """Run a coroutine in the background, in its own thread or task."""
        ...

    async def run_shielded(self, coroutine: Coroutine[Any, Any, None], wait_s: float | None = None) -> None:
        """Run a coroutine and wait up to `wait_s` for it. It continues even if the caller is cancelled."""
        ...

    def start_callback(self, callback: Callable[[], object]) -> None:
        """Run a user's callback outside the client's own coroutines, and log any exception."""
        ...

    async def finish_callbacks(self) -> None:
        """Wait briefly for started callbacks to return."""
        ...

    def new_lock(self) -> AbstractContextManager[object]:
        """Return a lock for data that a background coroutine shares with other callers."""
        ...

    def new_condition(self, lock: AbstractContextManager[object]) -> Condition:
        """Return a condition for data that `lock` protects."""
        ...
