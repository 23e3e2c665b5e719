"""Finds the endpoints that a proxy connects to, from `--endpoints` or from DNS SRV records.

Without `--insecure-discovery`, a discovered member is used only if it serves TLS with a certificate that is
valid for the `--discovery-srv` domain. As in etcd, `--endpoints` is the fallback if no discovered endpoint
remains.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from etcdpy.commands.commandline.parser import Flag
from etcdpy.config.logs.logger import Logger, error_text
from etcdpy.net.dialing import dial
from etcdpy.net.srv_records import DnsResolver, LookupFailed, SrvResolver, find_client_endpoints
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.settings import Setup
from etcdpy.net.tls.setups import LoggingObserver
from etcdpy.operations.invocation.errors import CommandError
lazy from etcdpy.operations.invocation.options import Options

# The flags that `find_endpoints` reads.
FLAGS: Final = (
    Flag("endpoints", ("127.0.0.1:2379",), "comma-separated client endpoints of the cluster"),
    Flag("discovery-srv", "", "DNS domain whose SRV records list the client endpoints"),
    Flag("discovery-srv-name", "", "suffix of the service name in DNS discovery"),
    Flag("insecure-discovery", False, "use discovered endpoints without verifying their certificates"),
)
VERIFICATION_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The client address of a member.

    Attributes:
        url: the value from `--endpoints`, possibly without a scheme, or `https://HOST:PORT` from DNS.
        priority: the SRV priority. Available endpoints with the lowest value are used first.
        weight: the relative share of connections among endpoints with the same priority.
    """

    url: str
    priority: int = 0
    weight: int = 0


async def find_endpoints(
    options: Options, ca_file: str, log: Logger, resolver: SrvResolver | None = None
) -> list[Endpoint]:
    """Return the endpoints selected by the command-line `FLAGS`.

    Args:
        ca_file: the CA file for verifying discovered endpoints; empty to use the system's CAs.

    Raises:
        CommandError: DNS has no usable records for the domain.
    """
    domain = options.text("discovery-srv")
    found: list[Endpoint] = []
    if domain:
        suffix = options.text("discovery-srv-name")
        try:
            records = await find_client_endpoints(domain, suffix, resolver or DnsResolver())
        except LookupFailed as error:
            raise CommandError(str(error)) from error
        found = [Endpoint(url, record.priority, record.weight) for url, record in records]
        log.info("discovered cluster from SRV", srv_server=domain, endpoints=_urls(found))
        if not options.is_set("insecure-discovery"):
            found = await _select_verified(found, domain, ca_file, log)
        if not found and "endpoints" not in options.given:
            # etcd would use the default endpoint, where a member of another cluster may listen.
            raise CommandError(
                f"no endpoint of --discovery-srv={domain} passed the certificate check; correct the CA file "
                "or the certificates, or name the members in --endpoints"
            )
    elif options.text("discovery-srv-name"):
        log.warn("--discovery-srv-name has no effect without --discovery-srv")
    if found and "endpoints" in options.given:
        log.warn("--endpoints has no effect together with --discovery-srv")
    return found or [Endpoint(url) for url in options.texts("endpoints")]


def _urls(endpoints: Sequence[Endpoint]) -> list[str]:
    return [endpoint.url for endpoint in endpoints]


async def _select_verified(found: list[Endpoint], domain: str, ca_file: str, log: Logger) -> list[Endpoint]:
    """Return the endpoints that have a valid certificate for `domain`, and log the rejected ones."""
    log.info("validating discovered SRV endpoints", srv_server=domain, endpoints=_urls(found))
    try:
        context = ReloadingContext(
            Setup(is_server=False, ca=ca_file or None), LoggingObserver(log, "CA file")
        )
    except OSError as error:
        verified = []
        problems = [str(error)]
    else:
        results = await asyncio.gather(*(_find_problem(endpoint.url, domain, context) for endpoint in found))
        verified = [endpoint for endpoint, problem in zip(found, results, strict=True) if not problem]
        problems = [problem for problem in results if problem]
    fields = {"srv-server": domain, "endpoints": _urls(verified)}
    if problems:
        log.warn("failed to validate discovered endpoints", **fields, error=",".join(problems))
    else:
        log.info("using validated discovered SRV endpoints", **fields)
    return verified


async def _find_problem(url: str, domain: str, context: ReloadingContext) -> str:
    """Return why an endpoint fails TLS verification, or an empty string if it passes."""
    scheme, _, address = url.partition("://")
    if scheme != "https":
        return f'"{url}" is insecure'
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(VERIFICATION_TIMEOUT_S):
            open_tls = partial(asyncio.open_connection, ssl=context, server_hostname=domain)
            _, writer = await dial(open_tls, host, int(port))
    except OSError as error:  # includes TimeoutError and ssl.SSLError
        return f'"{url}" failed to dial ({error_text(error)})'
    writer.transport.abort()
    return ""
