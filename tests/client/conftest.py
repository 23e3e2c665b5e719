"""Fixtures: both clients, on etcd and on etcdpy."""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.client import AsyncClient, Client, lease_stream, prefix
from etcdpy.client.transport import retry
from tests.client.blocking_adapter import BlockingAdapter
from tests.client.intermediaries import (
    LIMITS,
    PROXIES,
    VIA,
    ServersVia,
    instrument_grpc,
    route_through_relays,
)
from tests.client.lease_clock import LeaseClock
from tests.client.loop_thread import connector
from tests.support.programs import BOTH_KINDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.testing.servers import Etcd, Servers

    Connect = Callable[..., Client]

if VIA == "opentelemetry":
    instrument_grpc()
elif VIA == "latency":
    route_through_relays()


def pytest_itemcollected(item: pytest.Item) -> None:
    if VIA in PROXIES:
        item.add_marker("land")
    for limit, names in LIMITS.get(VIA, {}).items():
        if item.name.partition("[")[0] in names:
            item.add_marker(pytest.mark.skip(reason=f"{VIA} {limit}"))


@pytest.fixture(scope="session")
def candidate_servers(request: pytest.FixtureRequest) -> Iterator[Servers]:
    """Starts the server under test; etcdpy is forked, which takes a tenth of a second."""
    kind = request.getfixturevalue("candidate")
    with ServersVia(() if kind.name == "etcdpy" else kind.command) as servers:
        yield servers


@pytest.fixture(scope="module", params=BOTH_KINDS)
def either_servers(request: pytest.FixtureRequest) -> Servers:
    """Starts servers of one kind. Tests run twice: on real etcd, and on the candidate."""
    if request.param == "reference":
        return ServersVia(request.getfixturevalue("reference").command)
    return request.getfixturevalue("candidate_servers")


@pytest.fixture(scope="module")
def either_server(either_servers: Servers) -> Iterator[Etcd]:
    """One server for a module's tests. It starts faster than the general fixture of this name."""
    with either_servers.single() as server:
        yield server


@pytest.fixture(scope="module")
def shared_server(candidate_servers: Servers) -> Iterator[Etcd]:
    """One server under test for a module's tests."""
    with candidate_servers.single() as server:
        yield server


@pytest.fixture
def server(candidate_servers: Servers) -> Iterator[Etcd]:
    """A new server under test, which the test may stop or pause."""
    with candidate_servers.single() as server:
        yield server


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> LeaseClock:
    """The clock of all leases. Background timers notice a jump within milliseconds."""
    clock = LeaseClock()
    monkeypatch.setattr(lease_stream, "clock", clock)
    monkeypatch.setattr(lease_stream, "WAIT_S_MAX", 0.005)
    return clock


@pytest.fixture
def one_round(monkeypatch: pytest.MonkeyPatch) -> None:
    """Calls fail after they have tried each endpoint once, because the next pause exceeds their timeout."""
    monkeypatch.setattr(retry, "PAUSE_MIN_S", 3600)
    monkeypatch.setattr(retry, "PAUSE_MAX_S", 3600)


@pytest.fixture(params=["sync", "asyncio"])
def client(request: pytest.FixtureRequest, either_server: Etcd) -> Iterator[Client]:
    """Either client with blocking calls, connected to an empty server of either kind."""
    with Client(either_server.endpoint) as sync_client:
        sync_client.delete(prefix(""))
        if request.param == "sync":
            yield sync_client
            return
    with asyncio.Runner() as runner:
        async_client = AsyncClient(either_server.endpoint)
        yield BlockingAdapter(async_client, runner)  # type: ignore[misc]
        runner.run(async_client.close())


@pytest.fixture(params=["sync", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Function that connects either client, with the arguments of `Client`. Calls block."""
    with contextlib.ExitStack() as stack:
        runner = stack.enter_context(asyncio.Runner())

        def make(*args: Any, **kwargs: Any) -> Client:
            if request.param == "sync":
                return stack.enter_context(Client(*args, **kwargs))
            async_client = AsyncClient(*args, **kwargs)
            stack.callback(lambda: runner.run(async_client.close()))
            return BlockingAdapter(async_client, runner)  # type: ignore[return-value]

        yield make


@pytest.fixture(params=["sync", "asyncio"])
def connect_running(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Like `connect`, but the event loop also runs between calls."""
    with connector(request.param) as make:
        yield make
