"""Outgoing TCP connections. Every dial uses this module, except those that grpcio makes itself.

A name often has an IPv6 and an IPv4 address, and a firewall may drop the packets to one of them. So, as in
Go, the next address is tried while the first is still silent, and the first connection wins (RFC 8305).
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from typing import Any, Final, cast

lazy from aiohappyeyeballs import start_connection

from etcdpy.foundation import threads
from etcdpy.foundation.systems.sockets import check_port, connect_timeout, dialed_host, error_reason
from etcdpy.net.name_lookups import find_addresses

# An item of the result of `getaddrinfo`.
type AddressInfo = tuple[int, int, int, str, tuple[Any, ...]]


# How long an attempt may be silent before the next one starts. Go has the same delay.
NEXT_ADDRESS_S: Final = 0.3


async def dial[T](
    open_connection: Callable[..., Awaitable[T]], host: str, port: int, *, local_address: str | None = None
) -> T:
    """Connect to a host, and return the result of `open_connection`.

    The caller limits the time, with `connect_timeout` if its limit is short.

    Args:
        open_connection: `asyncio.open_connection` or the loop's `create_connection`, with all arguments
            except the address. For TLS, these must include `server_hostname`.

    Raises:
        OSError: the name is unknown, or no address accepts the connection.
    """
    check_port(port)
    addresses = await find_addresses(dialed_host(host))
    if len(addresses) == 1:
        local = None if local_address is None else (local_address, 0)
        return await open_connection(addresses[0], port, local_addr=local)
    found = [
        (socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port))
        for ip in addresses
    ]
    return await open_connection(sock=await _Race(local_address).run(found, None))


def dial_blocking(host: str, port: int, timeout_s: float, found: Sequence[AddressInfo] = ()) -> socket.socket:
    """Return a blocking connection that has this timeout. Raises OSError, or ValueError for an invalid name.

    Args:
        found: the host's addresses, if the caller has looked them up.
    """
    found = found or socket.getaddrinfo(dialed_host(host), port, 0, socket.SOCK_STREAM)

    def run() -> socket.socket:
        try:
            # The default loop of Windows would tie the socket to its completion port.
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                return runner.run(_Race(None).run(found, connect_timeout(timeout_s)))
        except OSError as error:
            if (error.errno or 0) > 0:
                error.strerror = error_reason(error)  # asyncio says "Connect call failed" for every cause
            raise

    # The calling thread may already run an event loop, so the race needs a thread of its own.
    connection = threads.start(run).result()
    connection.settimeout(timeout_s)
    return connection


class _Race:
    """The attempts of one dial.

    aiohappyeyeballs merges the attempts' errors into one text, and leaves them in reference cycles, which are
    leaks in a member. This class collects the errors, by standing in for the library's event loop.
    """

    def __init__(self, local_address: str | None) -> None:
        self._local_address = local_address
        self._errors: list[BaseException] = []

    async def run(self, found: Sequence[AddressInfo], timeout_s: float | None) -> socket.socket:
        """Return the first connection. Raises OSError."""
        try:
            with suppress(OSError):
                async with asyncio.timeout(timeout_s):
                    return await start_connection(
                        found,
                        happy_eyeballs_delay=NEXT_ADDRESS_S,
                        loop=cast("asyncio.AbstractEventLoop", self),
                        socket_factory=self._new_socket,
                    )
            failures = [error for error in self._errors if isinstance(error, OSError)]
            # "Connection refused" says more than an error about an address family that this machine lacks.
            failures.sort(key=lambda error: not isinstance(error, ConnectionRefusedError))
            raise copy(failures[0]) if failures else TimeoutError("timed out")
        finally:
            while self._errors:
                self._errors.pop().__traceback__ = None

    def _new_socket(self, address_info: AddressInfo) -> socket.socket:
        try:
            # asyncio turns off Nagle's algorithm only if the socket names its protocol.
            return socket.socket(address_info[0], socket.SOCK_STREAM, socket.IPPROTO_TCP)
        except OSError as error:
            self._errors.append(error)
            raise

    async def sock_connect(self, connection: socket.socket, address: tuple[Any, ...]) -> None:
        """Make one attempt. The library calls this."""
        try:
            if self._local_address is not None:
                connection.bind((self._local_address, 0))
            await asyncio.get_running_loop().sock_connect(connection, address)
        except BaseException as error:  # includes the cancellation of a loser
            self._errors.append(error)
            raise

    def __getattr__(self, name: str) -> Any:
        return getattr(asyncio.get_running_loop(), name)
