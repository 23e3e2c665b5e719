"""Kubernetes' tests of its API server's storage run on etcdpy with default limits.

The Go tests themselves run with and without the feature gate EtcdRangeStream.
"""

import contextlib
import re
from typing import TYPE_CHECKING

import pytest

from tests.support.go_tests import run_go_test
from tests.support.programs import (
    KUBERNETES_MODULE,
    built_kubernetes_tests,
)
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager
    from pathlib import Path

    from tests.support.programs import Kind

# The tests wait for progress notifications of watches. By default they are sent every ten minutes.
PROGRESS = "--watch-progress-notify-interval=1s"
# TestWatchResync also has scenarios for the API server's watch cache. On etcd it skips them with these words.
ONLY_FOR_CACHE = "scenario not supported"
GO_TESTS = re.findall(r"^func (Test\w+)", (KUBERNETES_MODULE / "storage_test.go").read_text(), re.MULTILINE)

# The timeout includes the first build of the Go program.
pytestmark = [pytest.mark.release, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def program() -> Path:
    return built_kubernetes_tests()


@contextlib.contextmanager
def single_member(kind: Kind, directory: Path) -> Iterator[str]:
    with Server(kind, directory, [PROGRESS]) as server:
        yield server.endpoint


@contextlib.contextmanager
def follower(kind: Kind, directory: Path) -> Iterator[str]:
    with MixedCluster(directory, [kind] * 3, [PROGRESS]) as cluster:
        yield cluster.followers()[0].endpoint


@pytest.mark.parametrize("server", [single_member, pytest.param(follower, marks=pytest.mark.release)])
@pytest.mark.parametrize("name", GO_TESTS)
def test_kubernetes_storage_test_passes(
    candidate: Kind,
    tmp_path: Path,
    program: Path,
    name: str,
    server: Callable[[Kind, Path], AbstractContextManager[str]],
) -> None:
    with server(candidate, tmp_path) as endpoint:
        results, output = run_go_test(program, name, ETCD_URL=f"http://{endpoint}")
        metrics = scrape(endpoint)
    excused = {
        test for test, result in results.items() if result == "skip" and ONLY_FOR_CACHE in output[test]
    }
    failed = [test for test, result in results.items() if result != "pass" and test not in excused]
    assert not failed, "\n".join(f"{each}: {results[each]}\n{output[each]}" for each in failed)
    assert name in results, output

    # No limit was reached. The metrics do not include calls refused before their start; the client logs them.
    assert "ResourceExhausted" not in "".join(output.values())
    calls = metrics.all_of("grpc_server_handled_total")
    assert not [labels for labels in calls if ("grpc_code", "ResourceExhausted") in labels]
    assert metrics.value("etcdpy_client_connections_refused_total") == 0
