"""etcdctl 3.4 and 3.5 over TLS with client certificates. Tests without TLS are in tests/commands/etcdctl."""

import json
import subprocess
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import clean_environment, etcdctl_programs

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.interop_clients.endpoints import Endpoint

pytestmark = pytest.mark.release

SECONDS_MAX = 30.0
VERSIONS = ("3.5", "3.4")


@pytest.fixture(params=VERSIONS)
def etcdctl(request: pytest.FixtureRequest, mutual_tls_endpoint: Endpoint) -> Callable[..., str]:
    program = etcdctl_programs().get(request.param)
    if program is None:
        pytest.skip(f"no etcdctl {request.param} on this machine")
    base = [program, "--endpoints", mutual_tls_endpoint.url, *mutual_tls_endpoint.certificate_flags]

    def run(*arguments: str, stdin: str = "") -> str:
        done = subprocess.run(
            [*base, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            env=clean_environment(ETCDCTL_API="3"),
            check=False,
        )
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    return run


def test_commands_for_keys_leases_and_txns_succeed(etcdctl: Callable[..., str]) -> None:
    assert etcdctl("put", "tls/a", "1") == "OK\n"
    assert etcdctl("get", "tls/a") == "tls/a\n1\n"
    txn = 'value("tls/a") = "1"\n\nput tls/b 2\n\nget tls/a\n\n'
    assert "SUCCESS" in etcdctl("txn", stdin=txn)
    lease = etcdctl("lease", "grant", "60").split()[1]
    assert etcdctl("put", "tls/c", "3", f"--lease={lease}") == "OK\n"
    assert "keepalived with TTL(60)" in etcdctl("lease", "keep-alive", "--once", lease)
    etcdctl("lease", "revoke", lease)
    assert etcdctl("get", "--prefix", "tls/", "--keys-only").split() == ["tls/a", "tls/b"]
    assert etcdctl("del", "--prefix", "tls/") == "2\n"


def test_watch_prints_events(mutual_tls_endpoint: Endpoint, etcdctl: Callable[..., str]) -> None:
    # Another test may have compacted the store. Watching from this revision misses nothing.
    revision = json.loads(etcdctl("get", "tls/w", "-w", "json"))["header"]["revision"]
    program = [etcdctl_programs()["3.5"], "--endpoints", mutual_tls_endpoint.url]
    watch = [*mutual_tls_endpoint.certificate_flags, "watch", "tls/w", f"--rev={revision + 1}", "-w", "json"]
    with subprocess.Popen(
        [*program, *watch], stdout=subprocess.PIPE, text=True, env=clean_environment()
    ) as watching:
        etcdctl("put", "tls/w", "seen")
        assert watching.stdout is not None
        response = json.loads(watching.stdout.readline())
        assert response["Events"][-1]["kv"]["value"] == "c2Vlbg=="
        watching.kill()


def test_commands_for_maintenance_succeed(etcdctl: Callable[..., str], tmp_path: Path) -> None:
    status = json.loads(etcdctl("endpoint", "status", "-w", "json"))[0]["Status"]
    assert status["leader"] == status["header"]["member_id"]
    etcdctl("endpoint", "health")
    assert "started" in etcdctl("member", "list")
    path = tmp_path / "snapshot.db"
    etcdctl("snapshot", "save", str(path))
    assert path.stat().st_size > 1000


def test_client_without_a_certificate_is_refused(mutual_tls_endpoint: Endpoint) -> None:
    done = subprocess.run(
        [
            etcdctl_programs()["3.5"],
            f"--endpoints={mutual_tls_endpoint.url}",
            f"--cacert={mutual_tls_endpoint.ca}",
            "--dial-timeout=1s",
            "--command-timeout=2s",
            "get",
            "a",
        ],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        env=clean_environment(),
        check=False,
    )
    assert done.returncode != 0
