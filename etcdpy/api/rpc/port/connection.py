"""One client connection: detects HTTP/2 or HTTP/1.1 and moves bytes between the socket and the protocol.

HTTP/2 begins with a fixed preface; anything else is HTTP/1.1 and is handed over to `etcdpy.net.http1`. For
HTTP/2, received bytes go to the engine, and its output is written once per event loop iteration, however many
RPCs completed. A TLS connection starts in `etcdpy.api.rpc.port.tls_transport`, which performs the handshake
and supplies the common name of the client's certificate.
"""

import asyncio
from collections import deque
from dataclasses import replace
from enum import Enum, auto
from math import inf
from time import thread_time
from typing import TYPE_CHECKING, Any, Final, Protocol

from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.api.rpc.grpc.request_headers import CALL_BYTES
from etcdpy.api.rpc.port.abandoned_calls import cancel_in_steps
from etcdpy.api.rpc.port.floods import FloodBudget
from etcdpy.api.rpc.port.http2_calls import GrpcConnection
from etcdpy.api.rpc.port.overload_report import Delay, Reason
from etcdpy.api.rpc.port.redirection import PREFACE_DELAY_S
from etcdpy.foundation.addresses import join_host_port
from etcdpy.net.hang_ups import CHECK_INTERVAL_S, ReadDelay, reception, waited_s
from etcdpy.net.http2 import PREFACE, Engine, ErrorCode
from etcdpy.server.interfaces.errors import Stopped

if TYPE_CHECKING:
    from etcdpy.api.rpc.port.port import Port

# The transport's write buffer limit, above which the engine is paused. It can be small: the kernel's buffer
# keeps the network busy, and data left in the engine's queues is shared between connections.
WRITE_BUFFER_BYTES: Final = 16 * 1024
# Bytes stay in a transport's buffer until the client reads them. While these buffers together hold a lot of
# memory, a flush takes only this much from the engine's queues.
SHORT_WRITE_BYTES: Final = 16 * 1024
# Writing all queued responses at once could block the event loop for long. After this many queued bytes
# across all connections, the rest waits for the next iteration.
TURN_WRITE_BYTES_MAX: Final = 1024 * 1024
# One busy connection must not keep the event loop from the others. These are its limits for one iteration, a
# *turn*: frames or TLS records processed (a small request counts as one frame), response bytes queued, and
# bytes read. After a socket read of `TURN_BYTES_MAX` we pause reading, because uvloop would immediately read
# again.
TURN_FRAMES_MAX: Final = 256
TURN_RESPONSE_BYTES_MAX: Final = 1024 * 1024
TURN_BYTES_MAX: Final = 240_000
# Each request that we read takes memory until its work ends. When that memory is low, we stop reading from a
# connection that already has waiting writes or abandoned calls. We check again every `PAUSE_S`, and read from
# it at least every `PAUSE_S_MAX`.
PAUSE_S: Final = 0.02
PAUSE_S_MAX: Final = 1.0
# The port aborts requests that arrive too slowly, unless the server itself was slow to read them. That
# applies to a connection that we did not read for this long between two ticks.
DELAYED_S_MIN: Final = 0.5
# Approximate memory of an idle HTTP/2 connection with its transport.
CONNECTION_BYTES: Final = 12 * 1024
# The memory that an ended stream leaves behind, because dictionaries do not shrink.
ENDED_STREAM_BYTES: Final = 128
# Recounting the memory of thousands of idle connections would make each tick slow. So a tick recounts only
# the connections above this size.
RECOUNTED_BYTES_MIN: Final = 8 * 1024
# To save time, the port counts the memory of several connections together, some time after they have received
# data. A connection whose requests have grown by more than this is counted at once.
UNCOUNTED_BYTES_MAX: Final = 1 << 20


class ServedProtocols(Enum):
    """The protocols that a listener serves: gRPC, other HTTP requests, or both."""

    ALL = auto()
    GRPC = auto()  # HTTP is served on separate listeners
    HTTP = auto()


class Connection(asyncio.Protocol):
    """A client connection that detects its protocol, then serves HTTP/2 or hands over to HTTP/1.1."""

    __slots__ = (
        "_certificate_name",
        "_check_at",
        "_closed_at",
        "_delayed_s",
        "_engine",
        "_first_bytes",
        "_flood_budget",
        "_is_continuing",
        "_is_delayed",
        "_is_in_engine",
        "_is_over_budget",
        "_is_secure",
        "_loop",
        "_opened_at",
        "_paused_at",
        "_port",
        "_port_paused_s",
        "_protocols",
        "_socket_bytes",
        "_streams_peak",
        "_suspended_at",
        "_unread_stream_bytes",
        "counted_bytes",
        "delayed_at",
        "grpc",
        "is_flush_scheduled",
        "is_in_backlog",
        "read_delay",
        "transport",
    )

    def __init__(
        self,
        port: Port,
        protocols: ServedProtocols,
        *,
        is_secure: bool = False,
        certificate_name: str | None = None,
    ) -> None:
        self._port = port
        self._protocols = protocols
        self._loop = port.loop
        self._is_secure = is_secure
        self._certificate_name = certificate_name
        self.transport: asyncio.Transport
        self._opened_at = port.loop.time()
        self._check_at = -inf
        """From when on received data may have waited in the kernel."""
        self.read_delay = ReadDelay(port.recent_pause_s)
        self._suspended_at = 0.0
        """When `_is_over_budget` was set."""
        self._first_bytes = b""
        self._is_delayed = False
        """Whether the connection is known to be HTTP/2, but the server's preface is being held back."""
        self._engine: Engine | None = None
        self.grpc: GrpcConnection | None = None
        self._is_in_engine = False
        """Whether an engine call is in progress. The code that made the call flushes the output."""
        self._is_over_budget = False
        """Whether reading is paused because the connection has used up its turn, or has to wait."""
        self._is_continuing = False
        """Whether a callback is pending that continues to parse or read."""
        self._flood_budget = FloodBudget()
        self._paused_at = inf
        """Since when the server has not read this socket (see `_excuse_pauses`). Infinite while it reads."""
        self._port_paused_s = port.paused_s
        """The port's total of pauses when this connection last excused them."""
        self._delayed_s = 0.0
        self.delayed_at = -inf
        """The last tick before which we did not read for `DELAYED_S_MIN`."""
        self._unread_stream_bytes = 0
        """The part of `grpc.request_bytes` that stands for streams whose calls have ended."""
        self._streams_peak = 0
        """The most streams that were open at once. The dictionaries of streams still have that size."""
        self.counted_bytes = 0
        self.is_flush_scheduled = False
        """Whether the connection is in the port's `FlushQueue`, which must hold it at most once."""
        self.is_in_backlog = False
        # This connection's part of `Backpressure.socket_bytes`: its transport's buffer, while that is full.
        self._socket_bytes = 0
        self._closed_at: float | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register with the port, which limits the number of connections."""
        if self._port.add(self, transport):
            self.read_delay.accept(transport, self._loop.time())
            self.start(transport)
        else:
            transport.abort()  # type: ignore[attr-defined]  # uvloop's transports derive from nothing

    def start(self, transport: asyncio.BaseTransport) -> None:
        """Start serving a transport that is already registered with the port."""
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports derive from nothing
        self._port.memory.add(self, CONNECTION_BYTES)
        if self._is_secure and transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2":
            self._accept_http2()

    def data_received(self, data: bytes) -> None:
        """Feed data to the engine, and flush its output now or at the end of this loop iteration."""
        engine = self._engine
        if engine is None:
            self._detect_protocol(data)
            self._port.memory.check(self)
            return
        now = self._loop.time()
        grpc = self.grpc
        if now >= self._check_at and grpc is not None:
            self._check_reception(grpc, now, is_new=bool(data))
        self._is_in_engine = True
        engine.receive_data(data, now, TURN_FRAMES_MAX, TURN_RESPONSE_BYTES_MAX)
        self._is_in_engine = False
        if (
            engine.has_more
            or len(data) >= TURN_BYTES_MAX
            or (grpc and (grpc.client.waiting or grpc.abandoned_bytes) and grpc.should_pause)
        ):
            self._continue_next_turn()
        if grpc is not None and grpc.calls:
            # Defer the flush, because many running RPCs will probably complete in this iteration. Clients
            # send a PING with almost every batch of requests, and sending the PING ack together with the
            # responses saves a system call.
            if engine.sender.has_output or grpc.batching_calls:
                self.schedule_flush()
        else:
            self.flush()
        self._streams_peak = max(self._streams_peak, len(engine.sender.streams))
        port = self._port
        port.uncounted[self] = None
        has_grown = grpc is not None and grpc.request_bytes > self.counted_bytes + UNCOUNTED_BYTES_MAX
        if has_grown or len(port.uncounted) > port.uncounted_max:
            port.count_memory()

    def _check_reception(self, grpc: GrpcConnection, now: float, *, is_new: bool) -> None:
        """Find out whether the data is old, and whether the client has disconnected since it sent it."""
        received = reception(self.transport)
        grpc.has_hung_up = grpc.has_hung_up or received.has_ended
        if is_new:
            grpc.waited_s = waited_s(received, self.read_delay.take_s(now))
        else:  # the engine continues with the data of an earlier read
            grpc.waited_s = max(grpc.waited_s, waited_s(received, now - self._suspended_at))
        # The next data must not be taken to be as old as this.
        self._check_at = now if grpc.waited_s else now + CHECK_INTERVAL_S

    def _continue_next_turn(self) -> None:
        """Pause reading until the next event loop iteration, so that other connections are served."""
        if not self._is_over_budget:
            self._is_over_budget = True
            self._suspended_at = self._loop.time()
            self.transport.pause_reading()
        if not self._is_continuing:
            self._is_continuing = True
            self._paused_at = self._loop.time()
            self._loop.call_soon(self._continue)

    def _continue(self) -> None:
        """Take the next turn, unless the connection has to wait longer."""
        engine = self._engine
        grpc = self.grpc
        if engine is None or grpc is None:
            return
        if engine.has_more and engine.is_congested:
            # The client does not read our control frames, and parsing more would add to them.
            # `resume_writing` continues once it reads. The client causes this pause, so its timeouts keep
            # running.
            self._is_continuing = False
            self._paused_at = inf
        elif grpc.should_pause and self._loop.time() < engine.received_at + PAUSE_S_MAX:
            # The waiting writes may depend on WINDOW_UPDATE frames that are still in the socket. An unlimited
            # pause could then be a deadlock, so the condition above limits it.
            if grpc.abandoned_bytes:
                grpc.client.drop_ended_calls()
            self._loop.call_later(PAUSE_S, self._continue)
        elif engine.is_flooded:
            self._port.work.enqueue(self._port.floods, self._take_flooded_turn)
        else:
            self._take_turn(engine)
            self._end_turn(engine, 0.0)

    def _take_turn(self, engine: Engine) -> None:
        now = self._loop.time()
        self._port.count_pause(now)
        self._excuse_pauses(now)
        if engine.has_more:
            self.data_received(b"")

    def _take_flooded_turn(self) -> None:
        """Take a turn as a scheduler step, and charge its CPU time if the flood goes on.

        A flood is a burst of frames that serve no request, such as resets. As scheduler steps, all flooding
        connections share one time slice (see `floods`).
        """
        engine = self._engine
        grpc = self.grpc
        if engine is None or grpc is None:
            return
        began = thread_time()
        self._take_turn(engine)
        wait_s = 0.0
        if engine.is_flooded:
            wait_s = self._flood_budget.charge(thread_time() - began, self._loop.time())
        if wait_s:
            self._port.report.delayed(Delay.FLOOD, grpc.client, engine.open_streams)
        self._end_turn(engine, wait_s)

    def _end_turn(self, engine: Engine, wait_s: float) -> None:
        """Schedule the next turn, or resume reading if all received frames have been parsed."""
        if wait_s:
            self._loop.call_later(wait_s, self._continue)
        elif engine.has_more:
            self._loop.call_soon(self._continue)
        else:
            self._is_continuing = False
            self._is_over_budget = False
            self._paused_at = inf
            now = self._loop.time()
            self.read_delay.resume(now - self._suspended_at, now)
            self.transport.resume_reading()

    def _excuse_pauses(self, now: float) -> None:
        """Exclude from all timeouts the time in which the server did not run or did not read this socket.

        A client would otherwise be closed for a delay that the server has caused. For example, its answer to
        a PING may be waiting in the socket.
        """
        port = self._port
        seconds = port.paused_s - self._port_paused_s
        self._port_paused_s = port.paused_s
        if seconds:
            self._flood_budget.excuse_pause(seconds)
            self._opened_at += seconds
            if self._closed_at is not None:
                self._closed_at += seconds
        if now > self._paused_at:
            delayed_s = self._flood_budget.excuse_delay(max(0.0, now - self._paused_at - seconds), now)
            self._delayed_s += delayed_s
            seconds += delayed_s
            self._paused_at = now
        if seconds and self._engine is not None:
            self._engine.excuse_pause(seconds)

    def _detect_protocol(self, data: bytes) -> None:
        """Start HTTP/2 or hand over to HTTP/1.1, once enough bytes have arrived to tell them apart."""
        first = self._first_bytes + data
        self._first_bytes = first
        if self._is_delayed:
            return
        has_http2 = self._is_secure or self._protocols is not ServedProtocols.HTTP
        if not has_http2 or not PREFACE.startswith(first[: len(PREFACE)]):
            if self._protocols is ServedProtocols.GRPC:
                self.transport.abort()
                return
            successor = self._port.http1(self._port.remove)
            successor.read_delay = self.read_delay
            self._port.replace(self, successor)
            self._port.memory.remove(self)
            self.transport.set_protocol(successor)
            successor.connection_made(self.transport)
            successor.data_received(first)
        elif len(first) >= len(PREFACE):
            self._accept_http2()

    def _accept_http2(self) -> None:
        """Start HTTP/2, after a delay if this member is refusing its clients' calls.

        A refused client reconnects at once, and gRPC retries a call only once. The delay keeps the new
        connection from being ready, so that the retry goes to another member (see `redirection`).
        """
        if self._port.router.sends_clients_away and self._protocols is not ServedProtocols.HTTP:
            self._is_delayed = True
            self.transport.pause_reading()
            self._loop.call_later(PREFACE_DELAY_S, self._end_delay)
        else:
            self._start_http2()

    def _end_delay(self) -> None:
        self._is_delayed = False
        if not self.transport.is_closing():
            self.read_delay.resume(PREFACE_DELAY_S, self._loop.time())
            self.transport.resume_reading()
            self._start_http2()

    def _start_http2(self) -> None:
        port = self._port
        first, self._first_bytes = self._first_bytes, b""
        self.transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        grpc = GrpcConnection(port, peer_name(self.transport), self.schedule_flush)
        self.grpc = grpc
        grpc.transport = self.transport
        grpc.serves_grpc = self._protocols is not ServedProtocols.HTTP
        if self._is_secure:
            grpc.serves_http = self._protocols is not ServedProtocols.GRPC
            grpc.certificate_name = self._certificate_name
        limits = port.http2_limits
        if grpc.serves_http:
            # On such a port etcd uses Go's HTTP server, which does not limit how often a client pings. A
            # client that works with etcd must not be closed for its pings here.
            limits = replace(limits, ping_interval_seconds=0.0, ping_interval_idle_seconds=0.0)
        engine = Engine(grpc, limits, now=self._loop.time(), memory=port.backpressure.memory)
        self._engine = engine
        grpc.engine = engine
        grpc.client.engine = engine
        if port.request_bytes > port.limits.request_bytes_total_max // 8:
            grpc.narrow_window()
        if first:
            self.data_received(first)
        else:
            self.flush()

    def schedule_flush(self) -> None:
        """Schedule a flush at the end of this loop iteration, batched with other connections."""
        if not self._is_in_engine and not self.is_flush_scheduled:
            self.is_flush_scheduled = True
            self._port.flush_queue.add(self)

    def flush(self) -> None:
        """Write the engine's output, and close the transport when the engine has ended the connection."""
        engine = self._engine
        grpc = self.grpc
        if engine is None or grpc is None or self.transport.is_closing():
            return
        if grpc.batching_calls:
            grpc.flush_batches()
        shared = grpc.shared
        queue = self._port.flush_queue
        bytes_max = (
            TURN_WRITE_BYTES_MAX if shared.socket_bytes < shared.short_bytes // 2 else SHORT_WRITE_BYTES
        )
        if self.is_in_backlog or queue.written_bytes >= TURN_WRITE_BYTES_MAX:
            bytes_max = 0
        queued_before = engine.sender.queued_bytes
        # `on_writable` callbacks may queue more data, which is written in a later iteration.
        self._is_in_engine = True
        data = engine.sender.data_to_send(bytes_max)
        self._is_in_engine = False
        if data:
            if queued_before:
                queue.written_bytes += len(data)
            self.transport.write(data)
        if shared.queues.size:
            shared.wake()
        has_output = queued_before > 0 and engine.sender.has_output
        if engine.closed or (engine.is_draining and engine.drained and not has_output):
            self._close(engine, grpc)
            return
        if has_output and not self.is_in_backlog:
            self.is_in_backlog = True
            queue.add_to_backlog(self)
        if grpc.batching_calls:
            self.schedule_flush()

    def _close(self, engine: Engine, grpc: GrpcConnection) -> None:
        self._closed_at = self._loop.time()
        self.transport.close()
        fault = engine.fault
        if fault is not None and fault.code == ErrorCode.ENHANCE_YOUR_CALM:
            reason = Reason.UNREAD_CONNECTION if engine.is_stalled else Reason.FLOOD
            self._port.report.ended(reason, grpc.client.address, grpc.client.user, fault.reason)

    def close_unread(self) -> None:
        """Close this connection because the total size of unread responses is over the limit.

        Responses take memory until their client reads them, so a client that stops reading could exhaust it.
        """
        engine = self._engine
        grpc = self.grpc
        assert engine is not None and grpc is not None, "a connection without responses"  # noqa: PT018
        detail = "too many unread response bytes"
        self._port.report.ended(Reason.UNREAD_CONNECTION, grpc.client.address, grpc.client.user, detail)
        engine.close(ErrorCode.ENHANCE_YOUR_CALM, detail)
        self.schedule_flush()

    def pause_writing(self) -> None:
        """Pause the engine's output: the transport's buffer is full."""
        if self._engine is not None:
            self._engine.sender.pause_writing()
            self._set_socket_bytes(self.transport.get_write_buffer_size())
            self._port.memory.recount(self)

    def resume_writing(self) -> None:
        """Resume the engine's output."""
        if self._engine is not None:
            self._set_socket_bytes(0)
            self._engine.sender.resume_writing()
            self.flush()
            if self._is_over_budget:
                self._continue_next_turn()

    def _set_socket_bytes(self, size: int) -> None:
        self._port.backpressure.socket_bytes += size - self._socket_bytes
        self._socket_bytes = size

    def eof_received(self) -> bool:
        """Close the transport. gRPC clients half-close their socket only when they disconnect."""
        if self.grpc is not None:
            self.grpc.has_hung_up = True
        return False

    def connection_lost(self, error: Exception | None) -> None:
        """End all calls of the connection and remove it from the port."""
        self._port.remove(self)
        self._port.uncounted.pop(self, None)
        self._port.memory.remove(self)
        if self._engine is not None and self.grpc is not None:
            self._is_in_engine = True
            self.grpc.has_hung_up = True
            self._engine.connection_lost()
            self._set_socket_bytes(0)
            self.grpc.add_request_bytes(-self._unread_stream_bytes)
            cancel_in_steps(self.grpc, list(self.grpc.calls.values()))
            # The engine, the calls and this connection refer to each other. Without this, their buffers would
            # stay in memory until the garbage collector runs.
            self._engine = None
            self.grpc = None

    @property
    def idle_since(self) -> float | None:
        """The event loop time of the last received data, or None while an RPC is running."""
        engine = self._engine
        if engine is None:
            return self._opened_at
        return None if engine.open_streams else engine.received_at

    def tick(self, now: float) -> None:
        """Enforce the engine's timeouts and the timeouts for protocol detection and closing."""
        self._excuse_pauses(now)
        if self._delayed_s >= DELAYED_S_MIN:
            self.delayed_at = now
        self._delayed_s = 0.0
        if self._closed_at is not None:
            if now >= self._closed_at + self._port.limits.closing_seconds:
                self.transport.abort()
        elif self._engine is not None and self.grpc is not None:
            client = self.grpc.client
            self._is_in_engine = True
            unread = self._engine.tick(now, self._port.unread_seconds)
            self._check_streams(self._engine, self.grpc)
            self.grpc.restore_window()
            self._is_in_engine = False
            if unread:
                self._port.report.ended(Reason.UNREAD_STREAM, client.address, client.user, count=unread)
            self.flush()
            if self.counted_bytes > RECOUNTED_BYTES_MIN:
                self._port.memory.check(self)
        elif now >= self._opened_at + self._port.http2_limits.preface_seconds:
            self.transport.abort()

    def _check_streams(self, engine: Engine, grpc: GrpcConnection) -> None:
        """Log a connection at its limit of streams, and count the memory of streams that have no call."""
        streams = engine.open_streams
        if streams >= self._port.http2_limits.streams_max or engine.has_refused_streams:
            engine.has_refused_streams = False
            self._port.report.delayed(Delay.STREAMS, grpc.client, streams)
        size = _unread_stream_bytes(engine, grpc)
        grpc.add_request_bytes(size - self._unread_stream_bytes)
        self._unread_stream_bytes = size

    def shutdown(self) -> None:
        """Refuse new RPCs, end bidirectional streams, and close once the remaining RPCs have finished."""
        if self._engine is None or self.grpc is None:
            self.transport.abort()
            return
        self._engine.shutdown(self._loop.time())
        self.grpc.end_streams(to_rpc_error(Stopped()))
        self.flush()

    def abort(self) -> None:
        """Close at once."""
        self.transport.abort()

    @property
    def held_bytes(self) -> int:
        """The approximate memory in use, excluding the responses in the engine's queues."""
        engine = self._engine
        grpc = self.grpc
        if engine is None or grpc is None:
            return len(self._first_bytes)
        requests = grpc.request_bytes - self._unread_stream_bytes + _unread_stream_bytes(engine, grpc)
        ended = (self._streams_peak - engine.open_streams) * ENDED_STREAM_BYTES
        return engine.held_bytes + requests + ended + self._socket_bytes

    @property
    def has_login(self) -> bool:
        """Whether the client has shown a valid token or certificate. A certificate counts without auth."""
        grpc = self.grpc
        return grpc is not None and (bool(grpc.client.user) or grpc.certificate_name is not None)

    def drop_caches(self) -> None:
        """Free the engine's caches, and the space that ended streams have left."""
        engine = self._engine
        grpc = self.grpc
        if engine is None or grpc is None:
            return
        engine.drop_caches()
        if self._streams_peak > 2 * engine.open_streams:
            self._streams_peak = engine.open_streams
            _shrink(engine.sender.streams)
            _shrink(grpc.calls)
            _shrink(grpc.http.running)

    def evict(self) -> None:
        """Close at once, and free the buffers."""
        self._first_bytes = b""
        if self._engine is not None:
            self._engine.close(ErrorCode.ENHANCE_YOUR_CALM, "connections use too much memory")
            self.flush()
        self.transport.abort()

    @property
    def queued_bytes(self) -> int:
        """Bytes of responses that the client has not read."""
        return 0 if self._engine is None else self._engine.sender.queued_bytes


class Flushable(Protocol):
    """The interface that `FlushQueue` needs from a connection."""

    is_flush_scheduled: bool
    """Set by the connection when it joins the queue, and cleared by the queue before `flush`."""

    def flush(self) -> None:
        """Write all pending data."""


class FlushQueue:
    """Batches the flushes of connections that have data to write.

    A write to a socket is a system call, and one Raft processing round completes many requests on many
    connections. So each connection is queued once, however many of its RPCs have completed, and all are
    flushed together at the end of that round or in the next event loop iteration. Connections with more
    queued data than fits in one write go into the *backlog*, which is served round-robin.

    Attributes:
        written_bytes: bytes from the engines' queues that connections have written in the current round.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._connections: list[Flushable] = []
        self._backlog: deque[Connection] = deque()
        self._is_backlog_scheduled = False
        self.written_bytes = 0

    def add(self, connection: Flushable) -> None:
        """Schedule a flush for a connection, which must not already be queued."""
        if not self._connections:
            self._loop.call_soon(self.flush)
        self._connections.append(connection)

    def add_to_backlog(self, connection: Connection) -> None:
        """Append a connection to the round-robin backlog. It must not already be in the backlog."""
        self._backlog.append(connection)
        self._schedule_backlog()

    def flush(self) -> None:
        """Flush all queued connections. Any that are added during the flush wait for the next iteration."""
        connections, self._connections = self._connections, []
        self.written_bytes = 0
        for connection in connections:
            connection.is_flush_scheduled = False
            try:
                connection.flush()
            except Exception as error:  # noqa: BLE001  # must stop neither other connections nor the member
                self._report(error)

    def _schedule_backlog(self) -> None:
        if not self._is_backlog_scheduled:
            self._is_backlog_scheduled = True
            self._loop.call_soon(self._flush_backlog)

    def _flush_backlog(self) -> None:
        self._is_backlog_scheduled = False
        self.written_bytes = 0
        for _ in range(len(self._backlog)):
            connection = self._backlog.popleft()
            connection.is_in_backlog = False
            try:
                connection.flush()
            except Exception as error:  # noqa: BLE001  # as in `flush`
                self._report(error)
            if self.written_bytes >= TURN_WRITE_BYTES_MAX:
                break
        self.written_bytes = 0
        if self._backlog:
            self._schedule_backlog()

    def _report(self, error: Exception) -> None:
        self._loop.call_exception_handler({"message": "failed to write to a connection", "exception": error})


def _unread_stream_bytes(engine: Engine, grpc: GrpcConnection) -> int:
    """Return the memory of the streams that outlive their calls until their responses are read."""
    return max(0, engine.open_streams - len(grpc.calls) - len(grpc.http.running)) * CALL_BYTES


def _shrink(table: dict[int, Any]) -> None:
    """Free a dictionary's unused space. Python does not do that when entries are removed."""
    entries = list(table.items())
    table.clear()
    table.update(entries)


def peer_name(transport: asyncio.BaseTransport) -> str:
    """Return the client's address for a connection."""
    name = transport.get_extra_info("peername")
    if not isinstance(name, tuple) or len(name) < 2:
        return str(name or "unix")
    return join_host_port(name[0], name[1])
