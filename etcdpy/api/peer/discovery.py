"""v3 discovery: the members of a new cluster find each other through a registry in another etcd.

The registry has these keys:

    /_etcd/registry/<token>/_config/size     number of members, written by the operator
    /_etcd/registry/<token>/members/<id>     name=url,name=url of one member, written by that member

A member registers itself and waits until enough members have registered. The first `size` members to register
form the cluster. Requests to an unavailable registry are retried indefinitely, but invalid content is an
error. grpcio is imported only when discovery is used.

`Registry` uses grpcio directly, because `etcdpy.api` may not import `etcdpy.client`.
"""

import asyncio
from dataclasses import dataclass
from typing import Any

lazy import grpc
lazy from google.protobuf.message import Message

from etcdpy.foundation.key_prefixes import prefix_end
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.bootstrap import BootstrapError, new_cluster
from etcdpy.state.cluster.ids import format_id
from etcdpy.state.cluster.urls import BadUrl, Url, parse_initial_cluster, split_host_port
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.tls.settings import Setup
lazy from etcdpy.net.tls.setups import LoggingObserver
lazy from etcdpy.net.tls.tunnel import Tunnel

REGISTRY = "/_etcd/registry"
RETRY_S_MAX = 64.0
POLL_INTERVAL_S = 0.5


class DiscoveryError(BootstrapError):
    """The registry's content is invalid, or its cluster is full. The messages match etcd's."""


class _Unavailable(Exception):
    """No endpoint responded. The message is the last error."""


@dataclass(frozen=True, slots=True)
class Registration:
    """One member's registration. Members are ordered by `created`, the create revision of their keys."""

    member_id: str
    urls: str
    created: int


async def find_by_discovery(config: Config, log: Logger) -> dict[str, tuple[Url, ...]]:
    """Register this member, wait for the others, and return the peer URLs of all members by name.

    Raises:
        DiscoveryError: the cluster is full, or the registry's content is invalid.
        OSError: a TLS file cannot be read.
    """
    local = {config.name: [str(url) for url in config.initial_advertise_peer_urls]}
    member_id = format_id(new_cluster(local, config.initial_cluster_token, config.name).local.id)
    urls = ",".join(f"{config.name}={url}" for url in config.initial_advertise_peer_urls)
    registry = Registry(config, log)
    try:
        size = await registry.size()
        _check_not_full(await registry.members(), member_id, size)
        await registry.register(member_id, urls)
        log.info("registered with the discovery service", **{"member-id": member_id, "size": size})
        return await _wait_for_all(registry, member_id, size, log)
    finally:
        await registry.close()


async def _wait_for_all(
    registry: Registry, member_id: str, size: int, log: Logger
) -> dict[str, tuple[Url, ...]]:
    known = 0
    while True:
        members = await registry.members()
        _check_not_full(members, member_id, size)
        if len(members) != known:
            known = len(members)
            log.info("found members by discovery", found=known, needed=max(size - known, 0))
        if known >= size:
            break
        await asyncio.sleep(POLL_INTERVAL_S)
    try:
        return parse_initial_cluster(",".join(member.urls for member in members[:size]))
    except BadUrl as error:
        raise DiscoveryError("discovery: invalid peer URL") from error


def _check_not_full(members: list[Registration], member_id: str, size: int) -> None:
    if len(members) >= size and member_id not in [member.member_id for member in members[:size]]:
        raise DiscoveryError("discovery: cluster is full")


class Registry:
    """Client for the keys of one discovery token."""

    def __init__(self, config: Config, log: Logger) -> None:
        self._config = config
        self._log = log
        self._prefix = f"{REGISTRY}/{config.discovery_token}"
        self._routes = [_open(config, endpoint, log) for endpoint in config.discovery_endpoints]
        self._metadata: list[tuple[str, str]] = []

    async def size(self) -> int:
        """Return the number of members that the cluster will have."""
        kvs = await self._range(pb.RangeRequest(key=f"{self._prefix}/_config/size".encode()))
        if not kvs:
            raise DiscoveryError("discovery: size key not found")
        text = kvs[0].value
        if not text.isdigit() or not int(text):
            raise DiscoveryError("discovery: size key is bad")
        return int(text)

    async def members(self) -> list[Registration]:
        """Return the registered members in the order of registration."""
        prefix = f"{self._prefix}/members/".encode()
        kvs = await self._range(pb.RangeRequest(key=prefix, range_end=prefix_end(prefix)))
        members = [
            Registration(
                kv.key.removeprefix(prefix).decode("utf-8", "replace"),
                kv.value.decode("utf-8", "replace"),
                kv.create_revision,
            )
            for kv in kvs
        ]
        return sorted(members, key=lambda member: member.created)

    async def register(self, member_id: str, urls: str) -> None:
        """Write this member's key to the registry."""
        key = f"{self._prefix}/members/{member_id}".encode()
        request = pb.PutRequest(key=key, value=urls.encode())
        await self._call_until_available("/etcdserverpb.KV/Put", request, pb.PutResponse)

    async def close(self) -> None:
        for channel, tunnel in self._routes:
            await channel.close()
            if tunnel is not None:
                tunnel.close()

    async def _range(self, request: pb.RangeRequest) -> list[Any]:
        answer = await self._call_until_available("/etcdserverpb.KV/Range", request, pb.RangeResponse)
        return list(answer.kvs)

    async def _call_until_available[Reply: Message](
        self, path: str, request: Message, response: type[Reply]
    ) -> Reply:
        pause_s = 1.0
        while True:
            try:
                if self._config.discovery_user and not self._metadata:
                    await self._log_in()
                return await self._call(path, request, response)
            except _Unavailable as error:
                self._log.warn("discovery service is unavailable", error=error, retry_s=pause_s)
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, RETRY_S_MAX)

    async def _log_in(self) -> None:
        name, _, password = self._config.discovery_user.partition(":")
        request = pb.AuthenticateRequest(name=name, password=self._config.discovery_password or password)
        answer = await self._call("/etcdserverpb.Auth/Authenticate", request, pb.AuthenticateResponse)
        self._metadata = [("token", answer.token)]

    async def _call[Reply: Message](self, path: str, request: Message, response: type[Reply]) -> Reply:
        temporary = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
        failure = "no endpoints"
        for channel, tunnel in self._routes:
            call = channel.unary_unary(
                path,
                request_serializer=type(request).SerializeToString,
                response_deserializer=response.FromString,
            )
            try:
                answer: Reply = await call(
                    request, timeout=self._config.discovery_request_timeout_s, metadata=self._metadata
                )
            except grpc.aio.AioRpcError as error:
                if error.code() not in temporary:
                    raise DiscoveryError(f"discovery service returned an error: {error.details()}") from error
                failure = (tunnel.failure if tunnel else "") or str(error.details())
            else:
                return answer
        raise _Unavailable(failure)


def _open(config: Config, endpoint: str, log: Logger) -> tuple[Any, Tunnel | None]:
    """Return a gRPC channel and its TLS tunnel, if any.

    TLS goes through our own tunnel, because grpcio accepts servers that etcd would refuse.
    """
    # Match Go's gRPC library: a timeout of 0 means 20 s, and pings are at least 10 s apart, because servers
    # close connections that ping too often.
    ping_timeout_ms = int((config.discovery_keepalive_timeout_s or 20) * 1000)
    options = [
        # In grpcio this option also limits the duration of a connection attempt.
        ("grpc.min_reconnect_backoff_ms", int(config.discovery_dial_timeout_s * 1000)),
        ("grpc.keepalive_time_ms", int(max(config.discovery_keepalive_time_s, 10) * 1000)),
        ("grpc.keepalive_timeout_ms", ping_timeout_ms),
        # grpcio uses this option, not `keepalive_timeout_ms`, as the timeout for a ping response.
        ("grpc.http2.ping_timeout_ms", ping_timeout_ms),
        # Keep pinging while waiting for the other members.
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.enable_http_proxy", 0),
    ]
    scheme, separator, address = endpoint.rpartition("://")
    address = address.rpartition("@")[2]  # strip credentials, which grpcio would show in errors
    is_secure = scheme == "https" if separator else _has_tls_settings(config)
    if not is_secure:
        return grpc.aio.insecure_channel(address, options), None
    tunnel = _open_tunnel(config, address, log)
    return grpc.aio.insecure_channel(tunnel.target, [*options, ("grpc.default_authority", address)]), tunnel


def _has_tls_settings(config: Config) -> bool:
    """Return whether endpoints without a scheme use TLS. As in etcd, any TLS flag enables it."""
    files = (config.discovery_cert, config.discovery_key, config.discovery_cacert)
    return any(files) or config.discovery_insecure_skip_tls_verify or not config.discovery_insecure_transport


def _open_tunnel(config: Config, address: str, log: Logger) -> Tunnel:
    try:
        host, port = split_host_port(address if ":" in address.rpartition("]")[2] else f"{address}:443")
        remote = (host, int(port))
    except ValueError as error:
        raise DiscoveryError(f"discovery: invalid endpoint {address}: {error}") from error
    setup = Setup(
        is_server=False,
        cert=config.discovery_cert or None,
        key=config.discovery_key or None,
        ca=config.discovery_cacert or None,
        verifies=not config.discovery_insecure_skip_tls_verify,
        protocols=["h2"],
    )
    observer = LoggingObserver(log, "TLS files of the discovery")
    return Tunnel(setup, remote, host, config.discovery_dial_timeout_s or 20, observer, is_lazy=True)
