"""Simulated TCP connections. Bytes arrive in order but may be split, delayed or never delivered."""

import asyncio
import errno
import socket
from collections import deque
from enum import Enum
from typing import TYPE_CHECKING, Any

from etcdpy.net.http1.listening import KEEPALIVE

if TYPE_CHECKING:
    from tests.simulation.loop import SimLoop
    from tests.simulation.network import Factory, Host, SimNetwork

# Size of the kernel's send buffer. It is small, so that even small snapshots cause backpressure.
KERNEL_BYTES = 4096
# Fraction of writes that arrive in two pieces.
SPLIT_SHARE = 0.03


class StreamEnd(Enum):
    """A marker for the end of a connection's stream: an orderly close or a reset."""

    CLOSE = 1
    RESET = 2


class SimSocket(asyncio.Transport):
    """One end of a simulated connection, implemented as an asyncio transport.

    Attributes:
        is_dialler: whether this end opened the connection.
        is_severed: whether bytes written at this end are discarded.
    """

    peer: SimSocket

    def __init__(
        self, network: SimNetwork, host: Host, loop: SimLoop, factory: Factory, *, is_dialler: bool
    ) -> None:
        super().__init__()
        self._network = network
        self._loop = loop
        self._factory = factory
        self._protocol: asyncio.Protocol | None = None
        self.host = host
        self.is_dialler = is_dialler
        self.is_severed = False
        # Data in flight to this end, as (arrival time, content, send time).
        self._incoming: deque[tuple[float, bytes | StreamEnd, float]] = deque()
        self._is_scheduled = False
        self._is_closed = False
        self._is_writing_paused = False
        self._has_keepalive = False
        self._is_reading = True
        self._unacknowledged_bytes = 0
        self._stalled_until = 0.0
        host.sockets[self] = None

    def open(self) -> asyncio.Protocol:
        """Return the protocol. The first call creates it, as when a connection is accepted."""
        if self._protocol is None:
            self._protocol = self._factory()
            self._protocol.connection_made(self)
        return self._protocol

    # Sending.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes. A random reset may occur before, during or after the write."""
        if self._is_closed:
            return
        network = self._network
        data = bytes(data)
        self._unacknowledged_bytes += len(data)
        if self._unacknowledged_bytes > KERNEL_BYTES and not self._is_writing_paused:
            self._is_writing_paused = True
            self.open().pause_writing()
        if self.is_severed:
            return
        rng = network.rng
        draw = rng.random()
        if draw < network.resets:
            count = rng.choice((0, rng.randrange(len(data) + 1), len(data)))
            if count:
                self.peer._expect(data[:count], network.late_s())
            network.events["reset in a write" if 0 < count < len(data) else "reset between writes"] += 1
            self.reset(is_half_open=rng.random() < network.half_open)
        elif draw > 1 - SPLIT_SHARE and len(data) > 1:
            count = rng.randrange(1, len(data))
            self.peer._expect(data[:count])
            self.peer._expect(data[count:], may_join=False)
        else:
            self.peer._expect(data)

    def reset(self, *, is_half_open: bool = False) -> None:
        """Reset the connection once in-flight bytes arrive. If `is_half_open`, only one end is notified."""
        ends = [self, self.peer]
        self.is_severed = True
        self.peer.is_severed = True
        if is_half_open:
            self._network.events["half-open connection"] += 1
            unaware = self._network.rng.choice(ends)
            ends.remove(unaware)
            unaware._probe_later()
        for end in ends:
            end._expect(StreamEnd.RESET)

    def _probe_later(self) -> None:
        """If keepalive is enabled, schedule the probe that will detect that the other end is gone."""
        if self._has_keepalive:
            self._network.clock.later(KEEPALIVE["TCP_KEEPIDLE"], lambda _: self._expect(StreamEnd.RESET))

    def write_eof(self) -> None:
        """Close the sending direction."""
        if not self.is_severed:
            self.is_severed = True
            self.peer._expect(StreamEnd.CLOSE)

    def get_write_buffer_size(self) -> int:
        """Return the number of unacknowledged bytes that do not fit in the kernel's send buffer."""
        return max(self._unacknowledged_bytes - KERNEL_BYTES, 0)

    def _acknowledge(self, count: int) -> None:
        self._unacknowledged_bytes -= count
        if self._is_writing_paused and self._unacknowledged_bytes <= KERNEL_BYTES and not self._is_closed:
            self._is_writing_paused = False
            self._loop.call_later(0.0, self._resume_writing)

    def _resume_writing(self) -> None:
        if not self._is_writing_paused and not self._is_closed:
            self.open().resume_writing()

    # Receiving.

    def _expect(self, content: bytes | StreamEnd, late_s: float = 0.0, *, may_join: bool = True) -> None:
        """Queue data or an end marker for delivery to this end. Simultaneous writes are coalesced."""
        incoming = self._incoming
        now = self._network.clock.now
        if incoming and may_join and not late_s:
            arrives_at, last, sent_at = incoming[-1]
            if sent_at == now and isinstance(last, bytes) and isinstance(content, bytes):
                incoming[-1] = (arrives_at, last + content, now)
                return
        incoming.append((max(now + self._network.delay() + late_s, self._stalled_until), content, now))
        self.wake()

    def stall(self, until: float) -> None:
        """Hold back any further data for this end until the given time, as a congested proxy would."""
        self._stalled_until = until

    def wake(self, delay_s: float = 0.0) -> None:
        """Schedule the next arrival, unless it is already scheduled."""
        if self._incoming and not self._is_scheduled:
            self._is_scheduled = True
            clock = self._network.clock
            clock.later(max(self._incoming[0][0] - clock.now, delay_s), self._arrive)

    def _arrive(self, _: object) -> None:
        if self._network.drops(self.peer.host, self.host):
            self._is_scheduled = False
            self._network.held[self] = None
            return
        if self._is_closed:
            self._refuse()
            return
        if self._loop.maybe_postpone(self._arrive):
            return
        self._is_scheduled = False
        if self._is_reading:
            _, content, _ = self._incoming.popleft()
            self.wake()
            self._loop.run_event(self._receive, content)

    def _refuse(self) -> None:
        """Answer data that arrives at a closed socket with a reset, if the machine has power."""
        has_bytes = any(isinstance(content, bytes) for _, content, _ in self._incoming)
        self._incoming.clear()
        self._is_scheduled = False
        if has_bytes and self.host.has_power and not self.peer.is_severed:
            self.peer.is_severed = True
            self.peer._expect(StreamEnd.RESET)

    def _receive(self, content: bytes | StreamEnd) -> None:
        protocol = self.open()
        if isinstance(content, bytes):
            self.peer._acknowledge(len(content))
            protocol.data_received(content)
        elif content is StreamEnd.RESET:
            self._lose(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
        elif not protocol.eof_received():
            self.close()

    def pause_reading(self) -> None:
        """Stop delivering incoming data until `resume_reading` is called."""
        self._is_reading = False

    def resume_reading(self) -> None:
        """Resume delivering incoming data."""
        self._is_reading = True
        self.wake()

    # Closing.

    def close(self) -> None:
        """Close the connection. Bytes that were already written are still delivered."""
        self._lose(None)

    abort = close

    def _lose(self, error: Exception | None) -> None:
        if not self._is_closed:
            self.release()
            if self._protocol is not None:
                self._loop.call_soon(self._protocol.connection_lost, error)

    def release(self) -> None:
        """Close without notifying the protocol, as the kernel does when a process exits."""
        self._is_closed = True
        del self.host.sockets[self]
        if self.host.has_power:
            self.write_eof()
        else:
            self.peer._probe_later()

    def is_closing(self) -> bool:
        """Return whether this end is closed."""
        return self._is_closed

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return this object for "socket". Return `default` otherwise, as there is no address or TLS."""
        return self if name == "socket" else default

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Record whether keepalive is enabled. Other options have no effect."""
        if (level, option) == (socket.SOL_SOCKET, socket.SO_KEEPALIVE):
            self._has_keepalive = bool(value)
