"""The interface between a gRPC service and the transport that carries its call.

The transport creates a `Call` and calls the callbacks that the service has set, for example when a message
arrives. The service responds with the methods. Both run on the event loop's thread, and a service may respond
within a callback.

Every transport follows these rules:

- A call ends once: by `reply`, `finish` or `fail` from the service, or because the client cancelled it, its
  deadline passed, or the connection was lost. Everything that a service does with an ended call is ignored,
  so late callbacks do no harm.
- `on_cancel` is called at most once, if a call was not ended by its service. `closed` is true by then. When
  the deadline passes, the transport fails the call itself.
- Messages of a stream are passed to `on_message` in order, one at a time. Messages that arrive before the
  service has set its callbacks are kept.
- Sending never blocks. `pending_bytes` is what the transport could not pass on yet. Each time it falls to
  `WRITABLE_BYTES` after it was above, `on_writable` is called, unless the call has ended. A service that
  sends large amounts checks `pending_bytes` first, and pauses at a limit above `WRITABLE_BYTES`: with a lower
  one it would never be resumed. It also asks `client` whether all calls together have room
  (`rpc.grpc.backpressure`).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from etcdpy.rpc.grpc.backpressure import UNLIMITED, Client
from etcdpy.rpc.grpc.call_metrics import UNCOUNTED

if TYPE_CHECKING:
    from asyncio import BaseTransport
    from collections.abc import Callable, Sequence

    from etcdpy.rpc.grpc.errors import RpcError


# Small compared with what a fast client reads in one round trip, so that the service continues before the
# client has read everything.
WRITABLE_BYTES: Final = 32 * 1024


@mypyc_attr(allow_interpreted_subclasses=True)
class Call(ABC):
    """One call; each transport has a subclass.

    Attributes:
        path: `/package.Service/Method`.
        metadata: the client's headers by lower-case name, the first value of each. Bytes that are not UTF-8
            appear as lone surrogates. Binary (`-bin`) headers are left out.
        peer: address of the client, for logs.
        client: what the call's connection uses of the server.
        deadline: loop time at which the client gives up; None if never.
        counts: the counters for this kind of call.
        started_at: when its method was called, if calls are timed, otherwise 0.
    """

    __slots__ = (
        "client",
        "counts",
        "deadline",
        "metadata",
        "on_cancel",
        "on_half_close",
        "on_message",
        "on_writable",
        "path",
        "peer",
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
        self.on_message: Callable[[bytes], None] | None = None
        self.on_half_close: Callable[[], None] | None = None
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None

    # Unary calls: one response message.

    @abstractmethod
    def reply(self, message: bytes) -> None:
        """Send the only message and status OK."""

    def reply_parts(self, head: bytes, parts: Sequence[bytes], size: int) -> None:
        """Send the only message, given as `head` and very many parts with a total length of `size`.

        The caller must not change the parts, but may use them for other calls.
        """
        self.reply(head + b"".join(parts))

    def start_long_reply(self, size: int) -> None:
        """Start the only message, of exactly `size` bytes. `continue_long_reply` sends them, `finish` ends
        the call.

        Only allowed if `supports_long_reply`.
        """
        raise NotImplementedError

    def continue_long_reply(self, parts: Sequence[bytes]) -> None:
        """Send the next bytes of the message that `start_long_reply` has started."""
        raise NotImplementedError

    @property
    def supports_long_reply(self) -> bool:
        """Whether the transport can send a message while it is still being produced."""
        return False

    def memory_of_long_reply(self, size: int) -> int:
        """Return the memory that a long reply takes at once: none if the transport passes it on in parts."""
        return 0

    # Streams: any number of response messages.

    @abstractmethod
    def send(self, message: bytes) -> None:
        """Send one message of a stream."""

    def send_parts(self, parts: Sequence[bytes]) -> None:
        """Send one message of a stream, given in parts that the transport need not join."""
        self.send(b"".join(parts))

    @abstractmethod
    def finish(self) -> None:
        """End the call with status OK, after everything sent."""

    # All calls.

    def memory_of(self, size: int, part: object) -> int:
        """Return the memory that sending a message would take. `part` is a large object in it that the
        transport may hold already, for other calls."""
        return size

    @abstractmethod
    def fail(self, error: RpcError) -> None:
        """End the call with an error, after everything sent."""

    @abstractmethod
    def pause_reading(self) -> None:
        """Deliver no more messages. The client can send until its window is used up."""

    @abstractmethod
    def resume_reading(self) -> None:
        """Deliver messages again."""

    @property
    @abstractmethod
    def pending_bytes(self) -> int:
        """Bytes sent by the service that the transport has not passed on yet."""

    @property
    @abstractmethod
    def closed(self) -> bool:
        """Whether the call has ended."""

    @property
    def certificate_name(self) -> str | None:
        """Common name in the verified client certificate, possibly empty; None without a certificate."""
        return None

    @property
    def transport(self) -> BaseTransport | None:
        """The client's connection; None if the call has none."""
        return None

    def abort(self, error: RpcError) -> None:
        """End the call with an error that does not come from its service, and call `on_cancel`."""
        if self.closed:
            return
        on_cancel = self.on_cancel  # `fail` may clear it
        self.fail(error)
        if on_cancel is not None:
            on_cancel()
