"""The client port's TLS layer. It is the socket's asyncio protocol, and the transport for a `Connection`.

The TLS support in asyncio and uvloop hides a connection until its handshake completes, so we could not count
unfinished handshakes or time them out. The two event loops also behave differently. This layer registers a
connection with the port as soon as it is accepted. The handshake runs in a thread (`tls_handshakes`), and a
`Connection` is created after it.

Thousands of handshakes may start at once. New ones therefore wait in a `CallerQueue`, so no work is spent on
clients that give up while queued. Once the server has answered the ClientHello, the rest of the handshake
bypasses the queue, so that the work already done is not wasted.
"""

import asyncio
import ssl
from itertools import cycle
from typing import TYPE_CHECKING, Any, Final, cast

from etcdpy.api.rpc.port.connection import CONNECTION_BYTES, TURN_BYTES_MAX, TURN_FRAMES_MAX, Connection
from etcdpy.api.rpc.port.tls import ClientRejected, RejectionLog
from etcdpy.api.rpc.port.tls_handshakes import Buffers, HandshakeStep, HandshakeThread
from etcdpy.net.http1.listening import acknowledge_now
from etcdpy.server.requests.caller_queue import CallerQueue

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.port.connection import ServedProtocols
    from etcdpy.api.rpc.port.port import Port
    from etcdpy.api.rpc.port.tls import ServerTls
    from etcdpy.config.logs.logger import Logger

# Accepting connections takes priority over handshakes for this long. uvloop accepts one connection per
# iteration. If every iteration also ran a handshake, a burst of connections would pile up in the kernel's
# FIFO queue, including connections from clients that have already given up.
ACCEPT_S: Final = 0.003
# A connection waits for the handshakes of those that share its buffers.
BUFFER_PAIRS: Final = 16
# A buffer keeps its largest size, so more data than this is encrypted in pieces.
WRITE_BYTES_MAX: Final = 64 * 1024
RECORD_BYTES: Final = 16 * 1024
# Maximum bytes that encryption adds to a TLS record.
RECORD_OVERHEAD_BYTES: Final = 2048
RECORD_HEADER_BYTES: Final = 5
# Maximum consecutive TLS records without application data, such as key updates. Go has the same limit.
EMPTY_RECORDS_MAX: Final = 16
# Approximate memory of OpenSSL's state for a connection, and what a running handshake adds to it.
TLS_BYTES: Final = 20 * 1024
HANDSHAKE_BYTES: Final = 48 * 1024
# OpenSSL allocates up to this much as soon as it has read the length of a handshake message.
PARTIAL_MESSAGE_BYTES: Final = 176 * 1024
# OpenSSL keeps parts of the client's handshake, such as certificates, in parsed form.
MEMORY_PER_HANDSHAKE_BYTE: Final = 3
# While memory is short, only this many handshakes run at once. The queue is checked every `SHORT_RETRY_S`.
SHORT_HANDSHAKES_MAX: Final = 64
SHORT_RETRY_S: Final = 0.02


class TlsListener:
    """Creates the TLS connections of a listener, and logs rejected clients."""

    def __init__(self, port: Port, protocols: ServedProtocols, tls: ServerTls, log: Logger) -> None:
        self.port = port
        self.protocols = protocols
        self.tls = tls
        self.rejections = RejectionLog(log, port.loop.time)
        self.waiting: CallerQueue[TlsTransport] = CallerQueue(port.loop.time)
        """Connections whose ClientHello has not been answered."""
        self.running: set[TlsTransport] = set()
        """Connections whose handshake has started, but not ended."""
        self.handshakes = HandshakeThread(port.loop)
        self._buffers = cycle([Buffers() for _ in range(BUFFER_PAIRS)])
        self._is_scheduled = False
        self._has_accepted = False

    def new_transport(self) -> TlsTransport:
        """Return the protocol object for a new connection. This is the factory for `create_server`."""
        self._has_accepted = True
        return TlsTransport(self, next(self._buffers))

    def enqueue(self, transport: TlsTransport) -> None:
        """Queue a connection for its handshake. `transport.start_handshake` is called later."""
        peer = transport.get_extra_info("peername")
        self.waiting.add(transport, peer[0] if isinstance(peer, tuple) else "")
        if not self._is_scheduled:
            self._schedule()

    def _schedule(self) -> None:
        self._is_scheduled = True
        self.port.loop.call_soon(self._accept_others, None)

    def _accept_others(self, until: float | None) -> None:
        """Delay the next handshake by up to `ACCEPT_S` as long as new connections keep arriving."""
        loop = self.port.loop
        until = until or loop.time() + ACCEPT_S
        if self._has_accepted and loop.time() < until:
            self._has_accepted = False
            loop.call_soon(self._accept_others, until)
        elif self.port.memory.is_short and len(self.running) >= SHORT_HANDSHAKES_MAX:
            loop.call_later(SHORT_RETRY_S, self._schedule)
        else:
            self.port.work.run(self._start_next)

    def _start_next(self) -> None:
        """Start the next queued handshake. Only one such step is in the scheduler at a time."""
        try:
            if self.waiting:
                self.waiting.take().start_handshake()
        finally:
            self._is_scheduled = False
            if self.waiting:
                self._schedule()


class TlsTransport(asyncio.Protocol):
    """One TLS connection. After the handshake, a `Connection` replaces this object in the port's registry."""

    __slots__ = (
        "_buffers",
        "_closed_at",
        "_empty_records",
        "_encrypted",
        "_handshake_bytes",
        "_has_answered",
        "_has_ended",
        "_has_partial_message",
        "_is_reading",
        "_is_waiting",
        "_listener",
        "_opened_at",
        "_port_paused_s",
        "_protocol",
        "_queued_at",
        "_raw",
        "_tls",
        "counted_bytes",
    )

    def __init__(self, listener: TlsListener, buffers: Buffers) -> None:
        self._listener = listener
        self._raw: asyncio.Transport
        self._buffers = buffers
        self._tls: ssl.SSLObject  # created by `start_handshake`
        self._protocol: Any = None  # None during the handshake
        self._is_reading = True
        self._encrypted = b""
        """Data from the socket that has not been decrypted yet."""
        self._is_waiting = False
        """Whether `_continue` is scheduled, or a step of the handshake runs. Reading is paused meanwhile."""
        self._empty_records = 0
        self._has_answered = False
        self._has_ended = False
        self._handshake_bytes = 0
        self._has_partial_message = False
        self.counted_bytes = 0
        now = listener.port.loop.time()
        self._opened_at = now
        self._queued_at = now
        self._port_paused_s = listener.port.paused_s
        self._closed_at: float | None = None

    # Protocol methods, called by the socket's transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register with the port, which limits the number of connections."""
        self._raw = transport  # type: ignore[assignment]  # uvloop's transports derive from nothing
        if self._listener.port.add(self, transport):
            self._listener.port.memory.add(self, TLS_BYTES + CONNECTION_BYTES)
        else:
            self.abort()

    def data_received(self, data: bytes) -> None:
        """Decrypt received data, or pass it to the handshake."""
        self._encrypted += data
        if self._protocol is not None:
            self._decrypt()
            if len(data) >= TURN_BYTES_MAX:
                self._continue_later(self._listener.port.loop.call_soon)
        elif self._has_answered:
            self._continue_later(self._listener.port.work.run)
        else:
            # Keep reading, because that is the only way to detect a disconnect. Pause only if the ClientHello
            # is unusually large.
            if len(self._encrypted) > RECORD_BYTES:
                self._raw.pause_reading()
            if self not in self._listener.waiting:
                self._queued_at = self._listener.port.loop.time()
                self._listener.enqueue(self)
        self._count_memory()

    def start_handshake(self) -> None:
        """Process the buffered ClientHello. Time spent queued does not count towards the timeout."""
        if self.is_closing():
            return
        self._opened_at += self._listener.port.loop.time() - self._queued_at
        if not hasattr(self, "_tls"):
            context = self._listener.tls.context
            self._tls = context.wrap_bio(self._buffers.incoming, self._buffers.outgoing, server_side=True)
            self._listener.running.add(self)
        self._continue()

    def _decrypt(self) -> None:
        """Decrypt up to `TURN_FRAMES_MAX` complete records and pass their data to the protocol.

        Records are fed to OpenSSL one at a time, because it processes its whole buffer before returning, and
        a 27-byte key update costs as much as several requests.
        """
        encrypted = self._encrypted
        position = 0
        pieces = []
        for _ in range(TURN_FRAMES_MAX):
            end = _record_end(encrypted, position)
            if not end or not self._is_reading or self._closed_at is not None:
                break
            record = encrypted[position:end]
            position = end
            piece = self._read_record(record)
            if piece:
                pieces.append(piece)
        else:
            self._continue_later(self._listener.port.loop.call_soon)
        self._encrypted = encrypted[position:]
        if pieces:
            self._protocol.data_received(pieces[0] if len(pieces) == 1 else b"".join(pieces))
        if self._has_ended and self._closed_at is None:
            self._protocol.eof_received()
            self.close()

    def _continue_later(self, schedule: Callable[[Callable[[], None]], object]) -> None:
        """Pause reading, and use `schedule` to run `_continue` later."""
        if not self._is_waiting:
            self._is_waiting = True
            self._raw.pause_reading()
            schedule(self._continue)

    def _continue(self) -> None:
        """Resume reading, and decrypt the data that has already been received."""
        self._is_waiting = False
        if self._is_reading:
            self._raw.resume_reading()
            if self._protocol is None:
                self._start_step()
            else:
                self._decrypt()
            self._count_memory()

    def _read_record(self, record: bytes) -> bytes:
        """Return the plaintext of a record."""
        self._wait_for_buffers()
        try:
            self._buffers.incoming.write(record)
            piece = self._tls.read(RECORD_BYTES)
            self._has_ended = not piece
            self._empty_records = 0
            return piece
        except ssl.SSLWantReadError:
            self._empty_records += 1
            if self._empty_records <= EMPTY_RECORDS_MAX:
                return b""
        except ssl.SSLZeroReturnError:
            self._has_ended = True
            return b""
        except ssl.SSLError:
            pass
        finally:
            self._send(self._buffers.empty())
        # Nothing after a damaged record can be decrypted. The data before it is still delivered.
        self._raw.abort()
        self._closed_at = self._listener.port.loop.time()
        return b""

    def _start_step(self) -> None:
        """Hand up to `TURN_FRAMES_MAX` complete records to the thread."""
        records: list[bytes] = []
        position = 0
        while len(records) < TURN_FRAMES_MAX and (end := _record_end(self._encrypted, position)):
            records.append(self._encrypted[position:end])
            position = end
        if records and not self.is_closing():
            self._is_waiting = True
            self._raw.pause_reading()
            self._listener.handshakes.start(HandshakeStep(self._tls, self._buffers, records), self._end_step)

    def _end_step(self, step: HandshakeStep) -> None:
        self._is_waiting = False
        if self.is_closing():
            return
        self._encrypted = self._encrypted[step.used_bytes :]
        self._handshake_bytes += step.used_bytes
        self._has_partial_message = step.has_partial_message
        if step.output:
            self._has_answered = True
            self._send(step.output)
        if step.failure:
            self._reject(step.failure)
        elif step.is_complete:
            if not step.output:
                # In TLS 1.3 the client's message is the last, since we send no session ticket. A client with
                # Nagle's algorithm holds its first request back until that message is acknowledged.
                acknowledge_now(self._raw.get_extra_info("socket"))
            self._start_connection()
        if self._closed_at is None:
            self._continue()

    def _start_connection(self) -> None:
        try:
            name = self._listener.tls.client_name(self._tls)
        except ClientRejected as error:
            self._reject(str(error))
            return
        listener = self._listener
        connection = Connection(listener.port, listener.protocols, is_secure=True, certificate_name=name)
        self._listener.port.replace(self, connection)
        self._protocol = connection
        listener.running.discard(self)
        listener.port.memory.add(self, TLS_BYTES)
        connection.start(cast("asyncio.Transport", self))

    def _reject(self, reason: str) -> None:
        self._listener.rejections.add(self._raw.get_extra_info("peername"), reason)
        self._closed_at = self._listener.port.loop.time()
        self._raw.close()

    def _wait_for_buffers(self) -> None:
        if self._buffers.is_lent:
            self._listener.handshakes.wait()

    def _send(self, data: bytes) -> None:
        if data and not self._raw.is_closing():
            self._raw.write(data)

    def eof_received(self) -> bool:
        """Handle the client closing its socket, with or without a close_notify alert."""
        if self._protocol is not None and self._closed_at is None:
            self._protocol.eof_received()
        return False

    def pause_writing(self) -> None:
        """Notify the protocol that the socket's write buffer is full."""
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Notify the protocol that the socket's write buffer has drained."""
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        """Notify the protocol of the lost connection, or log the unfinished handshake."""
        self._listener.port.memory.remove(self)
        if self._protocol is not None:
            self._protocol.connection_lost(error)
        else:
            if self._closed_at is None:
                self._log_disconnect(error)
            self._listener.waiting.discard(self)
            self._listener.running.discard(self)
            self._listener.port.remove(self)
        self._closed_at = self._opened_at
        self._protocol = None  # break the reference cycle to free OpenSSL's buffers now

    def _log_disconnect(self, error: Exception | None) -> None:
        """Log a lost handshake. As in etcd, EOF is no warning. Nor is a reset that follows no data."""
        peer = self._raw.get_extra_info("peername")
        if error is None or not (self._encrypted or self._handshake_bytes):
            self._listener.rejections.add_probe(peer, str(error or "EOF"))
        else:
            self._listener.rejections.add(peer, str(error))

    # Memory. The protocol counts its own.

    def _count_memory(self) -> None:
        if self.held_bytes != self.counted_bytes:
            self._listener.port.memory.check(self)

    @property
    def held_bytes(self) -> int:
        """The approximate memory of the undecrypted data and of the handshake."""
        size = len(self._encrypted) + self._handshake_bytes * MEMORY_PER_HANDSHAKE_BYTE
        if self._protocol is None and self in self._listener.running:
            size += HANDSHAKE_BYTES + (PARTIAL_MESSAGE_BYTES if self._has_partial_message else 0)
        return size

    @property
    def has_login(self) -> bool:
        """Whether the protocol has seen a login."""
        return self._protocol is not None and bool(self._protocol.has_login)

    def drop_caches(self) -> None:
        """Do nothing: this layer has no caches."""

    def evict(self) -> None:
        """Close at once, which frees the buffer."""
        self.abort()

    # Called by the port during the handshake.

    @property
    def idle_since(self) -> float:
        """The event loop time when the connection was accepted, plus the time it spent queued."""
        return self._opened_at

    def tick(self, now: float) -> None:
        """Enforce the handshake timeout and the closing timeout."""
        limits = self._listener.port.limits
        if self in self._listener.waiting or self._is_waiting:
            return
        paused_s = self._listener.port.paused_s - self._port_paused_s
        if self._closed_at is None and now >= self._opened_at + paused_s + limits.handshake_seconds:
            self._reject("TLS handshake was not finished in time")
            self._raw.abort()
        elif self._closed_at is not None and now >= self._closed_at + limits.closing_seconds:
            self._raw.abort()

    def shutdown(self) -> None:
        """Close immediately, since no request can be running during the handshake."""
        self.abort()

    # Transport methods, called by the `Connection`.

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Encrypt and send data."""
        if self._closed_at is not None or not data:
            return
        self._wait_for_buffers()
        if len(data) <= WRITE_BYTES_MAX:
            self._send(self._encrypt(data))
            return
        # The protocol counts the socket's buffer in `pause_writing`, which is called once. So write once.
        view = memoryview(data)
        starts = range(0, len(view), WRITE_BYTES_MAX)
        self._send(b"".join([self._encrypt(view[start : start + WRITE_BYTES_MAX]) for start in starts]))

    def _encrypt(self, data: bytes | bytearray | memoryview[Any]) -> bytes:
        try:
            written = self._tls.write(data)
        finally:
            encrypted = self._buffers.empty()
        assert written == len(data), (written, len(data))
        return encrypted

    def close(self) -> None:
        """Send pending data and a close_notify alert, then close without waiting for the client's alert."""
        if self._closed_at is not None:
            return
        self._wait_for_buffers()
        try:
            self._tls.unwrap()
        except ssl.SSLError:
            pass  # OpenSSL has written our close_notify and is waiting for the client's
        finally:
            self._send(self._buffers.empty())
        self._closed_at = self._listener.port.loop.time()
        self._raw.close()

    def abort(self) -> None:
        self._encrypted = b""
        if self._closed_at is None:
            self._closed_at = self._listener.port.loop.time()
        self._raw.abort()

    def is_closing(self) -> bool:
        """Return whether the connection is closing or closed, so that nothing more can be written."""
        return self._closed_at is not None or self._raw.is_closing()

    def is_reading(self) -> bool:
        return self._is_reading and not self._is_waiting

    def pause_reading(self) -> None:
        self._is_reading = False
        self._raw.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading, starting with the data that is already buffered."""
        self._is_reading = True
        if not self._raw.is_closing():
            self._continue_later(self._listener.port.loop.call_soon)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        protocol: asyncio.BaseProtocol = self._protocol
        return protocol

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the socket's buffer."""
        self._raw.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes in the socket's buffer."""
        return self._raw.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about TLS or the socket."""
        match name:
            case "ssl_object":
                return self._tls
            case "sslcontext":
                return self._tls.context
            case _:
                return self._raw.get_extra_info(name, default)


def _record_end(data: bytes, start: int) -> int:
    """Return the end of the record that begins at `start`, or 0 if it is not complete."""
    size = len(data)
    if size - start < RECORD_HEADER_BYTES:
        return 0
    length = data[start + 3] << 8 | data[start + 4]
    if data[start + 1] != 3 or length > RECORD_BYTES + RECORD_OVERHEAD_BYTES:
        return size  # not a TLS record; OpenSSL will report it
    end = start + RECORD_HEADER_BYTES + length
    return end if end <= size else 0
