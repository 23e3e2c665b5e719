"""Finds a cluster's endpoints in the DNS SRV records of a domain."""

import grpc

from etcdpy.client.errors import Unavailable
from etcdpy.client.sync_async import run_sync
from etcdpy.net.srv_records import BlockingResolver, LookupFailed, find_client_endpoints


def srv_endpoints(
    domain: str, *, name: str = "", https_only: bool = False, dns_server: tuple[str, int] | None = None
) -> tuple[str, ...]:
    """Return the endpoints that DNS lists for a domain, for use as `Client(srv_endpoints("example.com"))`.

    It reads the same records as `etcdctl --discovery-srv`: `_etcd-client-ssl._tcp` for https and
    `_etcd-client._tcp` for http. If there are https endpoints, it returns only those. The call blocks until
    DNS has answered.

    Args:
        name: selects one of several clusters in the domain: `_etcd-client-NAME._tcp`.
        https_only: ignore the records for http, so that a forged record cannot turn TLS off.
        dns_server: the address and port of the DNS server to query, instead of the system's servers.

    Raises:
        Unavailable: DNS does not answer, or has no such records.
    """
    if not domain or "/" in domain or ":" in domain:
        raise ValueError(f"{domain!r} is not a domain, such as example.com")
    urls = find_urls(domain, name, https_only, dns_server)
    if not urls:
        raise Unavailable(
            f"{domain} has SRV records for http, but not for https", grpc.StatusCode.UNAVAILABLE
        )
    return urls


def find_urls(
    domain: str, name: str, https_only: bool, dns_server: tuple[str, int] | None = None
) -> tuple[str, ...]:
    """Resolve like `srv_endpoints`, but return an empty tuple if `https_only` excludes all records."""
    try:
        found = run_sync(find_client_endpoints(domain, name, BlockingResolver(dns_server)))
    except LookupFailed as error:
        raise Unavailable(str(error), grpc.StatusCode.UNAVAILABLE) from error
    secure = tuple(url for url, _ in found if url.startswith("https:"))
    return secure if secure or https_only else tuple(url for url, _ in found)
