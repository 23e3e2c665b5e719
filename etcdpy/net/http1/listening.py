"""Binds, starts and closes listening sockets, working around bugs in uvloop and asyncio."""

import asyncio
import errno
import ipaddress
import os
import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from etcdpy.foundation.addresses import join_host_port
from etcdpy.foundation.systems.sockets import (
    check_port,
    error_reason,
    has_accepted,
    stop_accepting,
)
from etcdpy.state.cluster.urls import is_ip

WILDCARDS: Final = {"0.0.0.0": socket.AF_INET, "::": socket.AF_INET6}
# TCP keepalive settings: as in Go, an unresponsive connection is closed after 150 seconds. macOS calls the
# idle time TCP_KEEPALIVE.
KEEPALIVE: Final = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 9}
# On Windows, a listener goes on accepting until it is closed, so a flood must not delay that forever.
CLOSE_ITERATIONS_MAX = 1000
# Windows keeps the backlog of a socket's first `listen`, and ignores that of the event loop's later call.
# This is its SOMAXCONN, which asks for the largest. Other systems cap the value.
FIRST_BACKLOG: Final = 0x7FFFFFFF


async def bind(
    factory: Callable[[], asyncio.Protocol],
    host: str,
    port: int,
    neighbors: Collection[str] = (),
    **options: Any,
) -> asyncio.Server:
    """Bind a TCP address, without accepting connections yet. Raises OSError.

    `0.0.0.0` and `::` each mean all IPv4 and IPv6 addresses, as in Go. Each family gets its own socket, so
    that IPv4 addresses do not appear as `::ffff:a.b.c.d` in checks and logs.

    Args:
        neighbors: the other hosts that are bound with this port. A wildcard then binds only its own family,
            and a name leaves its further addresses to them.
        options: passed to `create_server`.
    """
    check_port(port)
    if is_wildcard(host) and not neighbors:
        hosts = [wildcard for wildcard, family in WILDCARDS.items() if is_local(family, (wildcard, 0))]
        if port == 0 and socket.has_dualstack_ipv6():
            port = _free_port()
    else:
        hosts = await existing_addresses(host)
        for neighbor in neighbors if len(hosts) > 1 else ():
            taken = await existing_addresses(neighbor)
            hosts[1:] = [address for address in hosts[1:] if address not in taken]
    create = partial(asyncio.get_running_loop().create_server, factory, start_serving=False, **options)
    with naming_address(f"tcp {join_host_port(host if is_wildcard(host) else hosts[0], port)}"):
        try:
            server = await create(hosts, port)
        except OSError:
            if len(hosts) == 1 or is_wildcard(host):
                raise
            server = await create(hosts[:1], port)  # etcd needs only the first address of a name
    for listening in server.sockets:
        enable_keepalive(listening)  # accepted sockets inherit it
    return server


@contextmanager
def naming_address(address: str) -> Iterator[None]:
    """Give an OSError the text that Go has: `listen tcp HOST:PORT: bind: REASON`."""
    try:
        yield
    except OSError as error:
        cause = error
        if str(error).startswith("could not bind on any address"):  # asyncio drops this one error number
            cause = OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        reason = error_reason(cause).lower() if cause.errno and cause.errno > 0 else cause
        text = f"listen {address}: bind: {reason}"
        raise OSError(cause.errno, text) if cause.errno else OSError(text) from error


def is_wildcard(host: str) -> bool:
    """Return whether a host is `0.0.0.0` or any form of `::`."""
    return is_ip(host) and ipaddress.ip_address(host).is_unspecified


def _free_port() -> int:
    """Return a port that is free for both IPv4 and IPv6."""
    with socket.socket(socket.AF_INET6) as probe:
        probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        probe.bind(("::", 0))
        return int(probe.getsockname()[1])


def enable_keepalive(connection: Any) -> None:
    """Enable TCP keepalive, so that the kernel closes the socket if the remote end disappears."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEPALIVE.items():
        if hasattr(socket, name):
            with suppress(OSError):  # Python may name an option that the system lacks
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def acknowledge_now(connection: Any) -> None:
    """Send the TCP acknowledgement that Linux would delay by 40 ms in the hope of an answer."""
    if connection is not None and hasattr(socket, "TCP_QUICKACK"):
        with suppress(OSError):  # a unix socket, or a closed one
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


async def existing_addresses(host: str) -> list[str]:
    """Return the addresses of `host` that are local to this machine, or `[host]` if there are none.

    In many containers `localhost` also resolves to ::1, which is not configured there, so binding all
    resolved addresses would fail. IPv4 comes first, so the first address is the one that Go would bind.

    Raises:
        OSError: the name does not resolve.
    """
    try:
        found = await asyncio.get_running_loop().getaddrinfo(
            host, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except socket.gaierror as error:
        raise OSError(f"lookup {host}: {error.strerror}") from error
    if len(found) == 1:
        return [host]
    usable = [
        str(address[0])
        for family, _, _, _, address in sorted(
            found, key=lambda address_info: address_info[0] != socket.AF_INET
        )
        if is_local(family, address) and _is_plain(str(address[0]))
    ]
    # `/etc/hosts` may give an address on several lines.
    return list(dict.fromkeys(usable)) or [host]


def _is_plain(address: str) -> bool:
    """Return whether an address can be bound as it is written. `fe80::1` and `::ffff:127.0.0.1` cannot."""
    parsed = ipaddress.ip_address(address)
    return isinstance(parsed, ipaddress.IPv4Address) or not (parsed.is_link_local or parsed.ipv4_mapped)


def is_local(family: int, address: tuple[str, int] | tuple[str, int, int, int] | tuple[int, bytes]) -> bool:
    """Return whether `address` is local to this machine. The port in `address` must be 0."""
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.bind(address)
    except OSError as error:
        return error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
    return True


def is_own_address(ip: str) -> bool:
    """Return whether an IP address belongs to this machine."""
    return is_local(socket.AF_INET6 if ":" in ip else socket.AF_INET, (ip, 0))


async def start_listeners(listeners: Sequence[asyncio.Server]) -> None:
    """Start accepting connections.

    Raises:
        OSError: another socket is listening on the same address, although `bind` succeeded (SO_REUSEPORT).
    """
    for listener in listeners:
        listen(listener)  # if listen() fails in uvloop, it silently drops the socket
        await listener.start_serving()


def listen(listener: asyncio.Server) -> None:
    """Let connections succeed. They wait in the kernel until `start_listeners`. Raises OSError."""
    for bound in listener.sockets:
        name = bound.getsockname()
        address = f"tcp {join_host_port(*name[:2])}" if isinstance(name, tuple) else f"unix {name}"
        with naming_address(address), socket.fromfd(bound.fileno(), bound.family, bound.type) as duplicate:
            duplicate.listen(FIRST_BACKLOG)


async def close_listeners(listeners: Sequence[asyncio.Server]) -> None:
    """Stop accepting connections and close the listeners.

    asyncio accepts a connection in one iteration of the event loop and creates its transport in the next one.
    If the listener is closed in between, the transport fails, the connection is never closed and its client
    hangs. So the listeners stop accepting first and are closed one iteration later.
    """
    for listener in listeners:
        stop_accepting(listener)
    for _ in range(CLOSE_ITERATIONS_MAX):
        await asyncio.sleep(0)
        if not any(map(has_accepted, listeners)):
            break
    for listener in listeners:
        listener.close()
