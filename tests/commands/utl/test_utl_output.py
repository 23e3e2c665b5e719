"""Output, errors and exit codes of `etcdpyutl` equal those of etcdutl.

Log lines are compared only in `test_restore_logs_the_same_steps_as_etcdutl`. Help pages that list commands or
flags of only one program are not compared.
"""

import fcntl
import json
import re
import shlex
import shutil
import threading
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.storage.bolt import write_snapshot
from tests.support.client import Client
from tests.support.server import Server

from .conftest import Utl, read_content

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

    from .conftest import Result, StoppedServer

pytestmark = pytest.mark.release


SAME_OUTPUT = """
snapshot status {good}
snapshot status {good} -w json
snapshot status -w table {good}
--write-out=fields snapshot status {good}
-wjson snapshot status {good}
snap st {good}
--timeout 1s snapshot status {good}
snapshot status {undigested}
snapshot status {good} -w protobuf
snapshot status {good} -w nonsense
snapshot status
snapshot status one two
snapshot status .
snapshot status absent
snapshot status absent -w nonsense
snapshot
snapshot nonsense
snapshot status --help
help snapshot
nonsense
list-bucket .
defrag
defrag --help
defrag --data-dir absent
snapshot status --help=perhaps
snapshot status --data-dir
snapshot status --timeout x
snapshot status -x
snapshot status -w
snapshot restore
snapshot restore --data-dir new
snapshot restore {good} {good} --data-dir new
snapshot restore {good} --data-dir full
snapshot restore {good} --data-dir {text}
snapshot restore {good} --data-dir new --wal-dir full
snapshot restore {good} --data-dir new --name other
snapshot restore {good} --data-dir new --initial-cluster default=host
snapshot restore {good} --data-dir new --initial-advertise-peer-urls http://localhost:2381
snapshot restore {good} --data-dir new --initial-advertise-peer-urls nonsense
snapshot restore {good} --data-dir new --mark-compacted
snapshot restore {good} --data-dir new --bump-revision 5
snapshot restore {damaged} --data-dir new
snapshot restore {undigested} --data-dir new
snapshot restore absent --data-dir new
hashkv
hashkv one two
hashkv absent
hashkv --help
hashkv {good} --rev x
migrate
migrate --help
migrate --data-dir absent
migrate --data-dir absent --target-version 3
migrate --data-dir absent --target-version 3.4
migrate --data-dir absent --target-version 3.x
migrate --data-dir absent --target-version 3.6
version --help
"""

# Commands for the data directory `data` and for `snapshot.db`, both from the same server.
SESSION = """
snapshot status snapshot.db
snapshot status snapshot.db -w table
snapshot restore snapshot.db --bump-revision 0
snapshot restore snapshot.db --bump-revision 0
snapshot restore snapshot.db --bump-revision 0 --name new --initial-cluster new=http://localhost:2380
snapshot restore snapshot.db --data-dir later --bump-revision 1000 --mark-compacted
hashkv snapshot.db
hashkv snapshot.db -w json
hashkv snapshot.db -w fields
hashkv snapshot.db -w table
hashkv snapshot.db -w protobuf
hashkv snapshot.db --rev 1
hashkv snapshot.db --rev 100000
hashkv default.etcd/member/snap/db
hashkv new.etcd/member/snap/db
hashkv later/member/snap/db
snapshot status data/member/snap/db
snapshot status data/member/snap/db -w json
hashkv data/member/snap/db
defrag --data-dir data
defrag --data-dir data --timeout 1s
hashkv data/member/snap/db
snapshot status data/member/snap/db
migrate --data-dir data --target-version 3.7
migrate --data-dir data --target-version 3.8
migrate --data-dir data --target-version 3.6
migrate --data-dir data --target-version 3.6
snapshot status data/member/snap/db
migrate --data-dir data --target-version 3.5
snapshot status data/member/snap/db
migrate --data-dir data --target-version 3.9 --force
snapshot status data/member/snap/db -w fields
migrate --data-dir data --target-version 3.7
migrate --data-dir data --target-version 3.7 --force
hashkv data/member/snap/db
"""
# The databases of etcd and etcdpy have different sizes. `SAME_OUTPUT` compares the sizes of snapshots.
SIZE = re.compile(r"(?<=, )[\d.]+ [kM]?B(?=, )|(?<=\"Size\" : )\d+")


@pytest.fixture(scope="module")
def files(etcd_server: StoppedServer, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """A snapshot and damaged copies of it."""
    directory = tmp_path_factory.mktemp("files")
    good = etcd_server.snapshot.read_bytes()
    damaged = bytearray(good)
    damaged[good.index(b"x" * 1_000)] ^= 1  # in a value, where only the digest detects it
    contents = {
        "good": good,
        "damaged": bytes(damaged),
        "undigested": good[:-32],
        "short": good[:1_000],
        "text": b"This is no database, only a text of some length that ends soon.",
    }
    for name, data in contents.items():
        (directory / name).write_bytes(data)
    return {name: directory / name for name in contents}


@pytest.mark.parametrize("line", SAME_OUTPUT.strip().splitlines())
def test_output_equals_etcdutl(line: str, files: dict[str, Path], utl: Utl) -> None:
    (utl.directory / "full").mkdir()
    (utl.directory / "full" / "file").touch()
    arguments = shlex.split(line.format_map(files))
    ours = utl.run(*arguments)
    assert sorted(path.name for path in utl.directory.iterdir()) == ["full"]
    theirs = utl.run_etcdutl(*arguments)

    assert comparable(ours) == comparable(theirs)


@pytest.mark.parametrize("name", ["text", "short"])
def test_error_for_an_invalid_file_continues_that_of_etcdutl(
    name: str, files: dict[str, Path], utl: Utl
) -> None:
    ours, theirs = (run("snapshot", "status", files[name]) for run in (utl.run, utl.run_etcdutl))
    assert (ours.code, ours.output) == (theirs.code, theirs.output)
    assert ours.error_text.startswith(theirs.error_text.rstrip() + ": ")


def comparable(run: Result) -> tuple[int, str, str]:
    output, complaint = (text.replace("etcdpyutl", "etcdutl") for text in (run.output, run.error_text))
    # etcdutl prints a hash as 32 decimal numbers, and etcdpyutl in hexadecimal.
    complaint = re.sub(
        r"\[((?:\d+ ){31}\d+)]", lambda found: bytes(map(int, found[1].split())).hex(), complaint
    )
    return run.code, output, complaint


@pytest.mark.parametrize("origin", ["etcd", "etcdpy"])
def test_output_of_a_session_equals_etcdutl(
    origin: str, etcd_server: StoppedServer, etcdpy_server: StoppedServer, tmp_path: Path
) -> None:
    """Run the same commands with both programs, each on its own copy of the files."""
    member = etcd_server if origin == "etcd" else etcdpy_server
    data = member.server.data_directory
    if origin == "etcdpy":
        Utl(tmp_path).run_ok("export", f"--from={data}", "--data-dir=exported")
        data = tmp_path / "exported"
    programs = []
    for name in ("ours", "theirs"):
        directory = tmp_path / name
        shutil.copytree(data, directory / "data")
        shutil.copy(member.snapshot, directory / "snapshot.db")
        programs.append(Utl(directory))
    ours, theirs = programs
    for line in SESSION.strip().splitlines():
        runs = [run(*shlex.split(line)) for run in (ours.run, theirs.run_etcdutl)]
        for run in runs:
            run.output = SIZE.sub("SIZE", run.output)
        assert comparable(runs[0]) == comparable(runs[1]), line


def test_restore_logs_the_same_steps_as_etcdutl(files: dict[str, Path], tmp_path: Path) -> None:
    arguments = (
        "snapshot", "restore", files["good"], "--name=one", "--bump-revision=9", "--mark-compacted",
        "--initial-cluster=one=http://localhost:2380,two=http://localhost:2381",
    )  # fmt: skip
    notes = []
    for name in ("run", "run_etcdutl"):
        (tmp_path / name).mkdir()
        done = getattr(Utl(tmp_path / name), name)(*arguments)
        assert done.code == 0, done.errors
        notes.append([note for note in done.log_messages if not note.startswith("Trimming membership")])
    assert notes[0] == notes[1]
    assert len(notes[0]) == 6


@pytest.mark.parametrize("size", [0, 1, 9, 10, 2_000, 60_000, 1_500_000])
def test_sizes_are_formatted_as_by_etcdutl(utl: Utl, size: int) -> None:
    path = utl.directory / "file"
    buckets = dict.fromkeys(b"key meta".split(), list)
    record = KeyValue(key=b"key", value=b"x" * size).SerializeToString()
    buckets[b"key"] = lambda: [((1).to_bytes(8, "big") + b"_" + bytes(8), record)]
    with path.open("wb") as file:
        write_snapshot(file, buckets)
    assert utl.run_ok("snapshot", "status", path) == utl.run_etcdutl("snapshot", "status", path).output


def test_version(utl: Utl) -> None:
    name, api = utl.run_ok("version").splitlines()
    assert name.startswith("etcdpyutl version: ")
    assert api == "API version: 3.7"


def test_help_lists_all_commands(utl: Utl) -> None:
    listed = [line.split()[0] for line in utl.run_ok().splitlines() if line.startswith("  ")]
    commands = [
        "backup",
        "completion",
        "defrag",
        "export",
        "hashkv",
        "help",
        "import",
        "link",
        "migrate",
        "recover",
        "recover-cluster",
        "salvage",
        "snapshot",
        "verify",
        "version",
    ]
    assert listed[1 : 1 + len(commands)] == commands


@pytest.mark.parametrize("value", ["-1", "x", str(2**64)])
def test_invalid_number_is_refused(utl: Utl, value: str) -> None:
    done = utl.run("snapshot", "restore", "file", "--data-dir=new", f"--bump-revision={value}")
    assert done.code == 1
    first = done.error_text.splitlines()[0]
    complaint = (
        f'invalid argument "{value}" for "--bump-revision" flag: strconv.ParseUint: parsing "{value}": '
    )
    assert first.startswith(f"Error: {complaint}")


def hash_file(utl: Utl, path: Path, revision: int = 0) -> tuple[int, int, int]:
    found = json.loads(utl.run_ok("hashkv", path, f"--rev={revision}", "-w", "json"))
    return found["hash"], found["compactRevision"], found["hashRevision"]


def test_hashkv_of_snapshots_and_databases(
    etcd_server: StoppedServer, etcdpy_server: StoppedServer, utl: Utl
) -> None:
    for member in (etcd_server, etcdpy_server):
        text = member.read_content
        expected = (text.hash, text.compact_revision, text.revision)
        assert hash_file(utl, member.snapshot) == expected
        assert hash_file(utl, member.server.data_directory / "member" / "snap" / "db") == expected
        row = f"{text.hash}, {text.revision}, {text.compact_revision}\n"
        assert utl.run_ok("hashkv", member.snapshot) == row


def test_hashkv_at_older_revisions(reference: Kind, utl: Utl) -> None:
    """There are tombstones before, at and after the compacted revision.

    The server reports the expected hashes.
    """
    with Server(reference, utl.directory) as server, Client(server.endpoint) as client:
        for number in range(30):
            client.put(b"key%d" % (number % 7), b"%d" % number)
            if number % 5 == 0:
                client.delete(b"key%d" % (number % 3))
        revision = client.revision()
        client.call(pb.CompactionRequest(revision=20, physical=True))
        hashes = {one: client.hash_kv(one).hash for one in range(21, revision + 1)}
        server.stop()
        path = server.data_directory / "member" / "snap" / "db"
    assert {one: hash_file(utl, path, one) for one in hashes} == {
        one: (answer, 20, one) for one, answer in hashes.items()
    }
    assert hash_file(utl, path) == (hashes[revision], 20, revision)
    for one, word in ((3, "compacted"), (revision + 1, "future")):
        done = utl.run("hashkv", path, f"--rev={one}")
        assert (done.code, done.output) == (1, "")
        assert word in done.error_text


def test_defrag_shrinks_the_database(candidate: Kind, utl: Utl) -> None:
    server = Server(candidate, utl.directory)
    database = server.data_directory / "member" / "snap" / "db"
    with server:
        with Client(server.endpoint) as client:
            for number in range(40):
                client.put(b"key%d" % number, bytes((number,)) * 100_000)
            client.call(pb.HashRequest())  # flushes the database
            client.delete(b"key", b"kez")
            client.call(pb.CompactionRequest(revision=client.revision(), physical=True))
            client.put(b"small", b"1")
            expected = client.hash_kv()
        busy = utl.run("defrag", f"--data-dir={server.data_directory}", "--timeout=100ms")
        assert busy.code == 1
        assert "in use" in busy.error_text
        server.stop()
        before = database.stat().st_size
        assert utl.run_ok("defrag", f"--data-dir={server.data_directory}") == ""
        assert database.stat().st_size < before / 4
        server.start()
        with Client(server.endpoint) as client:
            assert client.hash_kv().hash == expected.hash


def test_etcd_starts_on_defragmented_and_migrated_database(
    etcd_server: StoppedServer, reference: Kind, utl: Utl
) -> None:
    server = Server(reference, utl.directory)
    server.client_port, server.peer_port = etcd_server.server.client_port, etcd_server.server.peer_port
    shutil.copytree(etcd_server.server.data_directory, server.data_directory)
    database = server.data_directory / "member" / "snap" / "db"
    before = database.stat().st_size
    utl.run_ok("defrag", f"--data-dir={server.data_directory}")
    assert database.stat().st_size < before
    assert database.stat().st_mode & 0o777 == 0o600
    utl.run_ok("migrate", f"--data-dir={server.data_directory}", "--target-version=3.6")
    with server, Client(server.endpoint) as client:
        assert read_content(client) == etcd_server.read_content
        busy = utl.run("hashkv", database, "--timeout=100ms")
        assert (busy.code, busy.output) == (1, "")
        assert "in use by another process" in busy.error_text
        server.stop()


def test_timeout_waits_for_the_member_to_stop(etcdpy_server: StoppedServer, utl: Utl) -> None:
    """A timeout of 0 means no limit."""
    database = etcdpy_server.server.data_directory / "member" / "snap" / "db"
    lock = database.parent.parent / "lock"
    for timeout in ("--timeout=1m", "--timeout=0"):
        with lock.open() as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            release = threading.Timer(0.2, fcntl.flock, [held, fcntl.LOCK_UN])
            release.start()
            assert utl.run_ok("hashkv", database, timeout)
            release.join()


def test_status_of_database_equals_that_of_its_snapshot(etcdpy_server: StoppedServer, utl: Utl) -> None:
    found = [
        json.loads(utl.run_ok("snapshot", "status", path, "-w=json"))
        for path in (etcdpy_server.snapshot, etcdpy_server.server.data_directory / "member" / "snap" / "db")
    ]
    keys = ("revision", "totalKey", "version")
    assert [found[0][key] for key in keys] == [found[1][key] for key in keys]
    assert found[0]["totalKey"] == len(etcdpy_server.read_content.keys)
