"""DNS discovery: reads the members of a cluster from the SRV records of the domain in `--discovery-srv`.

`_etcd-server-ssl._tcp` lists the https peer URLs, and `_etcd-server._tcp` lists the http peer URLs. Records
do not contain member names, so the record that matches one of our advertised URLs gets our name and the rest
are numbered. That is enough, because member ids are derived from URLs. A record is skipped if it cannot be
resolved, or has our address with the wrong scheme. This is an error only if all records are skipped.
"""

from etcdpy.net.srv_records import LookupFailed, SrvResolver
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.urls import BadUrl, Url, parse_initial_cluster
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config

SERVICES = (("https", "etcd-server-ssl"), ("http", "etcd-server"))


async def find_by_srv(config: Config, log: Logger, resolver: SrvResolver) -> dict[str, tuple[Url, ...]]:
    """Return the peer URLs of the initial cluster by member name.

    Raises:
        BootstrapError: there are no usable records, or none of them is ours.
    """
    suffix = f"-{config.discovery_srv_name}" if config.discovery_srv_name else ""
    found: list[str] = []
    failures: list[str] = []
    for scheme, service in SERVICES:
        try:
            found += await _members(config, resolver, scheme, service + suffix)
        except LookupFailed as failure:
            failures.append(str(failure))
    reason = "; ".join(failures)
    if failures:
        log.warn("failed to resolve during SRV discovery", error=reason)
    if not found:
        raise BootstrapError(f"error setting up initial cluster: {reason or 'no SRV records'}")
    for node in found:
        log.info("got bootstrap from DNS for etcd-server", node=node)
    try:
        urls_by_name = parse_initial_cluster(",".join(found))
    except BadUrl as error:
        raise BootstrapError(f"error setting up initial cluster: {error}") from error
    if config.name not in urls_by_name:
        raise BootstrapError(
            f'error setting up initial cluster: cannot find local etcd member "{config.name}" in SRV records'
        )
    return urls_by_name


async def _members(config: Config, resolver: SrvResolver, scheme: str, service: str) -> list[str]:
    """Return `name=url` for each record of a service. Raises `LookupFailed` if none is usable."""
    domain = config.discovery_srv
    failure: LookupFailed | None = None
    found: list[str] = []
    others = 0
    try:
        ours = {
            await resolver.address(url.host, url.port): url
            for url in config.initial_advertise_peer_urls
            if not url.is_unix
        }
        records = await resolver.services(f"_{service}._tcp.{domain}")
    except LookupFailed as error:
        raise LookupFailed(f"error querying DNS SRV records for _{service} {error}") from error
    for record in records:
        host = record.target.removesuffix(".")
        try:
            announced = ours.get(await resolver.address(host, record.port))
        except LookupFailed as error:
            failure = error
            continue
        url = f"{scheme}://{f'[{host}]' if ':' in host else host}:{record.port}"
        name = config.name
        if announced is None:
            name = str(others)
            others += 1
        elif announced.scheme != scheme:
            failure = LookupFailed(
                f"bootstrap at {url} from DNS for {service} has scheme mismatch "
                f"with expected peer {announced}"
            )
            continue
        found.append(f"{name}={url}")
    if not found and failure is not None:
        raise LookupFailed(f"error querying DNS SRV records for _{service} {failure}") from failure
    return found
