"""Reserves the ports of a member that has no data yet, and serves its peer port until the member starts.

The other initial members fetch its founding report there. Any other request closes the connection, so that
peers treat this member as down. Incoming raft streams reveal which peers expect a member at this address.
"""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from urllib.parse import unquote

from etcdpy.api.listen_urls import bind_url, is_unix_socket_served
from etcdpy.api.peer.headers import CLUSTER_ID, RAFT_TO, SERVER_FROM, parse_id
from etcdpy.api.peer.port import STREAMS_CLOSE_TIMEOUT_S, bind_peer_url
from etcdpy.net.http1.limits import HttpLimits
from etcdpy.net.http1.listening import close_listeners, start_listeners
from etcdpy.net.http1.messages import Request, Response
from etcdpy.net.http1.responses import JSON
from etcdpy.net.http1.server import HttpServer
from etcdpy.operations.join.decision import Dial
from etcdpy.server.process.descriptors import peer_connections_max
from etcdpy.state.cluster.founding import FOUNDING_PATH, FoundingReport
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.state.cluster.bootstrap import Cluster

# Members retry a failed dial every 100 ms, so this is long enough for every running peer to dial.
LISTEN_S = 1.0
DIAL_AGE_S_MAX = 2.0
# How long a stream or a raft message waits for its refusal; peers give up after 5 s. Each retry costs a TLS
# handshake, and dozens a second would take all the time of a member with a low CPU limit.
HOLD_S = 3.0
# Maximum number of recorded dials. Each peer normally accounts for one.
DIALS_MAX = 1024
# Header that a member without data sends when it requests a report: its percent-encoded client URLs.
EMPTY_URLS = "x-etcdpy-empty-urls"
# How long an `EMPTY_URLS` header stays valid. Each survey resends it, but a hung member can delay a survey.
EMPTY_AGE_S_MAX = 10.0


class WaitingPort:
    """The peer port of a member without data.

    Args:
        founding: the cluster that the member may bootstrap.

    Attributes:
        earlier_call: the first dial from a member outside that cluster. It never expires: a surviving member
            stops dialling after a restart or `--force-new-cluster`, but still has the data.
    """

    def __init__(
        self, report: FoundingReport, log: Logger, tls: PeerTls | None, founding: Cluster | None = None
    ) -> None:
        self.report = report
        self.earlier_call: Dial | None = None
        self._founders = (
            set() if founding is None else {(founding.id, member.id) for member in founding.members}
        )
        self._log = log
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._http = HttpServer(
            self._handle, self._log_error, HttpLimits(connections_max=peer_connections_max())
        )
        self._dialled_at: dict[Dial, float] = {}
        self._join_urls: tuple[str, ...] = ()
        self._empty_at: dict[str, float] = {}
        self._opened_at = self._loop.time()
        self._is_closing = asyncio.Event()

    @asynccontextmanager
    async def serving(self, config: Config) -> AsyncIterator[None]:
        """Bind all of the member's addresses and serve the peer port.

        `--socket-reuse-port` is ignored, so that binding fails if a running member uses the same addresses.

        Raises:
            OSError: an address is in use, or cannot be bound.
        """
        config = replace(config, socket_reuse_port=False)
        self._join_urls = config.join
        client_urls = (
            *config.listen_client_urls,
            *config.listen_client_http_urls,
            *config.listen_metrics_urls,
        )
        for url in (*config.listen_peer_urls, *client_urls):
            if await is_unix_socket_served(url):
                raise OSError(errno.EADDRINUSE, f"{url}: address already in use")
        servers: list[asyncio.Server] = []
        try:
            for url in config.listen_peer_urls:
                servers.append(await bind_peer_url(url, self._http, config, self._tls))  # noqa: PERF401 (closed below)
            await start_listeners(servers)
            self._opened_at = self._loop.time()
            for url in {url.address: url for url in client_urls if not url.is_unix}.values():
                servers.append(await bind_url(asyncio.Protocol, url, config))  # noqa: PERF401
            yield
        finally:
            self._is_closing.set()
            await close_listeners(servers)
            if self._tls is not None:
                await self._tls.cancel_handshakes()
            await self._http.close(STREAMS_CLOSE_TIMEOUT_S)

    @property
    def has_listened(self) -> bool:
        """Whether the port has been open long enough for running members to dial it."""
        return self._loop.time() - self._opened_at >= LISTEN_S

    def recent_dials(self) -> frozenset[Dial]:
        """Return the dials of the last few seconds. Also close connections that have timed out."""
        now = self._loop.time()
        self._http.tick(now)
        self._dialled_at = {dial: at for dial, at in self._dialled_at.items() if now - at <= DIAL_AGE_S_MAX}
        return frozenset(self._dialled_at)

    def empty_urls(self) -> set[str]:
        """Return the `--join` URLs whose members have recently reported that they have no data."""
        return {url for url, at in self._empty_at.items() if self._loop.time() - at <= EMPTY_AGE_S_MAX}

    async def _handle(self, request: Request) -> Response | None:
        assert request.transport is not None, "a request without a connection"
        if self._tls is not None and not await self._tls.is_address_allowed(request.transport):
            request.abort()
            return None
        if request.path == FOUNDING_PATH:
            urls = unquote(request.headers.get(EMPTY_URLS, "")).split(",")
            self._empty_at.update({url: self._loop.time() for url in self._join_urls if url in urls})
            return Response(200, self.report.encode(), JSON)
        if request.path.startswith("/raft/stream/") and len(self._dialled_at) < DIALS_MAX:
            ids = (
                parse_id(request.headers.get(name, "")) or 0 for name in (CLUSTER_ID, SERVER_FROM, RAFT_TO)
            )
            await self._hold(request, Dial(*ids))
        elif request.path == "/raft":
            await self._hold(request)
        request.abort()
        return None

    async def _hold(self, request: Request, dial: Dial | None = None) -> None:
        """Keep the caller waiting. Its dial stays recent until it hangs up, which cancels this."""
        request.on_half_close = request.abort
        until = self._loop.time() + HOLD_S
        while not self._is_closing.is_set():
            if dial is not None:
                self._record(dial)
            if (left_s := until - self._loop.time()) <= 0:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(min(left_s, DIAL_AGE_S_MAX / 2)):
                    await self._is_closing.wait()

    def _record(self, dial: Dial) -> None:
        self._dialled_at[dial] = self._loop.time()
        is_stranger = bool(self._founders) and (dial.cluster_id, dial.caller) not in self._founders
        if is_stranger and self.earlier_call is None:
            self.earlier_call = dial
            self.report = replace(self.report, was_called=True)

    def _log_error(self, error: Exception) -> None:
        self._log.error("failed to handle a request of a peer", error=repr(error))
