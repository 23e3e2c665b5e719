"""Thousands of connections that all send the same bytes. One process has too few descriptors for them."""

import asyncio
import multiprocessing
import resource
import socket
import ssl
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

PROCESSES = 4
CONNECTING_MAX = 50
CONNECT_SECONDS_MAX = 60

# The state of one client process.
_runner = asyncio.Runner()
_clients: list[Client] = []


class Client(asyncio.Protocol):
    """A connection that keeps the last bytes that it has received."""

    received = b""
    is_open = True

    def data_received(self, data: bytes) -> None:
        self.received = (self.received + data)[-1000:]

    def connection_lost(self, error: Exception | None) -> None:
        self.is_open = False


class ResumingContext(ssl.SSLContext):
    """Resumes the latest TLS 1.2 session. Full handshakes would take minutes of CPU time."""

    session: ssl.SSLSession | None = None

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return super().wrap_bio(*arguments, **options, session=self.session)


@contextmanager
def crowd(port: int, count: int, data: bytes, *, is_secure: bool) -> Iterator[Callable[[bytes], int]]:
    """Connect to a loopback port. Yield a function that counts the open connections that received a text."""
    with ExitStack() as stack:
        spawn = multiprocessing.get_context("spawn")
        pools = [stack.enter_context(ProcessPoolExecutor(1, spawn)) for _ in range(PROCESSES)]

        def in_all(*call: Any) -> int:
            return sum(future.result() for future in [pool.submit(_run, *call) for pool in pools])

        in_all(_connect, port, count // PROCESSES, data, is_secure)
        yield lambda text: in_all(_count, text)


def _run(function: Any, *arguments: Any) -> Any:
    return _runner.run(function(*arguments))


async def _connect(port: int, count: int, data: bytes, is_secure: bool) -> int:
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    asyncio.sslproto.SSLProtocol.max_size = 4096  # the usual buffer takes 256 KiB for each connection
    tls = ResumingContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    loop, numbers = asyncio.get_running_loop(), iter(range(count))

    async def connect_some() -> None:
        for _ in numbers:
            with suppress(OSError):
                async with asyncio.timeout(CONNECT_SECONDS_MAX):
                    transport, client = await loop.create_connection(
                        Client, "127.0.0.1", port, family=socket.AF_INET, ssl=tls if is_secure else None
                    )
                if is_secure:  # the member forgets a session when it aborts a connection
                    tls.session = transport.get_extra_info("ssl_object").session
                _clients.append(client)
                transport.write(data)

    await asyncio.gather(*(connect_some() for _ in range(CONNECTING_MAX)))
    return len(_clients)


async def _count(text: bytes) -> int:
    await asyncio.sleep(0.2)  # the event loop runs only during a command
    return sum(client.is_open and text in client.received for client in _clients)
