"""Kubernetes' API servers lose no write and no watch event while members of their etcd cluster are killed."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.client import Client
from tests.support.go_tests import SECONDS_MAX, run_go_test
from tests.support.programs import built_kubernetes_tests
from tests.support.quorum import MixedCluster, local_revision
from tests.support.scrape import scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from concurrent.futures import Future
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release

GO_TEST = "TestCustomResources"
FIRST_OBJECT = b"/custom-resources/mygroup.example.com/noxus/object-0000"
WRITES_BETWEEN_KILLS = 300
KILLS_MIN = 12
LINES_MAX = 50


@pytest.mark.timeout(1500)  # includes the first build of the Go program
def test_api_servers_survive_killed_members(candidate: Kind, tmp_path: Path) -> None:
    program = built_kubernetes_tests("apiserver")
    with MixedCluster(tmp_path, [candidate] * 3) as cluster, ThreadPoolExecutor() as pool:
        urls = ",".join(member.url for member in cluster.members)
        run = pool.submit(run_go_test, program, GO_TEST, KUBE_INTEGRATION_ETCD_URL=urls)
        with Client(cluster.members[0].endpoint) as client:
            eventually(lambda: run.done() or client.range(FIRST_OBJECT).count == 1, SECONDS_MAX)
        start = time.monotonic()
        kills = kill_in_turn(cluster, run)
        seconds = time.monotonic() - start
        results, output = run.result()
        # The output also has the API servers' logs.
        messages = [line for line in output[GO_TEST].splitlines() if "_test.go:" in line]
        assert results.get(GO_TEST) == "pass", "\n".join(messages[:LINES_MAX])
        print(messages[-1], f"{kills} kills in {seconds:.0f} s")  # noqa: T201
        assert kills >= KILLS_MIN
        compacted = scrape(cluster.members[0].endpoint).value("etcd_debugging_mvcc_compact_revision")
        assert compacted > 0, "the API servers did not compact"
        cluster.check_equal_data()


def kill_in_turn(cluster: MixedCluster, run: Future[Any]) -> int:
    """Kill and restart one member after the other until `run` ends, and return the number of kills."""
    for kills, member in enumerate(itertools.cycle(cluster.members)):
        wait_for_writes(member, run)
        if run.done():
            return kills
        cluster.kill(member)
        cluster.start_member(member)
        cluster.leader()  # waits until the member has joined
    raise AssertionError("not reached: the members are repeated")


def wait_for_writes(member: ClusterMember, run: Future[Any]) -> None:
    with Client(member.endpoint) as client:
        target = local_revision(client) + WRITES_BETWEEN_KILLS
        eventually(lambda: run.done() or local_revision(client) >= target, SECONDS_MAX)
