"""The proxy's HTTP endpoints for health and metrics, covering both the proxy and the cluster."""

import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from etcdpy.api.rpc.http.health import health_response
from etcdpy.client.errors import TEXT_USER_EMPTY, EtcdError, PermissionDenied
from etcdpy.foundation.metrics import Family
from etcdpy.net.http1.messages import Handler, Request, Response
from etcdpy.net.http1.responses import allow_method, error_response
lazy from etcdpy.client import AsyncClient
lazy from etcdpy.commands.proxy.grpc.read_cache import ReadCache
lazy from etcdpy.commands.proxy.grpc.watches import JoinedWatches
lazy from etcdpy.net.http1.client import HttpClient

TIMEOUT_S: Final = 1.0
WATCH_TIMEOUT_S: Final = 3.0
# The key that health checks read and watch. etcd's proxy uses the same key.
KEY: Final = "a"


def health_page(find_problem: Callable[[AsyncClient], Awaitable[str]], client: AsyncClient) -> Handler:
    """Return a health check handler that reports healthy if `find_problem` returns an empty string."""

    async def show(request: Request) -> Response:
        return health_response(await find_problem(client))

    return allow_method(show)


async def read_problem(client: AsyncClient) -> str:
    """Try a read from the cluster. Return the failure reason, or an empty string on success."""
    try:
        await client.within(TIMEOUT_S).get(KEY)
    except EtcdError as error:
        return "" if _is_refusal(error) else f"GET ERROR:{error}"
    return ""


async def proxy_problem(client: AsyncClient) -> str:
    """Try a read and a watch on the cluster. Return the failure reason, or an empty string on success."""
    problem = await read_problem(client)
    if problem:
        return problem
    try:
        async with client.within(WATCH_TIMEOUT_S).watch(KEY):
            return ""
    except EtcdError as error:
        return "" if _is_refusal(error) else "WATCH TIMEOUT"


def _is_refusal(error: EtcdError) -> bool:
    """Whether only the proxy's lack of a user was in the way. A member checks that after the quorum."""
    return isinstance(error, PermissionDenied) or TEXT_USER_EMPTY in error.text


def member_page(client: AsyncClient, http: HttpClient, path: str, *, is_secure: bool) -> Handler:
    """Return a handler that fetches `path` from a random member and relays the response."""

    async def show(request: Request) -> Response:
        endpoint = random.choice(client.endpoints)
        url = endpoint if "://" in endpoint else f"{'https' if is_secure else 'http'}://{endpoint}"
        try:
            found = await http.request("GET", url, path, seconds=WATCH_TIMEOUT_S)
        except OSError:
            return error_response(500, "Internal server error")
        return Response(found.status, found.body, found.headers.get("content-type", "text/plain"))

    return show


def proxy_families(watches: JoinedWatches, cache: ReadCache) -> Iterator[Family]:
    """Yield the metrics of the proxy."""
    for name, kind, text, value in (
        (
            "watchers_coalescing",
            "gauge",
            "Total number of current watchers coalescing",
            watches.coalesced_watchers,
        ),
        ("events_coalescing", "counter", "Total number of events coalescing", watches.coalesced_events),
        ("cache_keys", "gauge", "Total number of keys/ranges cached", len(cache)),
        ("cache_hits", "gauge", "Total number of cache hits", cache.hits),
        ("cache_misses", "gauge", "Total number of cache misses", cache.misses),
    ):
        yield Family.single(f"etcd_grpc_proxy_{name}_total", kind, text, value)
