"""Fixtures and options shared by the tests that start real server processes.

Helpers live in `tests/support` and are imported as `tests.support.*`. The directory above `tests` goes to
the *end* of the path for that: an installed etcdpy, when there is one, must win over the working tree.

If it is compiled, the servers that tests start run compiled, and the tests themselves run the
sources, which they may patch; with `ETCDPY_PURE=0` in the environment they run compiled as well.
"""

import concurrent.futures
import os
import signal
import sys
import tempfile
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

ROOT = str(Path(__file__).resolve().parent.parent)
if ROOT not in sys.path:
    sys.path.append(ROOT)

# A shell starts what runs in its background with interrupts ignored. Programs that a test starts would
# inherit that, and go on when the test interrupts them.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# etcdpyctl sets this too. grpcio would log failed handshakes into the output that a test compares.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

# The same examples in each run, and no time limit for one, which a busy machine would exceed by chance.
hypothesis.settings.load_profile("ci")
# Hypothesis would take examples from the constants of all imported modules, which depend on earlier tests.
providers.is_local_module_file = lambda path: False

# pytest shows the values of a failed assertion only in test files, in conftest files, and in these helpers.
pytest.register_assert_rewrite(
    "tests.api.peer.fake_peers",
    "tests.api.peer.tls_port",
    "tests.api.rpc.fakes",
    "tests.api.rpc.large_lists",
    "tests.commands.cli.proposing",
    "tests.commands.ctl.kube_scene",
    "tests.commands.utl.in_place_checks",
    "tests.commands.utl.stopped_source",
    "tests.deploy.alert_rules",
    "tests.deploy.manifests",
    "tests.differential.compared_metrics",
    "tests.differential.error_cases",
    "tests.server.repair.damaged_cluster",
    "tests.simulation.quiet_cluster",
    "tests.state.mvcc.damaging",
    "tests.storage.wal.segments",
)

import etcdpy  # noqa: E402
from etcdpy.foundation.compilation import PURE, prefer_sources  # noqa: E402

if PURE not in os.environ:
    prefer_sources(etcdpy.__path__[0])

from etcdpy.commands.ctl import connection_log  # noqa: E402
from etcdpy.net.tls import watched_files  # noqa: E402
from tests.support import speed, tiers  # noqa: E402 - needs the path above
from tests.support.client import Client  # noqa: E402
from tests.support.programs import BOTH_KINDS, Kind, candidate_kind, reference_kind  # noqa: E402
from tests.support.server import Server, pair  # noqa: E402

if TYPE_CHECKING:
    from collections.abc import Iterator


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(tiers)
    pluginmanager.register(speed)
    if sys.platform == "win32":
        pluginmanager.import_plugin("tests.windows.skips")
    group = parser.getgroup("etcdpy", "tests against real etcd")
    group.addoption("--candidate", default="etcdpy", help="server under test: etcdpy, etcd, or a path")
    group.addoption("--seed", type=int, default=1, help="seed of the differential and the crash test")
    group.addoption("--steps", type=int, default=2_500, help="calls in the differential sequence")
    group.addoption("--rounds", type=int, default=0, help="rounds of the crash test (0: what the test says)")
    group.addoption("--seconds", type=float, default=1800, help="how long tests/attacks/test_long.py attacks")


@pytest.fixture(autouse=True)
def patient_handshakes() -> Iterator[None]:
    """Let handshakes in this process wait for a changed file, however late its reader gets a CPU."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watched_files, "WAIT_S_MAX", watched_files.HUNG_S)
        patch.setattr(watched_files, "REUSE_S", 0)
        yield


@pytest.fixture(autouse=True)
def keep_connection_logs() -> Iterator[None]:
    """Threads of an `etcdpyctl` in this process outlive it, and would log its failures in a later test."""
    has_ended = False

    def note_failure(*arguments) -> None:
        if not has_ended:
            connection_log.note_failure(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("etcdpy.commands.ctl.client.note_failure", note_failure)
        yield
    has_ended = True
    concurrent.futures.wait(connection_log._writers)
    connection_log.forget_failures()


@pytest.fixture
def socket_dir() -> Iterator[Path]:
    """A directory for unix sockets. Their paths have at most 103 bytes on macOS, and `tmp_path` is longer."""
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


@pytest.fixture
def slow_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each lookup in this process seem to wait for the disk, so that steps end as early as they can."""
    resource = pytest.importorskip("resource", reason="Windows does not count the disk reads of a thread")
    reads = count()
    monkeypatch.setattr("etcdpy.storage.backend.budget.perf_counter", map(float, count()).__next__)
    monkeypatch.setattr(resource, "getrusage", lambda _: resource.struct_rusage([next(reads)] * 16))


@pytest.fixture(scope="session")
def reference() -> Kind:
    return reference_kind()


@pytest.fixture(scope="session")
def candidate(request: pytest.FixtureRequest) -> Kind:
    return candidate_kind(str(request.config.getoption("--candidate")))


@pytest.fixture(scope="session")
def seed(request: pytest.FixtureRequest) -> int:
    return int(request.config.getoption("--seed"))


@pytest.fixture(params=["asyncio"] if sys.platform == "win32" else ["asyncio", "uvloop"])
def loop_name(request: pytest.FixtureRequest) -> str:
    """The event loop of a test that runs on both, see `tests.api.rpc.listening.on_both_loops`."""
    name: str = request.param
    return name


@pytest.fixture(scope="module", params=BOTH_KINDS)
def either_server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Server]:
    """One server for a module's tests, which all run twice: on real etcd, and on the candidate."""
    kind: Kind = request.getfixturevalue(request.param)
    with Server(kind, tmp_path_factory.mktemp(kind.name)) as server:
        yield server


@pytest.fixture
def either_client(either_server: Server) -> Iterator[Client]:
    with Client(either_server.endpoint) as client:
        yield client


@pytest.fixture(scope="module")
def both_servers(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Server, Server]]:
    with pair(reference, candidate, tmp_path_factory.mktemp("both")) as servers:
        yield servers
