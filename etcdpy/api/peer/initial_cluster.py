"""Determine the cluster for a member with no data yet, using DNS, the discovery service and other members.

When bootstrapping a new cluster, a member derives the membership from its flags, and also fetches the member
list from its peers. If that list says that this member has started before, the member has lost its data and
must not start again as new. When joining an existing cluster, a member fetches the member list and compares
it with its flags (in `cluster.bootstrap`). It also checks that its release supports the cluster version.
"""

import asyncio
import socket
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from etcdpy.api.listen_urls import holding_client_ports
from etcdpy.api.peer.calls import fetch_version_fields, parse_version
from etcdpy.api.peer.headers import CLUSTER_ID, parse_id, replaced_ids
from etcdpy.config.removed_flags import DISCOVERY_REPLACEMENT
from etcdpy.config.unsupported import NotSupported
from etcdpy.config.validation import check_initial_cluster
from etcdpy.foundation.addresses import join_host_port
from etcdpy.net.http1.client import ClientResponse, HttpClient
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.state.cluster.bootstrap import (
    BootstrapError,
    Cluster,
    check_advertised_urls,
    check_local_name,
    check_not_bootstrapped,
    join_cluster,
    new_cluster,
)
from etcdpy.state.cluster.member import MalformedMember, decode_members
from etcdpy.state.cluster.urls import Url, format_initial_cluster
from etcdpy.state.cluster.version import MIN_CLUSTER_VERSION, Version
lazy from etcdpy.api.peer.discovery import find_by_discovery
lazy from etcdpy.api.peer.srv_discovery import find_by_srv
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.srv_records import DnsResolver, SrvResolver
lazy from etcdpy.server.startup.advice import was_replaced
lazy from etcdpy.state.cluster import MemberRecord

NEW_CLUSTER_TIMEOUT_S = 1.0
JOIN_TIMEOUT_S = 10.0
# How long to retry DNS lookups, because a host name may resolve only after its machine has started.
RESOLVE_TIMEOUT_S = 30.0
RESOLVE_RETRY_S = 1.0


@dataclass(frozen=True, slots=True)
class RunningCluster:
    """The response to GET /members. `replaced_ids` are the clusters that its recovery has replaced."""

    cluster_id: int
    members: list[MemberRecord]
    replaced_ids: frozenset[int] = frozenset()


async def find_cluster(
    config: Config, log: Logger, tls: PeerTls | None = None, srv: SrvResolver | None = None
) -> Cluster:
    """Determine the cluster for a member with no data yet, from flags, DNS, discovery or other members.

    Raises:
        ConfigError: there is no initial cluster.
        BootstrapError: the settings contradict each other or the running cluster.
    """
    if config.discovery_srv:
        found = await find_by_srv(config, log, srv or DnsResolver())
        # Store the result as if --initial-cluster had been given: the first log entries derive from it.
        config.initial_cluster = format_initial_cluster(found)
        if tls is not None and not config.peer_trusted_ca_file:
            tls.set_server_name(config.discovery_srv)
    elif config.discovery:
        raise NotSupported(
            "--discovery is not supported for a new member: the discovery service of v2 is gone. "
            f"Use {DISCOVERY_REPLACEMENT} instead"
        )
    elif config.discovery_endpoints:
        if config.is_joining:
            raise BootstrapError("discovery URL should not be set when joining existing initial cluster")
        # The member ids are derived from this token.
        config.initial_cluster_token = config.discovery_token
        async with holding_client_ports(config):  # the next member may be started only after a TCP probe
            found = await find_by_discovery(config, log)
        config.initial_cluster = format_initial_cluster(found)
    else:
        found = check_initial_cluster(config)
    urls = {name: [str(url) for url in listed] for name, listed in found.items()}
    check_local_name(urls, config.name)
    advertised = [str(url) for url in config.initial_advertise_peer_urls]
    client = HttpClient(None if tls is None else tls.client_context)
    try:
        if config.is_joining:
            return await _join(config, client, urls, log)
        await asyncio.to_thread(check_advertised_urls, advertised, urls, config.name, resolve_url)
        cluster = new_cluster(urls, config.initial_cluster_token, config.name)
        await _query_founders(client, cluster)
        return cluster
    finally:
        await client.close()


async def has_started(client: HttpClient, cluster: Cluster) -> bool:
    """Return whether the other initial members have formed `cluster` without us. Raises BootstrapError."""
    return any(
        running.cluster_id == cluster.id
        and any(member.id == cluster.local.id for member in running.members)
        and any(member.client_urls for member in running.members)  # publishing them takes a quorum
        for running in await _query_founders(client, cluster)
    )


async def _query_founders(client: HttpClient, cluster: Cluster) -> list[RunningCluster]:
    """Return the other initial members' lists. Raise BootstrapError if they show that we have run before."""
    requests = (fetch_members(client, member.peer_urls, NEW_CLUSTER_TIMEOUT_S) for member in cluster.others)
    responses = [running for running in await asyncio.gather(*requests) if running is not None]
    for running in responses:
        if cluster.id in running.replaced_ids:
            urls = [url for member in running.members for url in member.client_urls]
            raise BootstrapError(was_replaced(cluster.id, urls))
        check_not_bootstrapped(cluster.local, running.members)
    return responses


async def _join(config: Config, client: HttpClient, urls: dict[str, list[str]], log: Logger) -> Cluster:
    others = sorted(url for name, listed in urls.items() if name != config.name for url in listed)
    running: RunningCluster | None = None
    for url in others:
        running = await fetch_members(client, [url], JOIN_TIMEOUT_S)
        if running is not None:
            break
        log.warn("failed to get cluster response", address=url + "/members")
    if running is None:
        raise BootstrapError(
            "cannot fetch cluster info from peer urls: "
            "could not retrieve cluster information from the given URLs"
        )
    cluster = await asyncio.to_thread(
        join_cluster, urls, config.name, running.cluster_id, running.members, resolve_url
    )
    if not await is_version_reported(client, cluster.others, log):
        raise BootstrapError("incompatible with current running cluster")
    if sum(member.is_learner for member in running.members) > config.max_learners:
        raise BootstrapError("membership: too many learner members in cluster")
    return cluster


async def is_version_reported(client: HttpClient, others: Sequence[MemberRecord], log: Logger) -> bool:
    """Return whether any of `others` reports the cluster version.

    Raises:
        BootstrapError: the reported version is not supported.
    """
    local = Version.parse(ETCD_VERSION).without_patch
    lowest = MIN_CLUSTER_VERSION
    if await _is_downgrading(client, others):
        lowest = Version(local.major, local.minor + 1)
        local = lowest
    responses = await asyncio.gather(*(fetch_version_fields(client, member.peer_urls) for member in others))
    is_reported = False
    for member, fields in zip(others, responses, strict=True):
        version = None if fields is None else parse_version(fields.get("etcdcluster"))
        if version is None:
            continue
        is_reported = True
        if not lowest <= version.without_patch <= local:
            log.warn("unsupported cluster version", peer=f"{member.id:x}", version=str(version))
            raise BootstrapError("incompatible with current running cluster")
    return is_reported


async def _is_downgrading(client: HttpClient, others: Sequence[MemberRecord]) -> bool:
    for member in others:
        for url in member.peer_urls:
            response = await _get(client, url, "/downgrade/enabled", NEW_CLUSTER_TIMEOUT_S)
            if response is not None and response.body in (b"true", b"false"):
                return response.body == b"true"
    return False


async def fetch_members(client: HttpClient, urls: Iterable[str], timeout_s: float) -> RunningCluster | None:
    """Request /members from each URL in turn. Return the first valid response, or None."""
    for url in urls:
        answer = await _get(client, url, "/members", timeout_s)
        if answer is None or (cluster_id := parse_id(answer.headers.get(CLUSTER_ID, ""))) is None:
            continue
        try:
            return RunningCluster(cluster_id, decode_members(answer.body), replaced_ids(answer.headers))
        except MalformedMember:
            continue
    return None


async def _get(client: HttpClient, url: str, path: str, timeout_s: float) -> ClientResponse | None:
    """Return a 200 response, or None on any failure."""
    try:
        answer = await client.request("GET", url, path, seconds=timeout_s)
    except OSError:
        return None
    return answer if answer.status == 200 else None


def resolve_url(text: str) -> str:
    """Replace the host name in a URL with its IP address. Blocks, and retries failed lookups.

    Raises:
        OSError: the name still does not resolve after the timeout.
    """
    url = Url.parse(text)
    if url.is_unix or url.host == "localhost":
        return text
    deadline = time.monotonic() + RESOLVE_TIMEOUT_S
    while True:
        try:
            found = socket.getaddrinfo(url.host, url.port, proto=socket.IPPROTO_TCP)
        except UnicodeError as error:  # a DNS label is empty or too long
            raise OSError(f"lookup {url.host}: {error}") from error
        except OSError:
            if time.monotonic() >= deadline:
                raise
            time.sleep(RESOLVE_RETRY_S)
        else:
            return f"{url.scheme}://{join_host_port(str(found[0][4][0]), url.port)}"
