"""Looks up the DNS SRV records that list the members of a cluster and their client endpoints."""

import asyncio
import io
import socket
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

lazy import dns.asyncresolver
lazy import dns.exception
lazy import dns.inet
lazy import dns.name
lazy import dns.resolver
lazy from dns.rdtypes.IN.SRV import SRV

from etcdpy.foundation.systems.sockets import HAS_RESOLV_CONF

CLIENT_SERVICES = (("https", "etcd-client-ssl"), ("http", "etcd-client"))
RESOLV_CONF = Path("/etc/resolv.conf")
# The name servers if that file lists none, as in Go. See resolv.conf(5).
DEFAULT_SERVERS = ("127.0.0.1", "::1")
TIMEOUT_S_MIN = 1

Address = tuple[str, int]


class LookupFailed(Exception):
    """A DNS lookup failed. The message includes the queried name."""


@dataclass(frozen=True, slots=True, order=True)
class SrvRecord:
    """One SRV record. Records are ordered by priority, then weight."""

    priority: int
    weight: int
    target: str
    port: int


class SrvResolver(Protocol):
    """DNS lookups. Both methods raise `LookupFailed`."""

    async def services(self, name: str) -> list[SrvRecord]:
        """Return the SRV records of a name."""

    async def address(self, host: str, port: int) -> Address:
        """Return the address of a host, with the given port."""


class DnsResolver:
    """Resolves names with the system's DNS servers, or with `server` if it is given."""

    def __init__(self, server: Address | None = None) -> None:
        self._server = server

    async def services(self, name: str) -> list[SrvRecord]:
        try:
            answer = await self._query(name)
        except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
            raise LookupFailed(f"lookup {name}: no such host") from None
        except (dns.exception.DNSException, OSError) as error:
            raise LookupFailed(f"lookup {name}: {error}") from error
        return sorted(
            SrvRecord(record.priority, record.weight, record.target.to_text(), record.port)
            for record in answer
            if isinstance(record, SRV)
        )

    async def address(self, host: str, port: int) -> Address:
        """Return the address of a host, preferably IPv4."""
        try:
            found = await asyncio.get_running_loop().getaddrinfo(host, port, proto=socket.IPPROTO_TCP)
        except (OSError, UnicodeError) as error:
            raise LookupFailed(f"lookup {host}: {error}") from error
        found.sort(key=lambda address_info: address_info[0] != socket.AF_INET)
        return str(found[0][4][0]), port

    async def _query(self, name: str) -> dns.resolver.Answer:
        return await self._configure(dns.asyncresolver.Resolver).resolve(name, "SRV", search=True)

    def _configure[Resolver: dns.resolver.BaseResolver](self, kind: type[Resolver]) -> Resolver:
        if self._server is None:
            return system_resolver(kind)
        resolver = kind(configure=False)
        resolver.nameservers = [self._server[0]]
        resolver.port = self._server[1]
        return resolver


class BlockingResolver(DnsResolver):
    """A resolver whose `services` blocks the thread instead of suspending, so it needs no event loop."""

    async def _query(self, name: str) -> dns.resolver.Answer:
        return self._configure(dns.resolver.Resolver).resolve(name, "SRV", search=True)


def system_resolver[Resolver: dns.resolver.BaseResolver](kind: type[Resolver]) -> Resolver:
    """Return a resolver with the system's settings.

    dnspython refuses a resolv.conf that is missing, has no name server or has an invalid value. Go and the C
    library use the rest of it, so dnspython gets only that rest.
    """
    if not HAS_RESOLV_CONF:
        return kind()
    try:
        text = RESOLV_CONF.read_text("utf-8", "replace")
    except OSError:
        text = ""
    lines = [_valid_words(line.split()) for line in text.splitlines() if line.strip()]
    if not any(words[0] == "nameserver" and len(words) > 1 for words in lines):
        lines += [["nameserver", address] for address in DEFAULT_SERVERS]
    resolver = kind(configure=False)
    resolver.read_resolv_conf(io.StringIO("\n".join(map(" ".join, lines))))
    resolver.timeout = max(resolver.timeout, TIMEOUT_S_MIN)
    return resolver


def _valid_words(words: list[str]) -> list[str]:
    """Return the words of a line of resolv.conf without its invalid addresses and domains."""
    keyword, *values = words
    if keyword == "nameserver":
        return [keyword, *filter(dns.inet.is_address, values[:1])]
    if keyword in ("domain", "search"):
        return [keyword, *filter(_is_domain, values)]
    return words


def _is_domain(text: str) -> bool:
    try:
        dns.name.from_text(text)
    except dns.exception.DNSException, ValueError, struct.error:  # the last is for an escape above \255
        return False
    return True


async def find_client_endpoints(
    domain: str, service_name: str, resolver: SrvResolver
) -> list[tuple[str, SrvRecord]]:
    """Return the client URLs from the SRV records of a domain, https URLs first.

    Args:
        service_name: the service name suffix (`--discovery-srv-name`), or empty.

    Raises:
        LookupFailed: there are no records.
    """
    suffix = f"-{service_name}" if service_name else ""
    found: list[tuple[str, SrvRecord]] = []
    failures: list[str] = []
    for scheme, service in CLIENT_SERVICES:
        try:
            records = await resolver.services(f"_{service}{suffix}._tcp.{domain}")
        except LookupFailed as error:
            failures.append(str(error))
            continue
        found += [
            (f"{scheme}://{record.target.removesuffix('.')}:{record.port}", record) for record in records
        ]
    if len(failures) == len(CLIENT_SERVICES):
        raise LookupFailed(f"dns lookup errors: {' and '.join(failures)}")
    return found
