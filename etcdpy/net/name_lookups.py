"""DNS lookups through the system resolver, arranged so that a hanging lookup does not delay other lookups.

A lookup cannot be cancelled, so retries for one hanging name would soon exhaust the event loop's small thread
pool. Instead, each name gets at most one thread of its own, and all callers share its result.
"""

import asyncio
import ipaddress
import socket
import threading
from collections.abc import Callable
from pathlib import Path
lazy from concurrent.futures import Future

lazy import dns.exception
lazy import dns.resolver

from etcdpy.foundation import threads

# Maximum number of concurrent lookups. A cluster needs only a few per member.
LOOKUPS_MAX = 256
HOSTS_FILE = Path("/etc/hosts")

_lock = threading.Lock()
_running: dict[tuple[Callable[[str], list[str]], str], Future[list[str]]] = {}


async def find_addresses(host: str) -> list[str]:
    """Return the IP addresses of a host, in the resolver's order. Raises OSError if there is none."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return await _look_up(_addresses, host)
    return [host]


async def find_names(address: str) -> list[str]:
    """Return all host names of an IP address. Raises OSError if there is none."""
    return await _look_up(_names, address)


def _addresses(host: str) -> list[str]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(address_info[4][0]) for address_info in found))


def _names(address: str) -> list[str]:
    # The system resolver returns only one name, but a Kubernetes pod has one for each of its services.
    first = socket.getnameinfo((address, 0), socket.NI_NAMEREQD)[0]
    others = _names_in_hosts_file(address) or _names_in_dns(address)
    return list(dict.fromkeys(name.removesuffix(".") for name in (first, *others)))


def _names_in_hosts_file(address: str) -> list[str]:
    try:
        lines = HOSTS_FILE.read_text(errors="replace").splitlines()
    except OSError:
        return []
    names: list[str] = []
    for words in (line.partition("#")[0].split() for line in lines):
        try:
            if words and ipaddress.ip_address(words[0]) == ipaddress.ip_address(address):
                names += words[1:]
        except ValueError:
            continue
    return names


def _names_in_dns(address: str) -> list[str]:
    try:
        return [str(record) for record in dns.resolver.resolve_address(address)]
    except dns.exception.DNSException:
        return []


async def _look_up(resolve: Callable[[str], list[str]], name: str) -> list[str]:
    with _lock:
        result = _running.get((resolve, name))
        if result is None:
            if len(_running) >= LOOKUPS_MAX:
                raise OSError(f"lookup {name}: {LOOKUPS_MAX} other names are waiting for the resolver")
            try:
                result = threads.start(_run, resolve, name)
            except RuntimeError as error:
                raise OSError(f"lookup {name}: {error}") from error
            _running[resolve, name] = result
    return await asyncio.wrap_future(result)


def _run(resolve: Callable[[str], list[str]], name: str) -> list[str]:
    try:
        return resolve(name)
    except ValueError as error:  # the name cannot be encoded
        raise OSError(f"lookup {name}: invalid host name: {error}") from None
    finally:
        with _lock:
            del _running[resolve, name]
