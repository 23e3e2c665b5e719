"""The client behind etcd's proxies, with latency and under tracing: a few tests, or in the third tier all."""

import contextlib
import importlib.util
import os
import re
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from etcdpy.client import NoLeader, PermissionDenied, op, prefix
from etcdpy.client.errors import error_from_status
from etcdpy.client.transport.retry import is_stream_interrupted
from etcdpy.client.watch.stream import error_from_reason
from tests.support.proxies import GrpcProxy
from tests.support.tiers import needs

pytestmark = pytest.mark.release

HERE = Path(__file__).parent
WAIT_S = 30


def find_missing_instrumentation():
    with contextlib.suppress(ModuleNotFoundError):  # of a parent package
        if importlib.util.find_spec("opentelemetry.instrumentation.grpc"):
            return ""
    return "OpenTelemetry's instrumentation is not installed: pip install -r tests/client/requirements.txt"


traced = pytest.param("opentelemetry", marks=needs(find_missing_instrumentation))


def run_tests(via, *arguments):
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "--tb=line",
        "-p",
        "no:cacheprovider",
        "-m",
        "not explore",
        *arguments,
    ]
    environment = os.environ | {"ETCDPY_TEST_VIA": via}
    done = subprocess.run(command, cwd=HERE, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-20_000:]
    print(done.stdout.splitlines()[-1])  # noqa: T201
    assert re.search(r"\d+ passed", done.stdout)


@pytest.mark.parametrize("via", ["gateway", traced])
def test_examples_of_the_manual(via):
    run_tests(via, "test_client_docs.py", "-k", "candidate and (client.md or table)")


@pytest.mark.explore
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("via", ["grpc-proxy", "gateway", traced])
def test_whole_suite(via):
    """Except for the tests on real etcd, and those whose clients are other programs."""
    others = "reference or intermediaries or manual_types or _faults or discovery_go"
    run_tests(via, ".", "-n", "3", "--dist", "loadfile", "--timeout=60", "-k", f"not ({others})")


def test_telling_tests_with_latency():
    names = "token_is_lost or lease_is_renewed_until or concurrent_renewals or revision_above_a_limit"
    files = ("test_client_auth.py", "test_client_lease.py", "test_many_items.py", "test_large_revisions.py")
    run_tests("latency", *files, "-k", names)


@pytest.mark.explore
@pytest.mark.timeout(1800)
def test_whole_suite_with_latency():
    """On etcdpy and on etcd."""
    run_tests("latency", ".", "-n", "2", "--timeout=120", "-k", "not (intermediaries or manual_types)")


def test_watches_behind_the_grpc_proxy_get_their_own_events(
    shared_server, reference, connect_running, tmp_path
):
    with GrpcProxy(reference, tmp_path, [shared_server.endpoint]) as proxy, shared_server.client() as direct:
        client = connect_running(proxy.endpoint, timeout=WAIT_S)
        view, names = client.view(prefix("a/")), ["a/", "b/", "c/", "d/"]
        watches = [client.namespace(name).watch(prefix("")) for name in names]
        watches.pop().close()
        for round_name in ("first", "after a new stream"):
            revision = direct.txn(
                then=[op.put(name + "k", name + round_name) for name in names]
            ).header.revision
            values = [[one.value for one in watch.next_batch(WAIT_S).events] for watch in watches]
            assert values == [[(name + round_name).encode()] for name in names[:-1]]
            view.wait_for_revision(revision)
            assert view["a/k"] == b"a/" + round_name.encode()
            proxy.kill()
            proxy.start()


def test_errors_whose_code_a_proxy_has_dropped_are_recognised_by_their_text():
    no_leader = error_from_status(grpc.StatusCode.UNKNOWN, "etcdserver: no leader")
    assert (type(no_leader), is_stream_interrupted(no_leader)) == (NoLeader, True)
    text = "etcdserver: permission denied"
    assert isinstance(error_from_status(grpc.StatusCode.UNKNOWN, text), PermissionDenied)
    assert isinstance(error_from_reason(text), PermissionDenied)
