"""`--from-snapshot` reads what a restored member serves, and `rollback` brings it back."""

import gzip
import json
import shlex
import subprocess
import sys
from dataclasses import dataclass
lazy from pathlib import Path

import pytest

from etcdpy.client import Client, op, prefix, rpcs
from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl import find, flags, kv, listing
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.commands.ctl.files import dump
from etcdpy.commands.ctl.printer import FORMATS
from etcdpy.operations.invocation.errors import CommandError, NothingFound
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.key_values import encode_key_value
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.bolt import write_snapshot
from tests.commands.ctl.file_scene import PROGRAM
from tests.support.programs import BOTH_KINDS, clean_environment
from tests.support.server import Server

pytestmark = pytest.mark.land

COMMANDS = {"get": kv.get, "ls": listing.list_level, "find": find.find, "dump": dump.dump}
QUICK = ("--unsafe-no-fsync",)
COMPACTED = 5

SELECTIONS = [
    "/app/a",
    "/app/gone",
    "''",
    "/app/ --prefix",
    "'' --prefix",
    "/app/b --from-key",
    "/app/b /app/d",
    "/z /a",
]
GET_FLAGS = [
    *(
        f"--sort-by={target} --order={order} --limit=3"
        for target in kv.SORT_TARGETS
        for order in kv.SORT_ORDERS
    ),
    *(f"--rev={revision}" for revision in (-1, COMPACTED - 1, COMPACTED, 8, 11, 99)),
    *(f"--{bound}-{kind}-rev=6 --limit=2" for bound in ("min", "max") for kind in ("create", "mod")),
    *(
        "--keys-only",
        "--keys-only --sort-by=value",
        "--count-only -w fields",
        "--count-only --rev=7 -w fields",
    ),
    *(
        "--consistency=s",
        "--consistency=x",
        "--print-value-only -w simple",
        "--print-value-only",
        "--count-only",
    ),
]


@dataclass
class Saved:
    file: Path
    restored: Server


def write_history(client):
    for key, value in (
        ("a", "9"),
        ("b", "1"),
        ("a", "5"),
        ("gone", "0"),
        ("c/1", "5"),
        ("c/2", ""),
        ("b", "7"),
    ):
        client.put(f"/app/{key}", value)
    client.delete("/app/gone")
    client.txn(
        then=[op.put(b"/app/\xff\0", b"\xfe\n"), op.put("/app/" + "long" * 200, "3"), op.put("/", "2")]
    )
    lease = client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=9999)).ID
    client.call(rpcs.PUT, pb.PutRequest(key=b"/app/d", value=b"leased", lease=lease))
    client.put("/other", "the newest revision")
    client.compact(COMPACTED)


@pytest.fixture(scope="module", params=BOTH_KINDS)
def saved(request, candidate, tmp_path_factory):
    """A snapshot of etcdpy or etcd, and a member that is restored from it with the default flags."""
    directory = tmp_path_factory.mktemp("saved")
    file = directory / "backup.db"
    with (
        Server(request.getfixturevalue(request.param), directory / "old", QUICK) as old,
        Client(old.endpoint) as client,
    ):
        write_history(client)
        client.save_snapshot(file)
    restored = Server(candidate, directory / "new", QUICK)
    restore = ("snapshot", "restore", str(file), f"--data-dir={restored.data_directory}", "--bump-revision=0")
    subprocess.run(
        [sys.executable, "-m", "etcdpy.commands.utl.main", *restore], check=True, capture_output=True
    )
    with restored:
        yield Saved(file, restored)


@pytest.fixture
def read(capfdbinary, monkeypatch, tmp_path_factory):
    """A function that returns the output of a command, and its error. No temporary file may remain."""
    temporary = tmp_path_factory.mktemp("temporary")
    monkeypatch.setenv("TMPDIR", str(temporary))

    def run(line, *more):
        invocation = parse(ROOT, [*shlex.split(line), *more])
        failure = None
        try:
            COMMANDS[invocation.command.name](invocation.arguments, invocation.options)
        except CommandError as error:
            failure = str(error), error.code
        except NothingFound:
            failure = "nothing found"
        assert not list(temporary.iterdir())
        return capfdbinary.readouterr().out, failure

    return run


def differences(read, saved, lines):
    served = {
        line: read(line, f"--endpoints={saved.restored.endpoint}", "--command-timeout=60s") for line in lines
    }
    assert sum(bool(output) for output, _ in served.values()) > len(lines) // 3
    return [line for line in lines if read(line, f"--from-snapshot={saved.file}") != served[line]]


@pytest.mark.release
def test_get_prints_what_a_restored_member_prints(read, saved):
    lines = [f"get {keys} -w json" for keys in SELECTIONS]
    lines += [f"get /app/ --prefix -w json {more}" for more in GET_FLAGS]
    lines += [f"get /app/gone -w json {more}" for more in GET_FLAGS if "rev" in more]
    lines += [f"get /app/ --prefix -w {name} {more}" for name in FORMATS for more in ("", "--hex")]
    assert differences(read, saved, lines) == []
    assert [flag.name for flag in flags.GET if f"--{flag.name}" not in " ".join(lines)] == ["stream"]


@pytest.mark.release
def test_ls_find_and_dump_print_what_a_restored_member_prints(read, saved):
    lines = ["ls", "ls /app/ -w json", "ls /none", "find c/ -w json", "find --values ^5 /app/", "find none"]
    lines += ["find gone --rev=8", "dump ''", "dump /app/ --rev=8 -w json", "dump /app/ --rev=3"]
    assert differences(read, saved, lines) == []
    assert read("dump /app/ --rev=99", f"--from-snapshot={saved.file}")[1][0].endswith(
        "the snapshot is at 12"
    )


def test_packed_and_copied_files_are_read(read, saved, tmp_path):
    packed = tmp_path / "packed"
    packed.write_bytes(gzip.compress(saved.file.read_bytes()))
    copied = tmp_path / "copied"
    copied.write_bytes(saved.file.read_bytes()[:-32])
    assert read("get /app/a", f"--from-snapshot={packed}") == (b"/app/a\n5\n", None)
    assert read("get /app/a --skip-hash-check", f"--from-snapshot={copied}") == (b"/app/a\n5\n", None)
    assert "missing hash" in read("get /app/a", f"--from-snapshot={copied}")[1][0]


@pytest.mark.parametrize("line", ["get /app/a", "ls /app/", "find a /app/", "dump /app/"])
def test_a_damaged_file_prints_no_key(read, saved, tmp_path, line):
    data = saved.file.read_bytes()
    file = tmp_path / "damaged"
    for content, problem in (
        (data.replace(b"the newest", b"the oldest"), "expected sha256"),
        (data[: len(data) // 2], "is truncated"),
        (b"", "is empty"),
    ):
        file.write_bytes(content)
        output, (error, _) = read(line, f"--from-snapshot={file}")
        assert (output, problem in error) == (b"", True), error


@pytest.mark.parametrize("record", [b"\x0a\x7f", b"\x10\x01"], ids=["cut off", "without a key"])
def test_a_malformed_record_is_not_taken_for_another_key(read, tmp_path, record):
    values = [encode_key_value(b"a", 2, 2, 1, b"old"), record, encode_key_value(b"b", 4, 4, 1, b"")]
    rows = [(encode_revision(revision), value) for revision, value in enumerate(values, 2)]
    with (tmp_path / "file").open("wb") as file:
        write_snapshot(file, {b"key": lambda: rows, b"meta": list})
    output, (error, _) = read("get a", f"--from-snapshot={file.name}")
    assert (output, error.startswith("cannot read the snapshot")) == (b"", True), error


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("get a --from-snapshot=", "--from-snapshot is empty"),
        ("ls --skip-hash-check", "--skip-hash-check needs --from-snapshot"),
        ("get a --stream --from-snapshot=file", "--stream and --from-snapshot cannot be set"),
    ],
)
def test_flags_that_do_not_fit_are_refused(read, line, problem):
    assert read(line)[1][0].startswith(problem)


def test_a_missing_temporary_directory_is_named(read, saved, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    assert "set TMPDIR" in read("get a", f"--from-snapshot={saved.file}")[1][0]


# `rollback`.


@pytest.fixture(scope="module")
def cluster(candidate, tmp_path_factory):
    with (
        Server(candidate, tmp_path_factory.mktemp("cluster"), QUICK) as server,
        Client(server.endpoint) as client,
    ):
        yield server, client


def run_ctl(*arguments, code=0, piped=b""):
    done = subprocess.run(
        [*PROGRAM, *arguments], input=piped, capture_output=True, env=clean_environment(), check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr.decode() if code else json.loads(done.stdout)


def roll_back(server, root, file, *more, **options):
    connection = (f"--endpoints={server.endpoint}", "--command-timeout=60s", "-wjson")
    return run_ctl(*connection, "rollback", root, "--prefix", f"--from-snapshot={file}", *more, **options)


def values(client, root):
    return {pair.key.decode().removeprefix(root): pair.value for pair in client.get(prefix(root))}


def test_rollback_restores_a_compacted_prefix_and_keeps_later_writes(cluster, tmp_path):
    server, client = cluster
    root = "/undo/"
    client.txn(then=[op.put(root + name, "saved") for name in ("changed", "deleted", "same", "theirs")])
    client.save_snapshot(tmp_path / "file")
    client.txn(then=[op.put(root + name, "bad") for name in ("changed", "added", "theirs")])
    client.delete(root + "deleted")
    client.compact(client.put("/outside", "kept").header.revision)
    preview = roll_back(server, root, tmp_path / "file", "--dry-run")
    assert [len(preview[name]) for name in ("create", "change", "delete")] == [1, 2, 1]
    assert not any("Warning" in note for note in preview["notes"])
    client.put(root + "theirs", "later")
    run_ctl(*shlex.split(preview["command"])[1:], "--yes", code=1)
    assert values(client, root) == dict.fromkeys(("changed", "deleted", "same"), b"saved") | {
        "theirs": b"later"
    }
    assert client.get("/outside").value == b"kept"


def test_a_snapshot_is_read_from_a_pipe(cluster, tmp_path):
    server, client = cluster
    client.put("/piped/a", "saved")
    client.save_snapshot(tmp_path / "file")
    client.delete("/piped/a")
    piped = (tmp_path / "file").read_bytes()
    assert "ETCDCTL_PASSWORD" in roll_back(server, "/piped/", "-", "-y", "--user=a", piped=piped, code=128)
    span = ("kube", "undelete", f"--endpoints={server.endpoint}", "--revisions=2", "--from-snapshot=-")
    assert "needs a regular file" in run_ctl(*span, piped=piped, code=128)
    roll_back(server, "/piped/", "-", "-y", piped=piped)
    assert values(client, "/piped/") == {"a": b"saved"}


@pytest.mark.release
def test_rollback_overwrites_another_clusters_keys_only_on_request(saved, candidate, tmp_path):
    with Server(candidate, tmp_path, QUICK) as server, Client(server.endpoint) as client:
        assert roll_back(server, "/app/c/", saved.file, "--to-rev=6", "--yes")["status"] == "done"
        assert values(client, "/app/") == {"c/1": b"5"}
        client.put("/app/c/1", "own")
        assert "--allow-other-cluster" in roll_back(server, "/app/c/", saved.file, "--yes", code=1)
        assert values(client, "/app/") == {"c/1": b"own"}
        done = roll_back(server, "/app/c/", saved.file, "--yes", "--allow-other-cluster")
        assert "--allow-other-cluster" in done["command"]
        assert values(client, "/app/") == {"c/1": b"5", "c/2": b""}


@pytest.mark.release
def test_rollback_removes_no_value_unless_a_key_confirms_the_snapshot(cluster, saved):
    """The keys of a busy cluster are all newer than a small foreign snapshot, so none contradicts it."""
    server, client = cluster
    for _ in range(12):
        client.put("/outside", "kept")
    client.compact(client.put("/shop/price", "5").header.revision)
    assert "--allow-other-cluster" in roll_back(server, "/shop/", saved.file, "--yes", code=1)
    assert values(client, "/shop/") == {"price": b"5"}
    roll_back(server, "/shop/", saved.file, "--yes", "--allow-other-cluster")
    assert values(client, "/shop/") == {}


@pytest.mark.release
@pytest.mark.parametrize(
    ("flag", "code", "problem"),
    [
        ("--to-rev=4", 1, "it has 5 to 12"),
        ("--to-rev=13", 1, "it has 5 to 12"),
        ("--revert=6", 128, "--revert and"),
    ],
)
def test_rollback_refuses_what_the_snapshot_cannot_give(cluster, saved, flag, code, problem):
    server, client = cluster
    assert problem in roll_back(server, "/app/", saved.file, flag, "--yes", code=code)
    assert values(client, "/app/") == {}
