"""After a failure, `etcdpyutl` leaves no directory that a server would accept, and no changed files."""

import json
import shutil
from typing import TYPE_CHECKING

import pytest

from etcdpy.operations.offline.data_directory import STAGING_NAME, create_data_directory, resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.bolt import BoltFile, write_file, write_snapshot
from tests.support.tiers import sized

if TYPE_CHECKING:
    from pathlib import Path

    from .conftest import StoppedServer, Utl

pytestmark = pytest.mark.release


STEPS_MIN, STEPS_MAX = 10, 60
NAMES = b"alarm auth authRoles authUsers cluster key lease members members_removed meta".split()


@pytest.mark.parametrize("size_bytes", [0, 4_096, 200_000, 2_000_000])
@pytest.mark.parametrize("verb", ["restore", "import", "export"])
def test_full_disk_leaves_no_files(
    etcd_server: StoppedServer, etcdpy_server: StoppedServer, utl: Utl, verb: str, size_bytes: int
) -> None:
    commands = {
        "restore": ("snapshot", "restore", etcd_server.snapshot),
        "import": ("import", f"--from={etcd_server.server.data_directory}"),
        "export": ("export", f"--from={etcdpy_server.server.data_directory}"),
    }
    target = utl.directory / "outer" / "new"
    done = utl.run_in_subprocess(*commands[verb], f"--data-dir={target}", file_bytes_max=size_bytes)
    assert done.code == 1, done.errors
    assert done.error_text.startswith("Error: ")
    assert "Traceback" not in done.errors
    assert "large" in done.error_text.lower() or "disk full" in done.error_text
    assert not target.parent.exists()


def test_separate_wal_directory(etcd_server: StoppedServer, utl: Utl) -> None:
    new, log = utl.directory / "new", utl.directory / "log"
    arguments = ("snapshot", "restore", etcd_server.snapshot, f"--data-dir={new}", f"--wal-dir={log}")
    log.mkdir()
    failed = utl.run_in_subprocess(*arguments, file_bytes_max=4_096)
    assert failed.code == 1
    assert not new.exists()
    assert list(log.iterdir()) == []
    utl.run_ok(*arguments)
    assert wal.exists(log)
    assert sorted(path.name for path in new.rglob("*") if path.is_file()) == [
        "0000000000000001-0000000000000001.snap",
        "db",
    ]


def test_leftovers_of_a_killed_run_are_removed(etcd_server: StoppedServer, utl: Utl) -> None:
    new = utl.directory / "new"
    interrupted = create_data_directory(resolve_layout(str(new), ""))
    assert interrupted.__enter__().snap_dir.is_dir()
    assert not (new / "member").exists()
    interrupted.__exit__(KeyboardInterrupt, KeyboardInterrupt(), None)
    assert not new.exists()
    (new / STAGING_NAME / "member" / "snap").mkdir(parents=True)
    (new / STAGING_NAME / "member" / "snap" / "db").write_bytes(b"half")
    utl.run_ok("snapshot", "restore", etcd_server.snapshot, f"--data-dir={new}")
    assert [path.name for path in new.iterdir()] == ["member"]


# Forks a process for each step, because starting a new one takes half a second.
CRASH_SCRIPT = """
import os, sys
from etcdpy.commands.utl.main import main

def crash_at(step, target):
    left = step
    def count(event, arguments):
        nonlocal left
        if event in ("open", "os.mkdir", "os.rename", "os.remove", "os.rmdir"):
            if any(str(argument).startswith(target) for argument in arguments[:2]):
                left -= 1
                if left == 0:
                    os._exit(9)
    sys.addaudithook(count)

for step in range(1, int(sys.argv[1])):
    target = f"{sys.argv[2]}/{step}"
    child = os.fork()
    if not child:
        crash_at(step, target)
        os._exit(main(["snapshot", "restore", sys.argv[3], f"--data-dir={target}"]))
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code != 9:
        sys.stdout.write(str(step))
        sys.exit(code)
"""


def test_directory_is_complete_or_absent_after_a_crash_at_any_step(utl: Utl) -> None:
    """The process ends at its n-th change of the target directory, for every n.

    Where it leaves no member, the short form repeats the restore only for every fourth n.
    """
    snapshot = write_invalid_snapshot({}, utl.directory / "snapshot")
    done = utl.run_script(CRASH_SCRIPT, STEPS_MAX, utl.directory, snapshot)
    assert done.code == 0, done.errors
    steps = int(done.output)
    assert STEPS_MIN < steps < STEPS_MAX
    for step in range(1, steps + 1):
        target = utl.directory / str(step)
        if not (target / "member").exists():
            assert step < steps
            if step % sized(4, 1):
                continue
            utl.run_ok("snapshot", "restore", snapshot, f"--data-dir={target}")
        check_complete(target)
    assert [path.name for path in target.iterdir()] == ["member"]


def check_complete(target: Path) -> None:
    member = read_member(resolve_layout(str(target), ""))
    assert (member.snapshot_index, member.hard_state.commit) == (1, 1)
    backend = Backend.open(target / "member" / "snap" / "db")
    try:
        assert (backend.consistent_index, backend.consistent_term) == (1, 1)
        assert len(list(backend.items(Bucket.MEMBERS))) == 1
    finally:
        backend.abandon()


def test_existing_files_are_not_changed(etcd_server: StoppedServer, utl: Utl) -> None:
    new = utl.directory / "new"
    new.mkdir()
    (new / "file").write_text("mine")
    for command in (
        ("snapshot", "restore", etcd_server.snapshot),
        ("import", f"--from={etcd_server.server.data_directory}"),
    ):
        done = utl.run(*command, f"--data-dir={new}")
        assert (done.code, done.error_text) == (
            1,
            f'Error: data-dir "{new}" not empty or could not be read\n',
        )
    assert [path.name for path in new.iterdir()] == ["file"]


def write_invalid_snapshot(
    records: dict[bytes, dict[bytes, bytes]], path: Path, *, digest: bool = True
) -> Path:
    """Write a valid bbolt file with incomplete or invalid records."""
    sources = {name: (lambda name=name: sorted(records.get(name, {}).items())) for name in NAMES}
    with path.open("wb") as file:
        (write_snapshot if digest else write_file)(file, sources)
    return path


@pytest.mark.parametrize("meta", [{}, {b"finishedCompactRev": b""}])
def test_hashkv_of_a_store_without_keys(utl, meta):
    path = write_invalid_snapshot({b"meta": meta}, utl.directory / "snapshot")
    assert utl.run_ok("hashkv", path) == f"1084519789, 1, {0 if meta else -1}\n"


@pytest.mark.parametrize(
    ("bucket", "key", "value", "text"),
    [
        (b"key", b"short", b"", "5 bytes"),
        (b"key", (1).to_bytes(8, "big") + b"_" + bytes(8), b"\xff\xff", "not a KeyValue"),
        (b"meta", b"consistent_index", b"123", "3 bytes"),
        (b"cluster", b"clusterVersion", b"new", "dotted-tri"),
    ],
)
def test_snapshot_with_invalid_records_is_refused(
    utl: Utl, bucket: bytes, key: bytes, value: bytes, text: str
) -> None:
    path = write_invalid_snapshot({bucket: {key: value}}, utl.directory / "snapshot")
    done = utl.run("snapshot", "restore", path, "--data-dir=new")
    if key == b"consistent_index":  # the restore replaces this value without reading it
        assert done.code == 0
        return
    assert done.code == 1
    assert text in done.error_text
    assert not (utl.directory / "new").exists()


def test_snapshot_with_damaged_pages_is_refused(etcd_server: StoppedServer, utl: Utl) -> None:
    data = bytearray(etcd_server.snapshot.read_bytes()[:-32])
    with BoltFile(bytes(data)) as reader:
        page_bytes, root = reader.meta.page_bytes, reader.meta.root
    data[root * page_bytes + 8] ^= 0xFF
    path = utl.directory / "damaged"
    path.write_bytes(data)
    for command in (("status", path), ("restore", path, "--skip-hash-check", "--data-dir=new")):
        done = utl.run("snapshot", *command)
        assert done.code == 1
        assert done.error_text.startswith("Error: ")
    assert not (utl.directory / "new").exists()


def test_unsuitable_directories_are_refused(
    etcd_server: StoppedServer, etcdpy_server: StoppedServer, utl: Utl
) -> None:
    theirs, ours = etcd_server.server.data_directory, etcdpy_server.server.data_directory
    copy = utl.directory / "copy"
    shutil.copytree(theirs, copy)
    for path in (copy / "member" / "wal").iterdir():
        path.unlink()
    cases = [
        ("import", utl.directory / "absent", "no such file or directory"),
        ("import", copy, "holds no log"),
        ("import", ours, "is a database of etcdpy already"),
        ("export", theirs, "is not a database of etcdpy"),
        ("export", utl.directory / "absent", "no such file or directory"),
    ]
    for verb, source, text in cases:
        done = utl.run(verb, f"--from={source}", "--data-dir=new")
        assert (done.code, done.output) == (1, "")
        assert text in done.error_text
        assert not (utl.directory / "new").exists()


def test_log_that_ends_before_the_database_is_refused(etcd_server: StoppedServer, utl: Utl) -> None:
    """A crash of a disk that ignores fsync can cause this.

    The member would have lost entries that it acknowledged.
    """
    copy = utl.directory / "copy"
    shutil.copytree(etcd_server.server.data_directory, copy)
    segment = max((copy / "member" / "wal").glob("*.wal"))
    whole = segment.read_bytes().rstrip(b"\0")
    segment.write_bytes(whole[: len(whole) // 3])
    done = utl.run("import", f"--from={copy}", "--data-dir=new")
    assert done.code == 1
    assert not (utl.directory / "new").exists()


@pytest.mark.parametrize(("version", "text"), [("new", json.dumps("new.0")), ("3.8", "not supported")])
def test_invalid_target_version_is_refused(
    etcdpy_server: StoppedServer, utl: Utl, version: str, text: str
) -> None:
    source = etcdpy_server.server.data_directory
    done = utl.run("export", f"--from={source}", "--data-dir=new", f"--target-version={version}")
    assert done.code == 1
    assert "target version" in done.error_text
    assert text in done.error_text
    assert not (utl.directory / "new").exists()


@pytest.mark.parametrize("arguments", [("defrag",), ("migrate", "--target-version=3.5")])
def test_full_disk_leaves_the_database_unchanged(
    etcd_server: StoppedServer, utl: Utl, arguments: tuple[str, ...]
) -> None:
    data = utl.directory / "data"
    shutil.copytree(etcd_server.server.data_directory, data)
    database = data / "member" / "snap" / "db"
    before, files = database.read_bytes(), sorted(database.parent.iterdir())
    done = utl.run_in_subprocess(*arguments, f"--data-dir={data}", file_bytes_max=100_000)
    assert done.code == 1, done.errors
    assert "file too large" in done.error_text
    assert "Traceback" not in done.errors
    assert database.read_bytes() == before
    assert sorted(database.parent.iterdir()) == files
