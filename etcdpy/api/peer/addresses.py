"""Compares and probes the peer URLs of another cluster, without its certificates. All functions block."""

import socket
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from etcdpy.net.dialing import dial_blocking
from etcdpy.state.cluster.urls import Url, valid_urls

CONNECT_TIMEOUT_S: Final = 2.0


def share_address(peer_urls: Iterable[str], other_urls: Iterable[str]) -> bool:
    """Return whether one URL is in both lists, perhaps under another host name."""
    urls = set(peer_urls)
    others = set(other_urls)
    return bool(urls & others or _with_addresses(urls) & _with_addresses(others))


def _with_addresses(peer_urls: Iterable[str]) -> set[tuple[str, int]]:
    """Return the hosts and ports of these URLs, also with each address of a host name."""
    found = set()
    for url in valid_urls(peer_urls):
        found.add((url.host, url.port))
        with suppress(OSError, ValueError):
            resolved = [] if url.is_unix else socket.getaddrinfo(url.host, None)
            found.update((str(address[0]), url.port) for *_, address in resolved)
    return found


def find_listening(peer_urls: Iterable[str]) -> str:
    """Return the URLs that accept a connection, separated by commas."""
    return ", ".join(url for url, error in probe(peer_urls).items() if error is None)


def probe(urls: Iterable[str]) -> dict[Url, Exception | None]:
    """Return for each valid URL why it accepts no connection, or None if it does."""
    valid = sorted(set(valid_urls(urls)))
    with ThreadPoolExecutor() as pool:
        return dict(zip(valid, pool.map(_dial, valid), strict=True))


def _dial(url: Url) -> Exception | None:
    try:
        if url.is_unix:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(CONNECT_TIMEOUT_S)
                connection.connect(url.host)
        else:
            dial_blocking(url.host, url.port, CONNECT_TIMEOUT_S).close()
    except (OSError, ValueError, OverflowError) as error:
        return error.with_traceback(None)
    return None
