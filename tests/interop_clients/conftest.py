"""Fixtures with running servers: without TLS, with TLS, with client certificates, and a cluster."""

from typing import TYPE_CHECKING

import pytest

from tests.interop_clients.endpoints import Endpoint, running_server
from tests.support.proxies import GrpcProxy
from tests.support.quorum import MixedCluster

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind


@pytest.fixture(scope="session")
def plain_endpoint(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with running_server(candidate, tmp_path_factory.mktemp("plain"), tls=False) as server:
        yield server


@pytest.fixture(scope="session")
def tls_endpoint(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with running_server(candidate, tmp_path_factory.mktemp("tls"), tls=True) as server:
        yield server


@pytest.fixture(scope="session")
def mutual_tls_endpoint(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with running_server(
        candidate, tmp_path_factory.mktemp("mutual"), tls=True, client_certificates=True
    ) as server:
        yield server


@pytest.fixture(scope="session")
def follower_endpoint(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    """Run a cluster of three members; return the endpoint of a follower, which forwards all writes."""
    with MixedCluster(tmp_path_factory.mktemp("three"), [candidate] * 3) as cluster:
        leader = cluster.leader()
        follower = next(member for member in cluster.members if member is not leader)
        yield Endpoint(follower.client_port)


@pytest.fixture(scope="session")
def proxy_endpoint(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    """Run `etcdpy grpc-proxy` in front of a server. It shows the member list of the cluster."""
    directory = tmp_path_factory.mktemp("proxy")
    flags = ["--advertise-client-url="]
    with (
        running_server(candidate, directory / "server", tls=False) as server,
        GrpcProxy(candidate, directory / "proxy", [server.address], flags) as proxy,
    ):
        yield Endpoint(proxy.client_port)


@pytest.fixture(params=["plain", "mutual_tls", "follower", "proxy"])
def endpoint(request: pytest.FixtureRequest) -> Endpoint:
    """The endpoints for clients that support client certificates."""
    found: Endpoint = request.getfixturevalue(f"{request.param}_endpoint")
    return found


@pytest.fixture(params=["plain", "tls"])
def open_endpoint(request: pytest.FixtureRequest) -> Endpoint:
    """The endpoints for clients without a certificate."""
    found: Endpoint = request.getfixturevalue(f"{request.param}_endpoint")
    return found
