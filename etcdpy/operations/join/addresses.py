"""Checks whether the other members could reach the peer URLs that a joining member advertises."""

import ipaddress
import socket
from contextlib import suppress

from etcdpy.client.settings import BadEndpoint, Endpoint
from etcdpy.net.http1.listening import is_own_address
from etcdpy.net.name_lookups import find_addresses
from etcdpy.state.cluster.urls import Url, is_loopback

PORT_MAX = 65_535


def find_flaw(url: Url) -> str:
    """Return why a URL is unusable even though etcd accepts it, or "" if it is usable."""
    if url.is_unix:
        return ""
    if not 0 < url.port <= PORT_MAX:
        return f"the port must be between 1 and {PORT_MAX}"
    try:
        url.host.encode("idna")
        Endpoint.parse(url)
    except UnicodeError, BadEndpoint:
        return "the host name has an empty or too long label, or an invalid character"
    return ""


def means_own_machine(url: Url) -> bool:
    """Return whether a URL is a loopback address, a wildcard address or a Unix socket."""
    host = url.host.lower().removesuffix(".")
    if url.is_unix or is_loopback(host):
        return True
    with suppress(OSError, ValueError):
        host = socket.inet_ntoa(socket.inet_aton(host))  # short forms such as 127.1
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


async def is_elsewhere(url: Url) -> bool:
    """Return whether a URL's host resolves and all of its addresses belong to other machines."""
    if url.is_unix:
        return False
    try:
        addresses = await find_addresses(url.host)
    except OSError:
        return False
    return not any(map(is_own_address, addresses))
