"""Binds the listen URLs of a member's settings, and checks before a start that all of them are free."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from itertools import combinations
from pathlib import Path
from typing import Any
lazy import socket

from etcdpy.foundation.addresses import join_host_port
from etcdpy.foundation.systems.sockets import (
    BINDS_ADDRESS_TWICE,
)
from etcdpy.net.http1.listening import bind, is_wildcard, listen, naming_address
lazy from etcdpy.config.settings import Config
lazy from etcdpy.state.cluster.urls import Url


async def bind_url(
    factory: Callable[[], asyncio.Protocol], url: Url, config: Config, **options: Any
) -> asyncio.Server:
    """Bind one of the listen URLs in `config`, without accepting connections yet."""
    if url.is_unix:
        with naming_address(f"unix {url.address}"):
            loop = asyncio.get_running_loop()
            return await loop.create_unix_server(factory, url.address, start_serving=False, **options)
    listened = (
        *config.listen_client_urls,
        *config.listen_client_http_urls,
        *config.listen_metrics_urls,
        *config.listen_peer_urls,
    )
    neighbors = {
        other.host for other in listened if url.port and other.port == url.port and not other.is_unix
    }
    reuse_port = config.socket_reuse_port or None
    return await bind(factory, url.host, url.port, neighbors - {url.host}, reuse_port=reuse_port, **options)


@asynccontextmanager
async def holding_client_ports(config: Config) -> AsyncIterator[None]:
    """Let TCP connections to the client ports succeed during the block. They are reset at its end."""
    urls = (*config.listen_client_urls, *config.listen_client_http_urls)
    with ExitStack() as bound:
        for url in {url.address: url for url in urls if not url.is_unix}.values():
            listener = await bind_url(asyncio.Protocol, url, config)
            bound.callback(listener.close)
            listen(listener)
        yield


async def check_listen_urls(config: Config) -> None:
    """Bind all addresses of a member at the same time, and release them. Raises OSError.

    Nothing listens, because a script that waits for the port would take the member for started.
    """
    client_urls: list[Url] = []
    for urls in (config.listen_client_urls, config.listen_client_http_urls, config.listen_metrics_urls):
        client_urls += {url.address: url for url in urls}.values()  # http and https share a listener
    tcp_sockets: list[socket.socket] = []
    with ExitStack() as bound:
        for url in (*client_urls, *config.listen_peer_urls):
            if await is_unix_socket_served(url):
                continue  # binding would take it from a running member, although this start may still fail
            remove_file = partial(Path(url.address).unlink, missing_ok=True)
            if url.is_unix and url in client_urls:
                remove_file()  # the client port replaces any file, the peer port only a socket
            listener = await bind_url(asyncio.Protocol, url, config)
            if url.is_unix:
                bound.callback(remove_file)
            bound.callback(listener.close)
            if not url.is_unix:
                tcp_sockets += listener.sockets
        if BINDS_ADDRESS_TWICE and not config.socket_reuse_port:
            _check_no_overlap(tcp_sockets)


def _check_no_overlap(sockets: Sequence[socket.socket]) -> None:
    """Raise the error that `listen` would raise if two sockets share an address.

    With SO_REUSEADDR, Linux lets both of them bind it. Other systems decide in `bind`.
    """
    for first, second in combinations(sockets, 2):
        first_host, first_port = first.getsockname()[:2]
        host, port = second.getsockname()[:2]
        shares_host = first_host == host or is_wildcard(first_host) or is_wildcard(host)
        if first.family == second.family and first_port == port and shares_host:
            with naming_address(f"tcp {join_host_port(host, port)}"):
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


async def is_unix_socket_served(url: Url) -> bool:
    """Return whether `url` is a Unix socket on which a process listens. Binding silently replaces it."""
    if not url.is_unix:
        return False
    try:
        _, writer = await asyncio.open_unix_connection(url.address)
    except OSError:
        return False
    writer.close()
    return True
