"""etcdctl's longer commands on one and on three members: locks, elections, mirrors, snapshots, alarms.

The tests in `tests/commands/etcdctl` compare the output of commands; these tests check their effects.
"""

import contextlib
import json
import re
import select
import shlex
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import grpc
import pytest

from tests.support.client import Client
from tests.support.programs import (
    clean_environment,
    etcdctl_programs,
    reference_program,
    without_self_maintenance,
)
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

pytestmark = pytest.mark.release

SECONDS_MAX = 30.0
QUOTA_BYTES = 32 * 1024 * 1024


@dataclass(frozen=True)
class Etcdctl:
    """An etcdctl program and the endpoints it connects to. Commands that work on files need no endpoints."""

    program: str
    endpoints: str = ""

    def __call__(self, line: str, *, code: int = 0, seconds_max: float = SECONDS_MAX) -> str:
        """Run a command and return its output. The test fails unless the exit status is `code`."""
        done = subprocess.run(
            self.arguments(line),
            env=clean_environment(ETCDCTL_API="3"),
            capture_output=True,
            text=True,
            timeout=seconds_max,
            check=False,
        )
        assert done.returncode == code, f"{line}: {done.stdout}\n{done.stderr}"
        return done.stdout if code == 0 else done.stderr

    def start(self, line: str) -> RunningCommand:
        """Start a command that runs until it is terminated."""
        return RunningCommand(self.arguments(line))

    def arguments(self, line: str) -> list[str]:
        flags = [f"--endpoints={self.endpoints}"] if self.endpoints else []
        return [self.program, *flags, *shlex.split(line)]


class RunningCommand:
    """A process whose output is read line by line. The context manager terminates it."""

    def __init__(self, arguments: list[str]) -> None:
        self._process = subprocess.Popen(
            arguments,
            env=clean_environment(ETCDCTL_API="3"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        self._kill_timer = threading.Timer(SECONDS_MAX, self._process.kill)

    def read_line(self) -> str:
        """Return the next line, or an empty string when the process has ended.

        A process that runs too long is killed.
        """
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()

    def stays_silent(self) -> bool:
        """Return whether a process prints nothing for a moment. Call it before the first `read_line`."""
        return not select.select([self._process.stdout], [], [], 0.1)[0]

    def __enter__(self) -> RunningCommand:
        self._kill_timer.start()
        return self

    def __exit__(self, *ignored: object) -> None:
        self._kill_timer.cancel()
        with self._process:
            self._process.terminate()


@pytest.fixture(scope="module", params=[1, 3], ids=["one", "three"])
def cluster(
    candidate: Kind, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[MixedCluster]:
    directory = tmp_path_factory.mktemp(f"members-{request.param}")
    with MixedCluster(
        directory,
        [without_self_maintenance(candidate)] * request.param,
        flags=[f"--quota-backend-bytes={QUOTA_BYTES}"],
    ) as made:
        yield made


@pytest.fixture(params=["3.7", "3.5", "3.4"])
def etcdctl(cluster: MixedCluster, request: pytest.FixtureRequest) -> Etcdctl:
    program = etcdctl_programs().get(request.param)
    if program is None:
        pytest.skip(f"no etcdctl {request.param} on this machine")
    return Etcdctl(program, ",".join(member.endpoint for member in cluster.members))


def test_only_one_client_holds_a_lock(etcdctl: Etcdctl) -> None:
    with etcdctl.start("lock mutex") as holder:
        held_key = holder.read_line()
        assert held_key.startswith("mutex/")
        with etcdctl.start("lock mutex") as waiter:
            # The waiter has written its key, but prints nothing until the holder has released the lock.
            eventually(lambda: len(etcdctl("get --prefix mutex/ --keys-only").split()) == 2)
            assert waiter.stays_silent()
            holder.__exit__()
            waiter_key = waiter.read_line()
            assert waiter_key.startswith("mutex/")
            assert waiter_key != held_key
    eventually(lambda: etcdctl("get --prefix mutex/ --keys-only") == "")
    assert etcdctl("lock mutex -- sh -c 'echo $ETCD_LOCK_KEY'").startswith("mutex/")
    code = 1 if "3.4" in etcdctl("version") else 3
    assert "exit status 3" in etcdctl("lock mutex -- sh -c 'exit 3'", code=code)


def test_next_candidate_is_elected_when_the_leader_leaves(etcdctl: Etcdctl) -> None:
    with etcdctl.start("elect -l chair") as listener, etcdctl.start("elect chair first") as first:
        assert first.read_line().startswith("chair/")
        assert first.read_line() == "first"
        assert listener.read_line().startswith("chair/")
        assert listener.read_line() == "first"
        with etcdctl.start("elect chair second") as second:
            eventually(lambda: len(etcdctl("get --prefix chair/ --keys-only").split()) == 2)
            assert second.stays_silent()
            first.__exit__()
            assert second.read_line().startswith("chair/")
            assert second.read_line() == "second"
            assert listener.read_line().startswith("chair/")
            assert listener.read_line() == "second"


def test_make_mirror_copies_keys_and_changes(etcdctl: Etcdctl, candidate: Kind, tmp_path: Path) -> None:
    etcdctl("del --prefix source/")
    for number in range(5):
        etcdctl(f"put source/{number} before")
    with MixedCluster(tmp_path, [candidate]) as target:
        endpoint = target.members[0].endpoint
        mirrored = Etcdctl(etcdctl.program, endpoint)
        line = f"make-mirror --prefix source/ --dest-prefix target/ {endpoint}"
        with etcdctl.start(line):
            eventually(lambda: len(mirrored("get --prefix target/ --keys-only").split()) == 5)
            etcdctl("put source/0 after")
            etcdctl("del source/1")
            eventually(lambda: mirrored("get target/0 --print-value-only").strip() == "after")
            eventually(lambda: mirrored("get target/1") == "")


def test_watch_from_the_revision_of_a_read_misses_nothing(etcdctl: Etcdctl) -> None:
    """Tools like confd read, watch from the revision of that read, and read again."""
    etcdctl("put config/a 1")
    read = json.loads(etcdctl("get --prefix config/ -w json"))
    revision = read["header"]["revision"]
    etcdctl("put config/a 2")  # between reading and watching
    with etcdctl.start(f"watch --prefix config/ --rev={revision + 1}") as watch:
        assert [watch.read_line() for _ in range(3)] == ["PUT", "config/a", "2"]
        etcdctl("del config/a")
        assert [watch.read_line() for _ in range(2)] == ["DELETE", "config/a"]
    assert etcdctl("get config/a") == ""


def test_snapshot_is_saved_and_restored(etcdctl: Etcdctl, cluster: MixedCluster, tmp_path: Path) -> None:
    etcdctl("put kept in-the-snapshot")
    single = Etcdctl(etcdctl.program, cluster.members[-1].endpoint)
    saved = tmp_path / "saved.db"
    single(f"snapshot save {saved}")
    # Since etcd 3.6 these commands are in etcdutl.
    files = single if "3.7" not in single("version") else Etcdctl(reference_program("etcdutl"))
    status = json.loads(files(f"snapshot status {saved} -w json"))
    with Client(cluster.members[-1].endpoint) as client:
        assert 0 < status["revision"] <= client.revision()
    assert status["totalKey"] > 0
    files(f"snapshot restore {saved} --data-dir {tmp_path / 'restored'}")
    assert (tmp_path / "restored" / "member" / "snap" / "db").exists()


def defragment_all(etcdctl: Etcdctl, cluster: MixedCluster) -> bool:
    """Defragment all members; return whether every database has shrunk.

    It takes several attempts, because members finish their compaction at different times.
    """
    etcdctl("defrag")
    return all(cluster.status(member).dbSize < QUOTA_BYTES // 2 for member in cluster.members)


def test_writes_succeed_after_a_nospace_alarm_is_disarmed(etcdctl: Etcdctl, cluster: MixedCluster) -> None:
    with Client(cluster.members[0].endpoint) as client:
        for number in range(60):
            if "NOSPACE" in etcdctl("alarm list"):
                break
            with contextlib.suppress(grpc.RpcError):  # the last put is refused because of the alarm
                client.put(b"filler/%d" % number, b"x" * 1_000_000)
    eventually(lambda: "NOSPACE" in etcdctl("alarm list"))
    assert "etcdserver: mvcc: database space exceeded" in etcdctl("put more x", code=1)
    etcdctl("del --prefix filler/")
    revision = json.loads(etcdctl("get nothing -w json"))["header"]["revision"]
    etcdctl(f"compaction --physical {revision}")
    eventually(lambda: defragment_all(etcdctl, cluster))
    if "alarm:NOSPACE" not in etcdctl("alarm disarm"):  # on a slow machine, the members are faster
        assert any("cleared this member's NOSPACE" in one.log_tail(200) for one in cluster.members)
    eventually(lambda: etcdctl("alarm list") == "")
    etcdctl("put more x")


def test_move_leader_changes_the_leader(etcdctl: Etcdctl, cluster: MixedCluster) -> None:
    if len(cluster.members) == 1:
        identity = cluster.id_of(cluster.members[0])
        assert "bad leader transferee" in etcdctl(f"move-leader {identity + 1:x}", code=1)
        assert f"to {identity:x}" in etcdctl(f"move-leader {identity:x}")
        return
    for target in cluster.members:
        if target is not cluster.leader():
            printed = etcdctl(f"move-leader {cluster.id_of(target):x}")
            assert "Leadership transferred from" in printed
            eventually(lambda member=target: cluster.leader() is member)


@pytest.mark.explore
@pytest.mark.timeout(400)
@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("version", ["3.5", "3.4"])
def test_check_datascale_passes(candidate: Kind, tmp_path: Path, version: str, members: int) -> None:
    """etcdctl judges the memory usage by the server's metrics.

    Its keys are as long as its values, and since 3.5.16 their tombstones remain until the next compaction.
    The small quota of the other tests would not suffice.
    """
    program = etcdctl_programs().get(version)
    if program is None:
        pytest.skip(f"no etcdctl {version} on this machine")
    with MixedCluster(tmp_path, [candidate] * members) as cluster:
        etcdctl = Etcdctl(program, ",".join(member.endpoint for member in cluster.members))
        for _ in range(2):
            printed = etcdctl("check datascale --load=s --auto-compact --auto-defrag", seconds_max=150)
            assert "PASS: " in printed


@pytest.mark.explore
@pytest.mark.timeout(200)
@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("program", ["etcdctl 3.5", "etcdctl 3.4", "etcdpyctl"])
def test_check_perf_passes(candidate: Kind, tmp_path: Path, program: str, members: int) -> None:
    """The small load is 150 puts per second for a minute. No put may take longer than half a second."""
    programs = {f"etcdctl {version}": path for version, path in etcdctl_programs().items()}
    programs["etcdpyctl"] = str(Path(sys.executable).parent / "etcdpyctl")
    if program not in programs:
        pytest.skip(f"no {program} on this machine")
    with MixedCluster(tmp_path, [candidate] * members) as cluster:
        etcdctl = Etcdctl(programs[program], ",".join(member.endpoint for member in cluster.members))
        printed = etcdctl("check perf --auto-compact --auto-defrag", seconds_max=150)
        assert re.findall("^(PASS: [A-Z][a-z]+|PASS|FAIL.*)", printed.replace("\r", "\n"), re.MULTILINE) == [
            "PASS: Throughput",
            "PASS: Slowest",
            "PASS: Stddev",
            "PASS",
        ], printed
        assert etcdctl("get --prefix --keys-only /etcdctl-check-perf/") == ""
