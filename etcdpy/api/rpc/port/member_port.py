"""Assembles the client port of a member: its gRPC services, its HTTP endpoints and their listeners."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from etcdpy.api.rpc.grpc.request_log import log_requests
from etcdpy.api.rpc.http.access import HttpAccess
from etcdpy.api.rpc.http.debug import log_level_route, pprof_routes, vars_route
from etcdpy.api.rpc.http.gateway import Gateway
from etcdpy.api.rpc.http.health import HealthEndpoints
from etcdpy.api.rpc.http.http_router import HttpRouter
from etcdpy.api.rpc.http.metrics import MetricsEndpoint
from etcdpy.api.rpc.http.version import version_route
from etcdpy.api.rpc.http.web_pages import WebPages
from etcdpy.api.rpc.port.listeners import DEBUG, EXTENSIVE, Listeners, port_limits
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.watch_starts import is_restored_without_bump
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.grpc.router import CallTracing, Method, Observe
lazy from etcdpy.api.rpc.port.port import PortLimits
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.http1.messages import Handler


def member_listeners(
    config: Config,
    member: MemberView,
    log: Logger,
    limits: PortLimits | None = None,
    families: Callable[[], Iterable[Family]] = tuple,
    raft_status: Callable[[], Mapping[str, object]] = dict,
    routes: Mapping[str, Handler] | None = None,
    tracing: CallTracing | None = None,
    methods: Iterable[Method] = (),
    observe: Observe | None = None,
    awaited_voters: Callable[[], Sequence[int]] = tuple,
    *,
    is_newly_forced: bool = False,
) -> Listeners:
    """Return the client listeners of a member.

    Args:
        families: returns the metrics of the rest of the server, for `/metrics`.
        raft_status: returns the `raft.status` value for `/debug/vars`.
        routes: additional HTTP endpoints for the client port.
        methods: additional gRPC methods.
        observe: follows the RPCs for the audit log.
        awaited_voters: returns the ids of the peers for which `/readyz?rollout` waits.
        is_newly_forced: whether `--force-new-cluster` may have given up writes at this start.
    """
    router = make_router(
        member,
        Health(member.guard),
        stops_on_defragment=config.features["StopGRPCServiceOnDefrag"],
        is_rewound=is_newly_forced or is_restored_without_bump(member.state),
        tracing=tracing,
        further=methods,
    )
    router.observe = observe
    is_extensive = config.metrics == EXTENSIVE
    set_up_request_log = partial(log_requests, router, config, log, is_always_timed=is_extensive)
    set_up_request_log()
    limits = limits or port_limits(config)
    gateway = (
        Gateway(router, limits.receive_bytes_max, config.max_txn_ops) if config.enable_grpc_gateway else None
    )
    health = HealthEndpoints(member, lambda: listeners.is_started, awaited_voters)
    calls = partial(router.metrics.families, extensive=is_extensive)
    metrics = MetricsEndpoint((families, lambda: listeners.port.families(), calls, health.families))
    # Only these routes are also served at --listen-metrics-urls.
    probes = dict([("/metrics", metrics.handle), *health.routes()])
    rest = dict([version_route(member), vars_route(raft_status)])
    if config.enable_pprof or config.log_level == DEBUG:
        rest |= dict([*pprof_routes(), log_level_route(log, set_up_request_log)])
    pages = WebPages(config)
    site = HttpRouter(probes | rest | dict(routes or {}), pages, gateway, HttpAccess(config, member))
    listeners: Listeners = Listeners(config, log, router, site, HttpRouter(probes, pages), limits)
    return listeners
