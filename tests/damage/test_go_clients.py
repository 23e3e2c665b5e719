"""A member that steps aside costs etcd's Go client no writes, and stays reachable for etcdctl."""

import json
import subprocess
from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client
from etcdpy.testing.ports import free_ports
from tests.damage.faults import change_text
from tests.operations.doctor.stage import CLUSTER, StagedCluster
from tests.support.client import Client as RawClient
from tests.support.console import PASSWORD, enable_auth
from tests.support.pki import Authority
from tests.support.programs import built_writers_program, candidate_kind
from tests.support.scrape import fetch, scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.release

KEY, VALUE = b"fragile", b"a value that will be damaged"
# A busy machine can cause an election, which fails writes at any member.
BY_ELECTION = ("leader", "timed out")
REFUSED = {("Unavailable", method) for method in ("Put", "Txn", "DeleteRange")}


class DamagedTlsCluster(StagedCluster):
    """Three members that also serve TLS. `victim` has a damaged record, and does not know it yet."""

    def __init__(self, directory: Path) -> None:
        flags = (*CLUSTER, "--auto-maintenance=false", "--scrub-period=0")
        super().__init__(directory, [candidate_kind("etcdpy")] * 3, flags)
        self.authority = Authority(directory / "ca")
        self.secure_urls = [f"https://127.0.0.1:{port}" for port in free_ports(3)]
        identity = self.authority.server()
        for member, url in zip(self.members, self.secure_urls, strict=True):
            self.own_flags[member.name] += [
                f"--listen-client-urls={member.url},{url}",
                *identity.server_flags,
            ]

    def damage_a_follower(self) -> None:
        self.victim = self.followers()[0]
        with RawClient(self.victim.endpoint) as client:
            client.put(KEY, VALUE)
        self.stop_member(self.victim)
        change_text(self.directory / self.victim.name / "member/snap/db", VALUE)
        self.start_member(self.victim)

    def step_aside(self, *login: str) -> None:
        self.ctl(*login, "--command-timeout=1s", "get", KEY.decode(), members=[self.victim])
        assert scrape(self.victim.endpoint).values["etcdpy_db_damaged", ()]


class GoWriters:
    """The Go program. `failed` counts its errors by their text."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self.failed: Counter[str] = Counter()
        self.written = 0

    def poll(self) -> GoWriters:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(b"\n")
        outcomes = json.loads(self._process.stdout.readline())
        self.written += outcomes["written"]
        self.failed.update(outcomes["failed"])
        return self

    def write(self, count: int) -> None:
        """Wait for so many more writes."""
        total = self.poll().written + count
        eventually(lambda: self.poll().written >= total)


@contextmanager
def writers(*arguments: str) -> Iterator[GoWriters]:
    command = [built_writers_program(), *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        yield GoWriters(process)


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[DamagedTlsCluster]:
    with DamagedTlsCluster(tmp_path) as scene:
        scene.damage_a_follower()
        yield scene


@pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "tls-and-login"])
def test_fifty_callers_lose_no_write(scene: DamagedTlsCluster, is_secure: bool) -> None:
    login, arguments = [], scene.endpoints
    if is_secure:
        with Client(scene.leader().endpoint, timeout=30) as client:
            enable_auth(client)
        login = [f"--user=root:{PASSWORD}"]
        arguments = [*login, f"--cacert={scene.authority.ca}", *scene.secure_urls]

    def refusals() -> float:
        counts = scrape(scene.victim.endpoint).values.items()
        handled = (
            (dict(labels), count) for (name, labels), count in counts if name.endswith("handled_total")
        )
        return sum(n for one, n in handled if (one["grpc_code"], one["grpc_method"]) in REFUSED)

    with writers(*arguments) as early:
        early.write(1000)
        scene.step_aside(*login)
        with writers(*arguments) as late:
            for _ in range(5):  # each round takes another connection
                before = refusals()
                eventually(lambda before=before: refusals() > before)
                late.write(500)
            failed = early.poll().failed + late.failed
    assert not [text for text in failed if not any(part in text for part in BY_ELECTION)], failed


def test_etcdctl_still_reaches_the_member(scene: DamagedTlsCluster) -> None:
    scene.step_aside()
    alone = [scene.victim]
    assert scene.ctl("put", "key", "value", members=alone) is None
    assert "damaged database" in (scene.ctl("endpoint", "status", members=alone) or "")
    assert scene.victim.name in (scene.ctl("member", "list", members=alone) or "")
    assert scene.ctl("alarm", "list", members=alone) == ""
    assert [fetch(scene.victim.endpoint, path).status for path in ("/livez", "/readyz")] == [200, 503]
