"""A local TLS tunnel for grpcio, so that server certificates are checked by our verifier, not by grpcio.

grpcio connects in plaintext to a Unix socket. On Linux, only this process can use the socket; elsewhere, only
the same user can. A thread with its own event loop relays the bytes to and from the server over TLS.
"""

import asyncio
import contextlib
import secrets
import shutil
import socket
import ssl
import tempfile
import threading
from concurrent.futures import Future
from functools import partial

from etcdpy.foundation.systems.sockets import HAS_ABSTRACT_SOCKETS, error_reason, is_foreign
from etcdpy.net.dialing import dial
from etcdpy.net.tls.alerts import explain
from etcdpy.net.tls.contexts import Observer, ReloadingContext
lazy from etcdpy.net.tls.settings import Setup
lazy from etcdpy.net.web_proxy import WebProxy

type Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]

CHUNK_BYTES = 256 * 1024
# How long `close` waits for the tunnel thread. Short, because the caller may be an event loop.
CLOSE_WAIT_S = 0.1
# The HTTP/2 preface with empty SETTINGS. In TLS 1.3, only a response shows that our certificate was accepted.
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"


class Tunnel:
    """A TLS tunnel to one server, given as a host and port or as the path of a Unix socket.

    The constructor makes a test connection and raises `OSError` with the reason if it fails. With `is_lazy`,
    the constructor only reads the certificate files.

    Attributes:
        target: the local end of the tunnel, as a gRPC target string.
        failure: why the last connection failed, or an empty string if it succeeded.
    """

    def __init__(
        self,
        setup: Setup,
        address: tuple[str, int] | str,
        name: str,
        timeout_s: float,
        observer: Observer | None = None,
        *,
        is_lazy: bool = False,
        proxy: WebProxy | None = None,
    ) -> None:
        self._context = ReloadingContext(setup, observer, may_block=not is_lazy)
        self._is_lazy = is_lazy
        self._address = address
        self._proxy = proxy
        self._name = name
        self._timeout_s = timeout_s
        self._writers: set[asyncio.StreamWriter] = set()
        self._stop: Future[None] = Future()
        self.target = ""
        self.failure = ""
        ready: Future[None] = Future()
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._run(ready)), name="etcd-client-tunnel", daemon=True
        )
        self._thread.start()
        ready.result()

    def close(self) -> None:
        """Close the local socket and all connections."""
        self._stop.set_result(None)
        self._thread.join(CLOSE_WAIT_S)

    async def _run(self, ready: Future[None]) -> None:
        with contextlib.ExitStack() as stack:
            try:
                if not self._is_lazy:
                    await self._try_once()
                path = self._choose_path(stack)  # first, because Windows lacks the next function
                server = await asyncio.start_unix_server(self._serve, path)
            except Exception as error:  # noqa: BLE001 (the constructor waits for a result)
                ready.set_exception(OSError(_reason(error)))
                return
            ready.set_result(None)
            await asyncio.wrap_future(self._stop)
            for writer in self._writers:
                writer.transport.abort()
            # The server is closed last, because asyncio would leak a connection that it is still accepting.
            while others := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.gather(*others, return_exceptions=True)
            server.close()

    async def _try_once(self) -> None:
        reader, writer = await self._connect()
        try:
            writer.write(_PREFACE)
            async with asyncio.timeout(self._timeout_s):
                if not await reader.read(1):
                    raise ConnectionError("the server has closed the connection after the TLS handshake")
        finally:
            writer.transport.abort()

    def _choose_path(self, stack: contextlib.ExitStack) -> str:
        if not hasattr(socket, "AF_UNIX"):
            raise OSError(
                "the certificates are valid, but grpcio cannot use their form on this system; "
                "use RSA, P-256 or P-384 keys, and a CA file with the root CA"
            )
        if HAS_ABSTRACT_SOCKETS:  # an abstract socket leaves no file behind if the process is killed
            name = f"etcdpy-{secrets.token_hex(16)}"
            self.target = f"unix-abstract:{name}"
            path = f"\0{name}"
        else:
            directory = tempfile.mkdtemp(prefix="etcdpy-")
            stack.callback(shutil.rmtree, directory, ignore_errors=True)
            self.target = f"unix:{directory}/tls"
            path = f"{directory}/tls"
        return path

    async def _connect(self) -> Streams:
        address = self._address
        context = self._context
        async with asyncio.timeout(self._timeout_s):
            if isinstance(address, str):
                return await asyncio.open_unix_connection(address, ssl=context, server_hostname=self._name)
            if self._proxy is not None:
                plain = await asyncio.to_thread(self._proxy.connect, *address, self._timeout_s)
                return await asyncio.open_connection(sock=plain, ssl=context, server_hostname=self._name)
            return await dial(
                partial(asyncio.open_connection, ssl=context, server_hostname=self._name), *address
            )

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers = [writer]
        try:
            if self._stop.done() or not _is_own(writer):
                return
            remote_reader, remote_writer = await self._connect()
            writers.append(remote_writer)
            self._writers.update(writers)
            self.failure = ""
            if not self._stop.done():
                await asyncio.gather(self._copy(reader, remote_writer), self._copy(remote_reader, writer))
        except OSError as error:
            self.failure = _reason(error)
        finally:
            for stream_writer in writers:
                stream_writer.transport.abort()
                self._writers.discard(stream_writer)

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copy until EOF or an error, then close `writer`, which also ends the opposite direction."""
        try:
            while data := await reader.read(CHUNK_BYTES):
                writer.write(data)
                await writer.drain()
        except ssl.SSLError as error:
            self.failure = _reason(error)
        except OSError:
            pass
        if writer.can_write_eof():
            with contextlib.suppress(OSError):
                writer.write_eof()  # a forked child may keep the socket open
            writer.close()  # grpcio still gets the last responses
        else:
            writer.transport.abort()  # a graceful TLS shutdown would wait for a server that may be down


def _is_own(writer: asyncio.StreamWriter) -> bool:
    """Return whether the connection comes from this process. Abstract sockets have no file permissions."""
    return not is_foreign(writer.get_extra_info("socket"))


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return explain(error)
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return error_reason(error)
    return str(error) or ("timed out" if isinstance(error, TimeoutError) else "the connection was closed")
