"""Client listeners: binds the listen URLs and serves gRPC and HTTP on them.

The limits and TLS contexts are built from the configuration. `member_port` defines the services and endpoints
that a member serves.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from etcdpy.api.listen_urls import bind_url
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.port.connection import Connection, ServedProtocols
from etcdpy.api.rpc.port.overload_report import OverloadReport
from etcdpy.api.rpc.port.port import Port, PortLimits
from etcdpy.api.rpc.port.scheme_detection import UndecidedConnection
from etcdpy.api.rpc.port.timer_wheel import TimerWheel
from etcdpy.foundation.addresses import join_host_port
from etcdpy.foundation.memory import memory_bytes
from etcdpy.foundation.periodic import Periodic, PeriodicActions
from etcdpy.foundation.systems.sockets import limit_unsent
from etcdpy.net.http1.listening import close_listeners, listen, start_listeners
from etcdpy.net.http1.server import HttpServer
from etcdpy.net.http2 import Limits
from etcdpy.server.process.descriptors import client_connections_max
lazy from etcdpy.api.rpc.grpc.router import Router
lazy from etcdpy.api.rpc.http.http_router import HttpRouter
lazy from etcdpy.api.rpc.port.tls import ServerTls
lazy from etcdpy.api.rpc.port.tls_handshakes import HandshakeThread
lazy from etcdpy.api.rpc.port.tls_transport import TlsListener
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.revoked_connections import close_revoked
lazy from etcdpy.state.cluster.urls import Url

type Factory = Callable[[], asyncio.Protocol]

# gRPC accepts messages up to this much larger than --max-request-bytes, so that the member can reject them
# with etcd's error.
GRPC_OVERHEAD_BYTES = 512 * 1024
# The listen backlog. This is Linux's default limit, which Go also uses. If the backlog overflows, a client
# waits a second or more before each retry.
BACKLOG = 4096
# The most unsent bytes in the kernel, where a small response cannot overtake them. Linux allows 4 MiB.
# With 256 KiB, a flood of lists delays other clients several times as long.
UNSENT_BYTES_MAX = 1024 * 1024
# The streams of one connection if --max-concurrent-streams is unlimited. A few steps, such as closing the
# connection, visit them all.
STREAMS_MAX_DEFAULT = 200_000
# Initial stream window, as in etcd: the bytes that a client may send before its request is admitted.
FIRST_WINDOW_BYTES = 65_535
# Connection receive window: how many bytes can still arrive after we apply backpressure to the streams.
CONNECTION_WINDOW_BYTES = 4 * 1024 * 1024
# The memory budgets for requests and for responses are each at least this large, even on small machines.
HELD_BYTES_MIN = 64 * 1024 * 1024
# The `--metrics` value that enables RPC latency histograms.
EXTENSIVE = "extensive"
# The `--log-level` value that enables the pprof endpoints.
DEBUG = "debug"
TICK_S = 1.0
STOP_GRACE_S = 1.0


class Listeners:
    """The client listeners of one server.

    Call `bind` early, so that an unavailable address is reported first. Call `start` once ready to serve.

    Args:
        site: the HTTP endpoints of the client port.
        metrics_site: the HTTP endpoints of `--listen-metrics-urls`.

    Attributes:
        urls: the client URLs, with the ports that were actually bound.
        http_urls: the URLs of `--listen-client-http-urls`, which serve only HTTP.
        metrics_urls: the URLs of `--listen-metrics-urls`, served after `start_metrics`.
        port: the registry and shared state of all client connections.
        http: the HTTP/1.1 server, which also handles HTTP requests over HTTP/2.
        periodic: the periodic work of the port.
        is_started: whether `start` has begun to serve the client URLs.
    """

    def __init__(
        self,
        config: Config,
        log: Logger,
        router: Router,
        site: HttpRouter,
        metrics_site: HttpRouter,
        limits: PortLimits,
    ) -> None:
        self._config = config
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._deadlines = TimerWheel(self._loop)
        self._router = router
        if config.metrics == EXTENSIVE:
            router.clock = time.perf_counter
        self.http, self._metrics_http = (
            HttpServer(served_site.handle, self._report) for served_site in (site, metrics_site)
        )
        report = OverloadReport(router.backpressure, log, self._loop.time)
        # A separate budget, so that neither port can lock out the clients of the other.
        metrics_limits = replace(limits, connection_bytes_total_max=limits.connection_bytes_total_max // 16)
        self.port, self._metrics_port = (
            Port(router, self._deadlines, http2_limits(config), own_limits, http, self._loop, report)
            for http, own_limits in ((self.http, limits), (self._metrics_http, metrics_limits))
        )
        self.http.memory = self.port.memory
        self._metrics_http.memory = self._metrics_port.memory
        self._metrics_servers: list[asyncio.Server] = []
        self._servers: list[asyncio.Server] = []
        self._paths: list[str] = []
        self._handshake_threads: list[HandshakeThread] = []
        self.periodic = PeriodicActions(self._loop)
        self._ticks: Periodic | None = None
        self.urls: list[str] = []
        self.http_urls: list[str] = []
        self.metrics_urls: list[str] = []
        self.is_started = False

    def _report(self, error: Exception) -> None:
        """Log an exception raised by an HTTP handler."""
        self._log.error("failed to answer an HTTP request", error=repr(error))

    async def bind(self) -> None:
        """Bind all addresses. Clients can then connect, but nothing is read or answered before `start`.

        A member serves only once it has a quorum. Deployments that start each member when the previous one
        accepts connections would never get that far with a closed port.

        Raises:
            OSError: an address cannot be bound, or the files for TLS cannot be used.
        """
        await self._bind_client_urls()
        # All stay in `_servers` until the last is bound, so that `stop` closes them after a failure.
        client_servers = len(self._servers)
        self.metrics_urls = await self._bind_all(
            self._config.listen_metrics_urls, ServedProtocols.HTTP, self._metrics_port
        )
        self._metrics_servers = self._servers[client_servers:]
        del self._servers[client_servers:]
        for server in self._servers:
            listen(server)

    def refuse_clients(self) -> None:
        """Close the client URLs until `start`, so that clients try another member instead of waiting."""
        while self._servers:
            self._servers.pop().close()

    async def _bind_client_urls(self) -> None:
        config = self._config
        protocols = ServedProtocols.GRPC if config.listen_client_http_urls else ServedProtocols.ALL
        self.urls = await self._bind_all(config.listen_client_urls, protocols, self.port)
        self.http_urls = await self._bind_all(config.listen_client_http_urls, ServedProtocols.HTTP, self.port)

    async def _bind_all(self, urls: Iterable[Url], protocols: ServedProtocols, port: Port) -> list[str]:
        def plain() -> asyncio.Protocol:
            return Connection(port, protocols)

        secure = self._tls_factory(protocols, port) if any(url.is_secure for url in urls) else plain

        def either() -> asyncio.Protocol:
            return UndecidedConnection(port, plain, secure)

        # Addresses with port 0 are never shared: each gets a free port of its own.
        shared = Counter(url.address for url in urls if url.is_unix or url.port)
        bound: list[str] = []
        served: set[str] = set()
        for url in urls:
            if not url.is_secure:
                self._warn_without_tls(url)
            if url.address in served:
                bound.append(str(url))
            elif shared[url.address] > 1:
                served.add(url.address)
                bound.append(await self._bind(url, either))
            else:
                bound.append(await self._bind(url, secure if url.is_secure else plain))
        return bound

    def _warn_without_tls(self, url: Url) -> None:
        """Warn that the TLS settings are ignored for a plaintext URL."""
        start = "scheme is http or unix while"
        if self._config.cert_file:
            message = f"{start} key and cert files are present; ignoring key and cert files"
            self._log.warn(message, client_url=str(url))
        if self._config.client_cert_auth:
            message = f"{start} --client-cert-auth is enabled; ignoring client cert auth for this URL"
            self._log.warn(message, client_url=str(url))

    async def _bind(self, url: Url, factory: Factory) -> str:
        if url.is_unix:
            _remove(url.address)  # a socket file that a killed process has left behind
            server = await bind_url(factory, url, self._config, backlog=BACKLOG)
            self._paths.append(url.address)
            self._servers.append(server)
            return str(url)
        server = await bind_url(factory, url, self._config, backlog=BACKLOG)
        for listening in server.sockets:  # accepted sockets inherit the option
            with suppress(OSError, AttributeError):  # not every system has it
                limit_unsent(listening, UNSENT_BYTES_MAX)
        self._servers.append(server)
        return f"{url.scheme}://{join_host_port(url.host, server.sockets[0].getsockname()[1])}"

    def _tls_factory(self, protocols: ServedProtocols, port: Port) -> Factory:
        tls = ServerTls(self._config, self._log, protocols)
        listener = TlsListener(port, protocols, tls, self._log)
        self._handshake_threads.append(listener.handshakes)
        return listener.new_transport

    async def start_metrics(self) -> None:
        """Start serving health and metrics, which must work even if the member never becomes ready."""
        await start_listeners(self._metrics_servers)
        self._ticks = self.every(TICK_S, self._tick)

    def _tick(self) -> None:
        assert self._ticks is not None, "the port has not started"
        now = self._loop.time()
        for port in (self.port, self._metrics_port):
            port.expect_tick(now, self._ticks.due_at - now)
            port.tick(now)
        self.port.report_slowed_clients()
        if self._config.client_crl_file and self._handshake_threads:
            close_revoked(self.port.transports + self._metrics_port.transports, self._log)

    async def start(self) -> None:
        """Start serving client connections, including those that have waited."""
        if not self._servers:
            await self._bind_client_urls()
        await start_listeners(self._servers)
        self.is_started = True
        if self._ticks is None:
            await self.start_metrics()
        self.every(self._config.election_timeout_ms / 1000, self._router.run_checks)

    def every(self, interval_s: float, action: Callable[[], None]) -> Periodic:
        """Call `action` every `interval_s` seconds, until `stop`."""
        return self.periodic.every(interval_s, action)

    async def stop(self) -> None:
        """Refuse new RPCs, give running ones `STOP_GRACE_S` to finish, then abort the rest."""
        servers = [*self._servers, *self._metrics_servers]
        await close_listeners(servers)
        await asyncio.gather(
            self.port.close(STOP_GRACE_S),
            self._metrics_port.close(STOP_GRACE_S),
        )
        while self._handshake_threads:
            self._handshake_threads.pop().close()
        self.periodic.stop()
        self._deadlines.close()
        for server in servers:
            await server.wait_closed()
        for path in self._paths:
            _remove(path)


def _remove(path: str) -> None:
    """Remove the file of a unix socket."""
    Path(path).unlink(missing_ok=True)


def http2_limits(config: Config) -> Limits:
    """Return the limits of HTTP/2 connections."""
    streams_max = config.max_concurrent_streams
    return Limits(
        streams_max=STREAMS_MAX_DEFAULT if streams_max > Limits().streams_max else streams_max,
        connection_window_bytes=CONNECTION_WINDOW_BYTES,
        first_window_bytes=FIRST_WINDOW_BYTES,
        writable_bytes=WRITABLE_BYTES,
        ping_interval_seconds=config.grpc_keepalive_min_time_s,
        keepalive_seconds=config.grpc_keepalive_interval_s,
        keepalive_timeout_seconds=config.grpc_keepalive_timeout_s,
    )


def port_limits(config: Config) -> PortLimits:
    """Return the limits of the port."""
    memory = memory_bytes()
    return PortLimits(
        connections_max=client_connections_max(),
        receive_bytes_max=config.max_request_bytes + GRPC_OVERHEAD_BYTES,
        request_bytes_total_max=max(memory // 4, HELD_BYTES_MIN),
        connection_bytes_total_max=max(memory // 2, 2 * HELD_BYTES_MIN),
        response_bytes_total_max=max(memory // 4, HELD_BYTES_MIN),
    )
