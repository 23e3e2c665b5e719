"""Third-party client libraries: grpcio, aetcd, etcetra, etcd3gw, and etcd3 for Node."""

import importlib.util
from typing import TYPE_CHECKING

import pytest

from tests.interop_clients.endpoints import SESSIONS, run_python_session, run_session
from tests.support.npm import install_package
from tests.support.tiers import check_marker

if TYPE_CHECKING:
    from pathlib import Path

    from tests.interop_clients.endpoints import Endpoint

pytestmark = pytest.mark.release


NPM_PACKAGE = "etcd3@1.1.2"


def skip_without(package: str) -> None:
    check_marker(package)
    if importlib.util.find_spec(package) is None:
        pytest.skip(f"{package} is not installed: see tests/interop*/requirements.txt")


def test_grpcio(endpoint: Endpoint) -> None:
    assert run_python_session(endpoint, "grpcio_session.py") == [
        "keys_and_values",
        "errors",
        "metadata",
        "deadlines",
        "compression",
        "large_messages",
        "watching",
        "leases",
        "concurrent_calls",
        "other_channel_options",
    ]


def test_aetcd(endpoint: Endpoint) -> None:
    skip_without("aetcd")
    assert run_python_session(endpoint, "aetcd_session.py") == [
        "keys_and_values",
        "transactions",
        "watching",
        "leases_and_locks",
        "maintenance",
    ]


def test_etcetra(endpoint: Endpoint) -> None:
    skip_without("etcetra")
    assert run_python_session(endpoint, "etcetra_session.py") == [
        "keys_and_values",
        "transactions",
        "watching",
        "leases",
    ]


def test_etcd3gw(endpoint: Endpoint) -> None:
    skip_without("etcd3gw")
    assert run_python_session(endpoint, "etcd3gw_session.py") == [
        "keys_and_values",
        "transactions",
        "watching",
        "leases_and_locks",
        "status_and_members",
    ]


@pytest.fixture(scope="session")
def node_modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory with npm's package etcd3."""
    return install_package(NPM_PACKAGE, tmp_path_factory.mktemp("node"))


def test_etcd3_for_node(endpoint: Endpoint, node_modules: Path) -> None:
    command = ["node", str(SESSIONS / "etcd3_session.js")]
    assert run_session(endpoint, command, NODE_PATH=str(node_modules)) == [
        "keysAndValues",
        "transactions",
        "watching",
        "leasesAndLocks",
        "elections",
        "errors",
        "maintenance",
    ]
