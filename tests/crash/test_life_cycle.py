"""One life cycle on each kind of machine: start, write, kill, defragment, save, inspect, restore, import."""

import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from etcdpy.client import Client
from etcdpy.testing.cluster import MemberFailed
from tests.crash.preloading import built_library
from tests.support.programs import Kind, etcdpy_command
from tests.support.server import Server
from tests.support.tiers import needs

pytestmark = pytest.mark.release
needs_root = needs(lambda: "" if sys.platform == "linux" and os.geteuid() == 0 else "needs root on Linux")

COPIES = ("first", "restored", "exported", "imported", "salvaged", "replayed")
MOUNT = 'for one; do mkdir -p "$one"; mount -t tmpfs -o mode=700 none "$one"; mkdir "$one/lost+found"; done'
# Python would try each of these as its temporary directory. The working directory becomes `/`.
READ_ONLY = """mount --bind "$1" "$1"
for one in /tmp /var/tmp /dev/shm; do mount --rbind $one $one; mount -o remount,bind,ro $one; done
mount -o remount,bind,ro /"""


class Machine:
    """Runs members and tools below `place`, each behind the words of `prefix`."""

    def __init__(self, place, prefix=(), *, has_wal_dir=False):
        self.place, self.prefix, self.has_wal_dir = place, prefix, has_wal_dir

    def data(self, name):
        return self.place / name / "data"

    def wal(self, name, flag="wal-dir"):
        return [f"--{flag}={self.place / name / 'wal'}"] if self.has_wal_dir else []

    def target(self, name):
        return [f"--data-dir={self.data(name)}", *self.wal(name)]

    def run(self, program, *arguments, fails=False):
        command = [
            *self.prefix,
            sys.executable,
            "-m",
            f"etcdpy.commands.{program}.main",
            *map(str, arguments),
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        assert bool(done.returncode) == fails, done.stderr
        return done.stderr

    def server(self, name, *flags):
        place = self.place / name
        # Standard output may be closed.
        flags = [*self.wal(name), f"--log-outputs={place / 'server.log'}", *flags]
        return Server(Kind("etcdpy", (*self.prefix, *etcdpy_command())), place, flags)


@contextmanager
def mounts(script, *arguments):
    """Yield the prefix for commands in a new mount namespace, which `script` has prepared."""
    command = ["unshare", "--mount", "sh", "-ec", f"{script}; echo ready; read end", "sh", *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        yield ("nsenter", f"--mount=/proc/{holder.pid}/ns/mnt", "env", "-u", "TMPDIR")


@pytest.fixture(scope="module")
def rules(tmp_path_factory):
    library = built_library("file_systems", tmp_path_factory.mktemp("library"))
    return lambda name: ("env", f"LD_PRELOAD={library}", f"FILE_SYSTEM={name}")


def live(machine):
    run, first, snapshot = machine.run, machine.data("first"), machine.place / "saved" / "snapshot"
    archive = f"file://{machine.place}/archive"
    snapshot.parent.mkdir(exist_ok=True)
    subprocess.run([*machine.prefix, "mkdir", "-p", machine.place / "archive"], check=True)
    server = machine.server("first", f"--backup-url={archive}", f"--audit-log-path={snapshot.parent}/audit")
    endpoint = f"--endpoints={server.endpoint}"
    with server, Client(server.endpoint, timeout=60) as client:
        client.put("before", "the kill")
    with server, Client(server.endpoint, timeout=60) as client:
        run("ctl", endpoint, "--command-timeout=60s", "defrag")
        client.put("after", "the defragmentation")
        run("ctl", endpoint, "snapshot", "save", snapshot)
        run("utl", "verify", first, *machine.wal("first"), "--timeout=1ms", fails=True)
        run("ctl", endpoint, "backup", "now")
        server.stop()
    run("utl", "defrag", f"--data-dir={first}")
    run("utl", "verify", first, *machine.wal("first"))
    run("utl", "snapshot", "status", snapshot)
    run("utl", "hashkv", first / "member/snap/db")
    run("utl", "snapshot", "restore", snapshot, *machine.target("restored"))
    run("utl", "backup", "restore", archive, *machine.target("replayed"))
    run("utl", "salvage", first, *machine.wal("first", "from-wal-dir"), *machine.target("salvaged"))
    run(
        "utl", "export", f"--from={first}", *machine.wal("first", "from-wal-dir"), *machine.target("exported")
    )
    exported = machine.data("exported")
    run("utl", "defrag", f"--data-dir={exported}")
    run(
        "utl",
        "import",
        f"--from={exported}",
        *machine.wal("exported", "from-wal-dir"),
        *machine.target("imported"),
    )
    run("utl", "recover", first, archive, *machine.target("first"), "--in-place")
    with ExitStack() as stack:
        for name in ("first", "restored", "replayed", "salvaged", "imported"):
            server = stack.enter_context(machine.server(name))
            client = stack.enter_context(Client(server.endpoint, timeout=60))
            assert client.get("before").value == b"the kill", name
            assert client.get("after").value == b"the defragmentation", name


@pytest.mark.parametrize("name", ["nfs", "smb", pytest.param("sandbox", marks=pytest.mark.release)])
def test_under_the_rules_of_a_file_system(tmp_path, rules, name):
    live(Machine(tmp_path, rules(name)))
    assert not list(tmp_path.glob("*/data/**/*tmp*"))


@needs_root
@pytest.mark.parametrize(
    "directories",
    [
        "data wal",
        pytest.param("data data/member data/member/snap data/member/wal", marks=pytest.mark.release),
    ],
)
def test_on_mount_points_below_a_read_only_root(tmp_path, directories):
    points = [f"{name}/{one}" for name in COPIES for one in directories.split()] + ["saved", "archive"]
    with mounts(f'{READ_ONLY}; cd "$1"; shift; {MOUNT}', tmp_path, *points) as prefix:
        live(Machine(tmp_path, prefix, has_wal_dir="wal" in directories.split()))


def test_with_closed_standard_streams(tmp_path):
    live(Machine(tmp_path, ("sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh")))


def test_a_file_system_without_shared_maps_holds_a_snapshot_but_no_database(tmp_path, rules):
    usual, direct = Machine(tmp_path, rules("sandbox")), Machine(tmp_path, rules("direct"))
    with usual.server("first") as server:
        usual.run("ctl", f"--endpoints={server.endpoint}", "snapshot", "save", tmp_path / "snapshot")
    direct.run("utl", "snapshot", "status", tmp_path / "snapshot")
    cause = "member/snap/db: its file system has no shared memory maps"
    assert cause in direct.run("utl", "verify", usual.data("first"), fails=True)
    assert cause in direct.run("utl", "hashkv", usual.data("first") / "member/snap/db", fails=True)
    with pytest.raises(MemberFailed, match=cause):
        direct.server("first").start()


def test_a_file_system_without_locks_is_not_taken_for_a_running_member(tmp_path, rules):
    with pytest.raises(MemberFailed, match="member/lock: the file system cannot lock this file"):
        Machine(tmp_path, rules("nolock")).server("first").start()
