"""The interface between a gRPC service and the transport that carries its RPC.

The transport creates a `Call` and invokes the callbacks that the service has set, for example when a message
arrives. The service responds through the methods of `Call`. Both run on the event loop's thread, and a
service may respond from within a callback.

Every transport follows these rules:

- A call ends exactly once: through `reply`, `finish` or `fail` from the service, or because the client
  cancelled it, its deadline passed, or the connection was lost. All operations on an ended call are ignored,
  so late callbacks are harmless.
- `on_cancel` is called at most once, and only if the service did not end the call. `closed` is already true
  at that point. When the deadline passes, the transport fails the call itself.
- Stream messages are passed to `on_message` in order, one at a time. Messages that arrive before the service
  has set its callbacks are buffered.
- Sending never blocks. `pending_bytes` counts the bytes that the transport has not sent yet. Whenever it
  drops back to `WRITABLE_BYTES`, `on_writable` is called, unless the call has ended. A service that sends a
  lot of data must check `pending_bytes` and pause at a limit above `WRITABLE_BYTES`; with a lower limit it
  would never be resumed. It must also check the server-wide memory budget through `client` (see
  `rpc.grpc.backpressure`).
"""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from etcdpy.api.rpc.grpc.backpressure import UNLIMITED, Client
from etcdpy.api.rpc.grpc.call_metrics import UNCOUNTED
from etcdpy.api.rpc.grpc.errors import to_rpc_error

if TYPE_CHECKING:
    from asyncio import BaseTransport
    from collections.abc import Callable, Sequence

    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.api.rpc.grpc.observation import Observation
    from etcdpy.api.rpc.grpc.traffic_tables import Sums
    from etcdpy.state.auth import Login


# The low-water mark for `on_writable`. It is small compared with what a fast client reads in one round trip,
# but large enough for the service to resume before the client runs out of data.
WRITABLE_BYTES: Final = 32 * 1024


@mypyc_attr(allow_interpreted_subclasses=True)
class Call(ABC):
    """One RPC in progress. Each transport has a subclass.

    Attributes:
        path: `/package.Service/Method`.
        metadata: the first value of each client header, by lower-case name. Invalid UTF-8 bytes appear as
            lone surrogates. Binary (`-bin`) headers are omitted.
        peer: the client's address, for logs.
        client: the backpressure state of the RPC's connection.
        deadline: the client's deadline in event loop time, or None.
        counts: the metrics counters for this method and client version.
        observation: follows the RPC for a log, or None. The transport reports the end to it.
        started_at: when the handler was invoked, or 0 if RPCs are not timed.
        request, response, response_bytes: kept while an RPC is timed. A response in parts has only a size.
        flow: the row in which `etcdpyctl top` has last counted the RPC, or None. It also needs `request`.
        login: identifies the caller of a long RPC after its token has expired (`rpc.services.long_calls`).
    """

    __slots__ = (
        "client",
        "counts",
        "deadline",
        "flow",
        "login",
        "metadata",
        "observation",
        "on_cancel",
        "on_half_close",
        "on_message",
        "on_writable",
        "path",
        "peer",
        "request",
        "response",
        "response_bytes",
        "started_at",
    )

    def __init__(
        self,
        path: str,
        metadata: dict[str, str],
        peer: str,
        deadline: float | None,
        client: Client | None = None,
    ) -> None:
        self.client = Client(UNLIMITED, peer) if client is None else client
        self.path = path
        self.metadata = metadata
        self.peer = peer
        self.deadline = deadline
        self.counts = UNCOUNTED
        self.started_at = 0.0
        self.request = b""
        self.response: bytes | None = None
        self.response_bytes = 0
        self.observation: Observation | None = None
        self.flow: Sums | None = None
        self.login: Login | None = None
        self.on_message: Callable[[bytes], None] | None = None
        self.on_half_close: Callable[[], None] | None = None
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None

    # Unary calls: one response message.

    @abstractmethod
    def reply(self, message: bytes) -> None:
        """Send the response of a unary RPC with status OK."""

    def reply_parts(self, head: bytes, parts: Sequence[bytes], size: int) -> None:
        """Send a unary response made of `head` followed by `parts`. `size` is the length of the parts.

        The caller must not modify the parts, but may reuse them for other RPCs.
        """
        self.reply(head + b"".join(parts))

    def start_long_reply(self, size: int) -> None:
        """Start a unary response of exactly `size` bytes that will be sent in parts.

        Send the bytes with `continue_long_reply`, then call `finish`. Requires `supports_long_reply`.
        """
        raise NotImplementedError

    def continue_long_reply(self, parts: Sequence[bytes]) -> None:
        """Send the next bytes of the message that `start_long_reply` has started."""
        raise NotImplementedError

    @property
    def supports_long_reply(self) -> bool:
        """Whether the transport can send a message while it is still being produced."""
        return False

    @property
    def speaks_grpc(self) -> bool:
        """Whether the client receives protobuf messages, rather than their conversion to JSON."""
        return True

    def memory_of_long_reply(self, size: int) -> int:
        """Return the memory that a long reply needs up front; 0 if the transport streams it in parts."""
        return 0

    # Streams: any number of response messages.

    @abstractmethod
    def send(self, message: bytes) -> None:
        """Send one message of a stream."""

    def send_parts(self, parts: Sequence[bytes]) -> None:
        """Send one stream message that is split into parts. The transport may avoid joining them."""
        self.send(b"".join(parts))

    def send_joinable(self, message: bytes) -> None:
        """Send a stream message. The transport may join consecutive messages of this kind into one."""
        self.send(message)

    @abstractmethod
    def finish(self) -> None:
        """End the call with status OK, after all previously sent messages."""

    # Methods for all kinds of calls.

    def memory_of(self, size: int, part: object) -> int:
        """Return the additional memory needed to send a message of `size` bytes.

        `part` is a large buffer in the message, which the transport may already hold for other RPCs.
        """
        return size

    @abstractmethod
    def fail(self, error: RpcError) -> None:
        """End the call with an error, after all previously sent messages."""

    @abstractmethod
    def pause_reading(self) -> None:
        """Stop delivering request messages. The client can keep sending until its window is full."""

    @abstractmethod
    def resume_reading(self) -> None:
        """Resume delivering request messages."""

    @property
    @abstractmethod
    def pending_bytes(self) -> int:
        """Bytes sent by the service that the transport has not passed on yet."""

    @property
    @abstractmethod
    def closed(self) -> bool:
        """Whether the call has ended."""

    @property
    def has_unread_input(self) -> bool:
        """Whether the server is behind in reading the connection, which may hold a cancellation."""
        return False

    @property
    def is_abandoned(self) -> bool:
        """Whether the client no longer waits for the response. That can be known before the call ends."""
        return self.closed

    @property
    def certificate_name(self) -> str | None:
        """The verified client certificate's common name (possibly empty), or None without a certificate."""
        return None

    @property
    def transport(self) -> BaseTransport | None:
        """The client's connection, or None if the call has no connection."""
        return None

    def fail_with(self, error: Exception) -> None:
        """End the call with the status for an exception. If it shows damage, also report that."""
        self.fail(to_rpc_error(self.client.shared.guard.explain(error)))

    def abort(self, error: RpcError) -> None:
        """End the call with an error that did not come from the service, and call `on_cancel`."""
        if self.closed:
            return
        on_cancel = self.on_cancel  # `fail` may clear it
        self.fail(error)
        if on_cancel is not None:
            on_cancel()
