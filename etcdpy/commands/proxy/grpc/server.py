"""Assembles a running gRPC proxy: the methods, the HTTP endpoints and the listeners."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.http.access import HttpAccess
from etcdpy.api.rpc.http.debug import pprof_routes
from etcdpy.api.rpc.http.gateway import Gateway
from etcdpy.api.rpc.http.http_router import HttpRouter
from etcdpy.api.rpc.http.metrics import MetricsEndpoint
from etcdpy.api.rpc.http.web_pages import WebPages
from etcdpy.api.rpc.port.listeners import Listeners, port_limits
from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.commands.proxy.grpc.client_watches import ClientWatches
from etcdpy.commands.proxy.grpc.cluster import ClusterClient
from etcdpy.commands.proxy.grpc.forwarding import Forwarding
from etcdpy.commands.proxy.grpc.probes import (
    health_page,
    member_page,
    proxy_families,
    proxy_problem,
    read_problem,
)
from etcdpy.commands.proxy.grpc.watches import JoinedWatches
from etcdpy.commands.proxy.pauses import watch_pauses
from etcdpy.foundation.metrics.process import process_families
from etcdpy.net.tasks import cancel_all
from etcdpy.server.interfaces.damage import Damage
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.repair.damage_guard import Guard
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.messages import Handler

if TYPE_CHECKING:
    from etcdpy.commands.proxy.grpc.members import ProxyRegistration
    from etcdpy.commands.proxy.grpc.namespace import Namespace
    from etcdpy.net.http1.client import HttpClient


class NoTokens:
    """A stub auth store for the proxy, which leaves token checks to the members."""

    is_enabled = False

    def required_index(self, token: str, /) -> int:
        """Return 0, so that no RPC waits for a log index to be applied."""
        return 0


class ProxyState:
    """The part of a member's state that the router uses."""

    auth = NoTokens()
    damage = Damage()


class RoutedProxy:
    """Presents the proxy to the router as if it were a member. Implements `member_view.RoutedMember`."""

    is_learner = False
    is_read_replica = False
    is_removed = False
    is_capable = True
    is_healthy_voter = True
    guard = Guard()
    applied_index = 0
    state = ProxyState()

    def __init__(self, cluster: ClusterClient) -> None:
        self._cluster = cluster
        self.work = Scheduler(asyncio.get_running_loop().call_soon)

    @property
    def leader_id(self) -> int:
        """0 if the cluster has no leader, otherwise 1. The router only checks whether a leader exists."""
        return 0 if self._cluster.has_lost_leader else 1

    def confirm_read(self, done: Callable[[Exception | None], None]) -> None:
        """Call `done` immediately: the members, not the proxy, ensure linearizability."""
        done(None)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxySettings:
    """The configuration of a gRPC proxy.

    Attributes:
        port: the settings of the proxy's listeners.
        cluster: the settings of the connection to the cluster.
        http: the HTTP client that fetches metrics from members.
        sync_interval_s: how often the endpoints are refreshed from the cluster; 0 disables this.
        is_ordered: whether serializable reads never return an older revision than earlier reads.
        logs_calls: whether each RPC is logged.
    """

    port: Config
    cluster: Settings
    http: HttpClient
    namespace: Namespace
    registration: ProxyRegistration | None
    sync_interval_s: float = 0.0
    is_ordered: bool = False
    logs_calls: bool = False


class Proxy:
    """A running proxy."""

    def __init__(self, settings: ProxySettings, log: Logger) -> None:
        self._settings = settings
        self._log = log
        self._cluster = ClusterClient(settings.cluster, self._flush_clients)
        self._watches = JoinedWatches(settings.namespace)
        self._forwarding = Forwarding(self._cluster, settings.namespace, is_ordered=settings.is_ordered)
        self._tasks: list[asyncio.Task[None]] = []
        methods = list(self._methods())
        if settings.logs_calls:
            methods = [self._logged(method) for method in methods]
        member = RoutedProxy(self._cluster)
        port = settings.port
        self._router = Router(member, methods)
        limits = port_limits(port)
        probes = self._probes()
        routes = probes | (dict(pprof_routes()) if port.enable_pprof else {})
        pages = WebPages(port)
        gateway = Gateway(self._router, limits.receive_bytes_max)
        site = HttpRouter(routes, pages, gateway, HttpAccess(port, member))
        self._listeners = Listeners(port, log, self._router, site, HttpRouter(probes, pages), limits)

    @property
    def urls(self) -> list[str]:
        """The URLs that clients can connect to."""
        return self._listeners.urls

    def _flush_clients(self) -> None:
        self._listeners.port.flush_queue.flush()

    # Methods.

    def _methods(self) -> Iterator[Method]:
        registration = self._settings.registration
        for method in self._forwarding.methods():
            if method.path == rpcs.MEMBER_LIST.path and registration is not None:
                yield Method(method.path, method.kind, partial(self._list_members, registration))
            else:
                yield method
        yield Method(rpcs.WATCH.path, RpcType.BIDI_STREAM, self._watch)

    def _logged(self, method: Method) -> Method:
        def handle(call: Call, data: bytes) -> None:
            self._log.info("received a call", method=method.path, peer=call.peer, bytes=len(data))
            method.handler(call, data)

        return replace(method, handler=handle)

    def _watch(self, call: Call, data: bytes) -> None:
        ClientWatches(call, self._cluster, self._watches)

    def _list_members(self, registration: ProxyRegistration, call: Call, data: bytes) -> None:
        decode_request(rpcs.MEMBER_LIST.request, data)  # raises if it is malformed
        self._forwarding.run(call, registration.list_members(call, self._cluster))

    # HTTP.

    def _probes(self) -> dict[str, Handler]:
        cluster = self._cluster
        settings = self._settings
        own = MetricsEndpoint(
            (
                process_families,
                lambda: self._listeners.port.families(),
                lambda: self._router.metrics.families(extensive=False),
                lambda: proxy_families(self._watches, self._forwarding.cache),
            )
        )
        page = partial(member_page, cluster, settings.http, is_secure=settings.cluster.tls is not None)
        return {
            "/metrics": page("/metrics"),
            "/version": page("/version"),
            "/health": health_page(read_problem, cluster),
            "/proxy/metrics": own.handle,
            "/proxy/health": health_page(proxy_problem, cluster),
        }

    # Start and stop.

    async def start(self) -> None:
        """Bind the listeners and start serving clients. Raises OSError."""
        self._listeners.port.recent_pause_s = watch_pauses(self._listeners.periodic)
        await self._listeners.bind()
        await self._listeners.start()
        registration = self._settings.registration
        interval_s = self._settings.sync_interval_s
        if registration is not None and registration.prefix:
            self._run(registration.keep(self._cluster, self._log))
        if interval_s:
            self._run(self._sync_endpoints(interval_s))

    def _run(self, job: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.get_running_loop().create_task(job))

    async def _sync_endpoints(self, interval_s: float) -> None:
        while True:
            try:
                await self._cluster.sync_endpoints()
            except EtcdError as error:
                self._log.warn("failed to read the endpoints", error=str(error))
            await asyncio.sleep(interval_s)

    async def stop(self) -> None:
        """Reject new RPCs, give running ones a short grace period, and disconnect from the cluster."""
        await self._listeners.stop()
        await cancel_all(self._tasks)
        await self._cluster.close()
