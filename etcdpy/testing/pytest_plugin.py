"""pytest fixtures for projects that use etcd: `etcd`, `etcd_client`, `etcd_cluster`, `etcd_servers`.

Once the package is installed, pytest loads this module on every run, so it imports only pytest. Everything
else is imported inside the fixtures, because pytest would resolve a lazy import while it looks for them.
See `docs/program/testing.md`.
"""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.client import Client
    from etcdpy.testing.cluster import Cluster
    from etcdpy.testing.servers import Etcd, Servers

MARKER = "etcd"
CLUSTER_SIZE = 3
LOG_LINES_SHOWN = 20
# The clusters that each test uses.
_CLUSTERS: pytest.StashKey[list[Cluster]] = pytest.StashKey()


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("etcdpy", "a real etcd for tests")
    group.addoption(
        "--etcd-command",
        metavar="COMMAND",
        default="",
        help="the server that the fixtures start, such as Go's etcd (default: etcdpy)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        f"{MARKER}(*flags, size={CLUSTER_SIZE}): flags of the servers that the test's fixtures start, "
        "and the number of members of etcd_cluster",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Add the last log lines of the servers to the report of a failed test."""
    if call.excinfo is None or call.excinfo.errisinstance(pytest.skip.Exception):
        return
    for cluster in item.stash.get(_CLUSTERS, []):
        for member in cluster.members:
            title = f"log of etcd {member.name}" if len(cluster.members) > 1 else "log of etcd"
            item.add_report_section(call.when, title, member.log_tail(LOG_LINES_SHOWN))


@pytest.fixture(scope="session")
def etcd_servers(pytestconfig: pytest.Config) -> Iterator[Servers]:
    """A server factory for your own fixtures: `with etcd_servers.single() as etcd`, or `.cluster(5)`."""
    from etcdpy.foundation.systems.shells import SHELL
    from etcdpy.testing.servers import Servers

    with Servers(SHELL.split(pytestconfig.getoption("--etcd-command"))) as servers:
        yield servers


@pytest.fixture
def etcd(request: pytest.FixtureRequest, etcd_servers: Servers) -> Iterator[Etcd]:
    """An empty server for this test, on a free port: `etcd.endpoint`, `.url`, `.restart()` and more."""
    flags, _ = _marker_settings(request)
    with etcd_servers.single(*flags) as etcd:
        _add_log_to_report(request, etcd._cluster)
        yield etcd


@pytest.fixture
def etcd_client(etcd: Etcd) -> Iterator[Client]:
    """An `etcdpy.client.Client` for the test's `etcd`."""
    with etcd.client() as client:
        yield client


@pytest.fixture
def etcd_cluster(request: pytest.FixtureRequest, etcd_servers: Servers) -> Iterator[Cluster]:
    """A three-member cluster for this test: `.leader()`, `.kill(member)`, `.start_member(member)` and more.

    `@pytest.mark.etcd(size=5)` changes the number of members.
    """
    flags, size = _marker_settings(request)
    with etcd_servers.cluster(size, *flags) as cluster:
        _add_log_to_report(request, cluster)
        yield cluster


def _marker_settings(request: pytest.FixtureRequest) -> tuple[list[str], int]:
    """Return the flags and the cluster size from the test's `etcd` markers. The closest marker wins."""
    marks = list(request.node.iter_markers(MARKER))
    flags = [flag for mark in reversed(marks) for flag in mark.args]
    return flags, next((mark.kwargs["size"] for mark in marks if "size" in mark.kwargs), CLUSTER_SIZE)


def _add_log_to_report(request: pytest.FixtureRequest, cluster: Cluster) -> None:
    request.node.stash.setdefault(_CLUSTERS, []).append(cluster)
