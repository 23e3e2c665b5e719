"""A name for which the resolver hangs occupies one thread and delays no other name."""

import asyncio
import socket
import threading
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from etcdpy.net.http1.client import HttpClient
from etcdpy.net.name_lookups import find_addresses
from tests.api.rpc.listening import on_both_loops
from tests.net.http1.echoing import SECONDS, echo
from tests.net.http1.serving import serving
from tests.support.loopback import needs_more_addresses


@contextmanager
def resolver():
    """Resolve each name to two loopback addresses. `gone.test` waits for the event."""
    asked, repaired = [], threading.Event()

    def getaddrinfo(host, *_, **__):
        asked.append(host)
        if host == "gone.test":
            repaired.wait()
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, 0)) for ip in ("127.0.0.2", "127.0.0.1")]

    with patch.object(socket, "getaddrinfo", getaddrinfo):
        try:
            yield asked, repaired
        finally:
            repaired.set()


@needs_more_addresses
@on_both_loops
async def test_a_name_that_hangs_delays_no_other() -> None:
    async with serving(echo) as server:
        client = HttpClient()
        gone, alive = (server.url.replace("127.0.0.1", name) for name in ("gone.test", "alive.test"))
        with resolver() as (asked, repaired):
            attempts = [client.request("GET", gone, "/", seconds=0.02) for _ in range(50)]
            errors = await asyncio.gather(*attempts, return_exceptions=True)
            assert {type(error) for error in errors} == {TimeoutError}
            waiting = asyncio.create_task(client.request("GET", gone, "/", seconds=SECONDS))
            assert (await client.request("GET", alive, "/", seconds=SECONDS)).status == 200
            repaired.set()
            assert (await waiting).status == 200
            assert asked.count("gone.test") == 1
        await client.close()


@on_both_loops
async def test_a_name_that_cannot_be_encoded_is_unknown() -> None:
    with pytest.raises(OSError, match=r"lookup a\.\.b"):
        await find_addresses("a..b")
