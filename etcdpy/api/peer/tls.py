"""TLS between members: accept connections, and check a client's address against its certificate.

The TLS contexts verify chains, revocation and allowed names during the handshake. The address check needs
DNS, so it runs later, before the connection's first request is handled.
"""

import asyncio
import ipaddress
import time
from collections.abc import Callable, Sequence
from typing import Any

from etcdpy.foundation.addresses import join_host_port
from etcdpy.foundation.memory import memory_bytes
from etcdpy.foundation.systems.sockets import detach, serve_tls
from etcdpy.net.name_lookups import find_addresses, find_names
from etcdpy.net.revoked_connections import close_revoked
from etcdpy.net.tasks import Tasks, cancel_all
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.contexts import Connection, ReloadingContext, remote_address
from etcdpy.net.tls.host_names import is_host_name
from etcdpy.net.tls.identity import alternative_names
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.setups import LoggingObserver, peer_setups
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.net.http1.server import HttpServer

type ProtocolFactory = Callable[[], asyncio.BaseProtocol]

# Rate limit for logging failed handshakes, because any client can cause them.
FAILURES_LOGGED_PER_S = 10
REJECTED = "rejected connection on peer endpoint"
# An unfinished handshake takes up to this much memory. All of them may take an eighth of the member's.
HANDSHAKE_BYTES = 512 * 1024
HANDSHAKES_MIN = 64


class Resolver:
    """Forward and reverse lookups with the system's resolver."""

    async def addresses(self, name: str) -> list[str]:
        """Return the addresses of a host, or an empty list if it is unknown."""
        try:
            return await find_addresses(name)
        except OSError:
            return []

    async def names(self, address: str) -> list[str]:
        """Return the host names of an address, or an empty list if it has none."""
        try:
            return await find_names(address)
        except OSError:
            return []


class _PeerObserver(LoggingObserver):
    """A `LoggingObserver` that also logs `message` and the remote address when a handshake fails."""

    def __init__(self, log: Logger, message: str) -> None:
        super().__init__(log, "peer TLS files")
        self._message = message
        self._second = 0
        self._failures = 0

    def failed(self, remote: str, error: str) -> None:
        second = int(time.monotonic())
        if second != self._second:
            self._second = second
            self._failures = 0
        self._failures += 1
        if self._failures <= FAILURES_LOGGED_PER_S:
            self._log.warn(self._message, remote_addr=remote, error=error)


class _Acceptor(asyncio.Protocol):
    """Detaches a new connection's socket from its transport before any data is read."""

    def __init__(self, take: Callable[[Any, str], None]) -> None:
        self._take = take

    def connection_made(self, transport: Any) -> None:
        detach(transport, lambda accepted: self._take(accepted, _address_of(transport)))


class PeerTls:
    """The TLS contexts of the peer port. The constructor raises `BadTls` if the files are invalid.

    Attributes:
        server_context: context for listeners.
        client_context: context for outgoing connections.
    """

    def __init__(self, config: Config, log: Logger, resolver: Resolver | None = None) -> None:
        self._config = config
        self._log = log
        self._resolver = resolver or Resolver()
        self._handshakes = Tasks()
        try:
            incoming, outgoing = peer_setups(config)
            self.server_context = ReloadingContext(incoming, _PeerObserver(log, REJECTED))
            self.client_context = ReloadingContext(
                outgoing, _PeerObserver(log, "failed TLS handshake with peer")
            )
        except OSError as error:
            raise BadTls(f"cannot use the TLS files of the peer port: {error}") from error
        self.server_context.delays_refusals = True

    def set_server_name(self, name: str) -> None:
        """Verify the certificates of other members against this name instead of their host names."""
        self.client_context.server_name = name

    def accepting(self, factory: ProtocolFactory, timeout_s: float) -> ProtocolFactory:
        """Return a protocol factory for a listener that serves `factory` over TLS.

        asyncio's own `ssl` argument is not used because it hides the address of a rejected client.
        """

        running: dict[asyncio.Task[None], None] = {}  # the oldest is first
        running_max = max(memory_bytes() // 8 // HANDSHAKE_BYTES, HANDSHAKES_MIN)

        def take(accepted: Any, address: str) -> None:
            handshake = self._handshake(factory, accepted, address, timeout_s)
            task = self._handshakes.start(asyncio.get_running_loop(), handshake)
            running[task] = None
            task.add_done_callback(lambda ended: running.pop(ended, None))
            if len(running) > running_max:
                oldest = next(iter(running))
                del running[oldest]
                task.get_loop().call_soon(oldest.cancel)  # let it start, or its socket would leak

        return lambda: _Acceptor(take)

    async def _handshake(
        self, factory: ProtocolFactory, accepted: Any, address: str, timeout_s: float
    ) -> None:
        remote_address.set(address)
        try:
            await serve_tls(accepted, factory, self.server_context, timeout_s)
        except OSError:
            pass  # the context has already logged the rejection, or the client disconnected

    def close_revoked(self, server: HttpServer, client: HttpClient) -> None:
        """Close the connections with revoked peers. Raft's messages travel over those of either side."""
        if self._config.peer_crl_file:
            incoming = [connection.transport for connection in server.connections]
            close_revoked(incoming + client.transports, self._log)

    async def cancel_handshakes(self) -> None:
        """Close accepted connections that have not finished the TLS handshake."""
        await asyncio.sleep(0)  # let new tasks start, or cancelling them would leak their sockets
        await cancel_all(self._handshakes)

    async def is_address_allowed(self, transport: asyncio.BaseTransport) -> bool:
        """Return whether a client's address matches its certificate. A certificate without names passes."""
        connection: Any = transport.get_extra_info("ssl_object")
        if not isinstance(connection, Connection) or connection.is_address_checked:
            return True
        certificate = connection.getpeercert(binary_form=True)
        address = _ip_of(transport)
        if not self._config.peer_skip_client_san_verification and certificate is not None and address:
            refusal = await self._compare(address, certificate)
            if refusal:
                self.server_context.observer.failed(_address_of(transport), f"tls: {refusal}")
                return False
        connection.is_address_checked = True
        return True

    async def _compare(self, address: str, certificate: bytes) -> str:
        """Return why the certificate is not valid for this address, or an empty string if it is."""
        try:
            hosts, addresses = alternative_names(certificate)
        except BadCertificate as error:
            return str(error)
        if not (hosts or addresses) or address in addresses or await self._is_one_of(address, hosts):
            return ""
        return f"{address} does not match the names of its certificate ({', '.join([*hosts, *addresses])})"

    async def _is_one_of(self, address: str, hosts: Sequence[str]) -> bool:
        """Return whether a reverse or forward DNS lookup matches the address to one of `hosts`.

        The lookups run concurrently, because a shared certificate may list another host whose lookup hangs.
        """
        if not hosts:
            return False
        wildcards = tuple(host[1:] for host in hosts if host.startswith("*."))
        # etcd also accepts an IP address that is listed as a DNS name, but only in canonical form.
        if address in hosts:
            return True
        names = list(filter(is_host_name, hosts))

        async def has_listed_name() -> bool:
            return any(
                name in names or name.endswith(wildcards) for name in await self._resolver.names(address)
            )

        async def is_address_of(name: str) -> bool:
            return address in await self._resolver.addresses(name)

        checks = [asyncio.create_task(check) for check in (has_listed_name(), *map(is_address_of, names))]
        try:
            for check in asyncio.as_completed(checks):
                if await check:
                    return True
            return False
        finally:
            for task in checks:
                task.cancel()


def _address_of(transport: asyncio.BaseTransport) -> str:
    host = _ip_of(transport)
    return join_host_port(host, transport.get_extra_info("peername")[1]) if host else "unix socket"


def _ip_of(transport: asyncio.BaseTransport) -> str:
    """Return the remote IP address in its shortest form, or "" for a unix socket."""
    peer = transport.get_extra_info("peername")
    if not isinstance(peer, tuple):
        return ""
    return str(ipaddress.ip_address(str(peer[0]).partition("%")[0]))
