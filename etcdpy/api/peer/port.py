"""One member's peer port: creates the listeners and the transport, and connects to the other members.

The transport follows the membership: it connects to a member when the log adds it, and disconnects when the
log removes it. A joining member learns its peers from a running member's response, before they appear in its
own log. It keeps those connections until a snapshot replaces the membership.
"""

import asyncio
import ipaddress
from collections.abc import Iterable, Sequence
from typing import Any

from etcdpy.api.listen_urls import bind_url
from etcdpy.api.peer.calls import PeerCalls
from etcdpy.api.peer.listener import PeerListener
from etcdpy.api.peer.rollout import RolloutWait
from etcdpy.api.peer.transport import PeerTransport
from etcdpy.net.http1.client import HttpClient
from etcdpy.net.http1.listening import close_listeners, start_listeners
lazy from etcdpy.api.peer.local_member import LocalMember
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.server import HttpServer
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.cluster import MemberRecord, Url

PEERS_TIMEOUT_S = 5.0
PEERS_POLL_INTERVAL_S = 0.05
STREAMS_CLOSE_TIMEOUT_S = 0.1
# Limits how long a client that stalls during the TLS handshake can occupy a file descriptor.
HANDSHAKE_TIMEOUT_S = 10.0
# The listen backlog is large because etcd followers open a connection per lease renewal if the leader stalls.
BACKLOG = 4096


class PeerPort:
    """The listeners, the Raft transport and the HTTP client that connect a member to its peers."""

    def __init__(
        self, local_member: LocalMember, member: Member, log: Logger, tls: PeerTls | None = None
    ) -> None:
        self._member = member
        self._log = log
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        config = member.config
        self.transport = PeerTransport(
            local_member,
            [str(url) for url in config.initial_advertise_peer_urls],
            log,
            peer_client(config, tls),
            read_timeout_s=config.raft_read_timeout_s,
            write_timeout_s=config.raft_write_timeout_s,
        )
        self.calls = PeerCalls(member, self.transport.client, local_member)
        self.rollout = RolloutWait(member, self.transport)
        self._listener = PeerListener(local_member, self.transport, log, tls)
        self._servers: list[asyncio.Server] = []
        self._is_started = False

    async def bind(self, urls: Iterable[Url]) -> None:
        """Bind the listeners. Connections are not accepted until `start` is called.

        Raises:
            OSError: an address cannot be bound.
        """
        config = self._member.config
        for url in urls:
            if not url.is_secure and (config.peer_cert_file or config.peer_client_cert_auth):
                # Only a warning, because the certificate may be intended for outgoing connections only.
                self._log.warn(
                    "peer URL uses HTTP; peer certificate and client authentication are ignored", url=str(url)
                )
            self._servers.append(await bind_peer_url(url, self._listener.server, config, self._tls))

    async def start(self, others: Sequence[MemberRecord]) -> None:
        """Accept connections, and connect to the members of the cluster and to `others`."""
        for member in others:
            self.transport.add(member.id, member.peer_urls)
        self._is_started = True
        self.update_peers()
        await start_listeners(self._servers)
        self.transport.on_check = self._check_connections

    def _check_connections(self, now: float) -> None:
        self._listener.server.tick(now)
        if self._tls is not None:
            self._tls.close_revoked(self._listener.server, self.transport.client)

    def update_peers(self) -> None:
        """Apply a membership change: connect to new members, disconnect removed members, update URLs."""
        if not self._is_started:
            return
        membership = self._member.state.membership
        transport = self.transport
        for member_id in transport.ids():
            if membership.is_removed(member_id):
                transport.remove(member_id)
        for member in membership.members:
            if not member.peer_urls:  # the listener adds it when it connects
                continue
            remote = transport.find(member.id)
            if remote is None:
                transport.add(member.id, member.peer_urls)
            elif remote.urls != list(member.peer_urls):
                remote.set_urls(list(member.peer_urls))

    def reset_peers(self) -> None:
        """After a snapshot has been installed, disconnect from peers that are no longer members."""
        for member_id in self.transport.ids():
            if member_id not in self._member.state.membership:
                self.transport.remove(member_id)
        self.update_peers()

    async def wait_for_peers(self) -> bool:
        """Wait until more than one peer is connected. Return False after the timeout."""
        deadline = self._loop.time() + PEERS_TIMEOUT_S
        while self._loop.time() < deadline:
            await asyncio.sleep(PEERS_POLL_INTERVAL_S)
            if self.transport.active_count() > 1:
                return True
        return False

    async def stop(self) -> None:
        """Close the listeners and all connections."""
        await close_listeners(self._servers)
        if self._tls is not None:
            await self._tls.cancel_handshakes()
        await self.calls.stop()
        await self.transport.stop()
        await self._listener.server.close(STREAMS_CLOSE_TIMEOUT_S)
        for server in self._servers:
            await server.wait_closed()


async def bind_peer_url(url: Url, http: HttpServer, config: Config, tls: PeerTls | None) -> asyncio.Server:
    """Return a listener that does not accept connections yet. Raises OSError."""
    factory: Any = http
    if url.is_secure:
        assert tls is not None, f"{url} without TLS files was not refused"
        factory = tls.accepting(http, HANDSHAKE_TIMEOUT_S)
    return await bind_url(factory, url, config, backlog=BACKLOG)


def peer_client(config: Config, tls: PeerTls | None) -> HttpClient:
    """Return a client for requests to peer ports."""
    local_address = local_address_of(config) if config.features["SetMemberLocalAddr"] else None
    return HttpClient(None if tls is None else tls.client_context, local_address)


def local_address_of(config: Config) -> str | None:
    """Return the source address for outgoing connections (feature gate SetMemberLocalAddr).

    This is the first IP address among the advertised peer URLs that is neither loopback nor unspecified.
    """
    for url in config.initial_advertise_peer_urls:
        try:
            address = ipaddress.ip_address("" if url.is_unix else url.host)
        except ValueError:
            continue  # a host name, not an IP address
        if not address.is_loopback and not address.is_unspecified:
            return str(address)
    return None
