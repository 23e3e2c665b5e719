"""`etcdpyctl rollback` from the cluster's history, on etcdpy and on etcd with low limits."""

import itertools
import os
import pty
import random
import shlex
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.client.batch_limits import Limits
from etcdpy.client.errors import Code, DeadlineExceeded, NoSpace, Unavailable
from etcdpy.client.keys import prefix
from etcdpy.client.settings import Settings
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl import client as ctl_client
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.main import ROOT
from etcdpy.commands.ctl.rollback.request import Target, continuing_command
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools import resuming_watch
from etcdpy.tools.changes import plan_watch, writer
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.resuming_watch import RETRY_SECONDS
from tests.operations.backup.rolling_back import PATIENT, QUICK, PrefixScene
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import BOTH_KINDS, built_kind, clean_environment
from tests.support.quorum import MixedCluster
from tests.support.server import Server
from tests.support.waiting import eventually

OPERATIONS, REQUEST_BYTES = 5, 20_000
LOW = (*QUICK, f"--max-txn-ops={OPERATIONS}", f"--max-request-bytes={REQUEST_BYTES}")
ETCD = pytest.param("reference", marks=pytest.mark.release)
OLDER = [pytest.param(one, marks=pytest.mark.explore) for one in ("3.5.1", "3.5", "3.6")]
PROGRAM = (sys.executable, "-m", "etcdpy.commands.ctl.main")
TWELVE = {f"k{number:02}": "old" for number in range(12)}
# The tests share a server. The name of `tmp_path` would be repeated for the cases of one test.
PREFIXES = (f"/test{number}/" for number in itertools.count())


# The command is the same for all servers. So README's command has only these cases, and etcd gets all.
IN_README = (
    "test_preview_dry_run_and_result",
    "test_keys_with_a_lease_then_or_now_are_skipped",
    "test_keys_that_change_meanwhile_are_left_alone",
    "test_an_interrupted_run_continues_with_its_command",
    "test_a_command_that_ends_before_its_watch_begins_leaves_no_thread",
    "test_the_end_of_the_watch_is_no_failed_connection",
    "test_only_large_changes_are_watched_with_fragments",
)


def pytest_generate_tests(metafunc):
    if "served" in metafunc.fixturenames:
        marks = [] if metafunc.function.__name__ in IN_README else [pytest.mark.release]
        servers = [pytest.param("candidate", marks=marks), ETCD, *OLDER]
        metafunc.parametrize("served", servers, indirect=True, scope="module")


@pytest.fixture(scope="module")
def served(request, tmp_path_factory):
    kind = built_kind(request.param) if request.param[0] == "3" else request.getfixturevalue(request.param)
    directory = tmp_path_factory.mktemp("rollback")
    with Server(kind, directory, LOW) as server, Client(server.endpoint, timeout=30) as client:
        yield server.endpoint, client


@pytest.fixture
def scene(served, capfd, monkeypatch):
    return PrefixScene(*served, next(PREFIXES), capfd, monkeypatch)


@pytest.fixture
def answer(monkeypatch):
    """Makes standard input a terminal. Returns a function that types an answer; `meanwhile` runs first."""
    ours, theirs = pty.openpty()
    read_line = steps.read_line

    def type_line(line, meanwhile=lambda: None):
        os.write(ours, line)
        monkeypatch.setattr(steps, "read_line", lambda: (meanwhile(), read_line())[1])

    with open(theirs) as terminal, open(ours):
        monkeypatch.setattr(sys, "stdin", terminal)
        yield type_line


def lost_response():
    return DeadlineExceeded("Deadline Exceeded", Code.DEADLINE_EXCEEDED, maybe_applied=True)


def interrupt(scene):
    def send_and_signal(send):
        scene.handlers[signal.SIGINT](signal.SIGINT, None)
        return send()

    return send_and_signal


def test_preview_dry_run_and_result(scene):
    then = scene.put({b"\xff\n": "binary"}, deleted="1", changed="1", same="1", empty="")
    before = scene.keys
    scene.client.put(scene.root[:-1] + b"0", "outside")
    now = scene.put({b"\xff\n": None}, deleted=None, changed="2", same="1", empty=None, new="2")
    root = scene.root.decode()
    preview = (
        f"create    {root}deleted\ncreate    {root}empty\ncreate    {root}\\xff\\x0a\n"
        f"change    {root}changed\ndelete    {root}new\nEndpoints: {scene.endpoint}\n"
        f"Back to revision {then}: 3 to create, 1 to change, 1 to delete.\nThis is one transaction.\n"
    )
    assert scene.text(then, "--dry-run", "--yes").startswith(preview)
    assert scene.text(then, code=128) == preview
    assert "no terminal" in scene.errors
    report = scene.json(then, "--dry-run")
    assert (report["status"], report["planned_transactions"], report["transactions"]) == ("dry-run", 1, 0)
    assert report["keys"] == {
        "create": ["deleted", "empty", "\xff\n"],
        "change": ["changed"],
        "delete": ["new"],
    }
    assert scene.revision == now

    output = scene.text(then, "--yes")
    assert output.startswith(preview)
    assert f"Put back: 5 keys, in 1 transaction, up to revision {now + 1}.\nTo undo this:\n" in output
    assert (scene.keys, scene.revision) == (before, now + 1)
    assert scene.client.get(scene.root[:-1] + b"0").value == b"outside"
    assert scene.text(then) == f"Endpoints: {scene.endpoint}\nBack to revision {then}: nothing to do.\n"


@pytest.mark.release
def test_one_key_without_its_longer_neighbours(scene):
    then = scene.put(a="1", ab="1")
    scene.put(a="2", ab="2")
    key = f"{scene.root.decode()}a"
    scene.run(f"--endpoints={scene.endpoint}", *PATIENT, "rollback", key, f"--to-rev={then}", "-y")
    assert scene.keys == {"a": "1", "ab": "2"}


@pytest.mark.release
def test_only_yes_is_yes(scene, answer):
    then = scene.put({f"k{number:02}": "old" for number in range(23)})
    scene.clear()
    for line in (b"\n", b"n\n", b"yy\n", b"\x04"):
        answer(line)
        assert "... and 3 more" in scene.text(then, code=1)
        assert scene.errors.startswith("Make these changes? [y/N] ")
        assert scene.keys == {}
    answer(b" Yes\n")
    assert scene.json(then)["transactions"] == 5
    assert "This needs 5 transactions" in scene.errors
    assert len(scene.keys) == 23


def test_keys_with_a_lease_then_or_now_are_skipped(scene):
    lease = scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID

    def put_leased(*names):
        for name in names:
            scene.client.call(rpcs.PUT, pb.PutRequest(key=scene.root + name, value=b"leased", lease=lease))

    put_leased(b"gone", b"kept", b"released")
    then = scene.put(attached="1", plain="1")
    put_leased(b"attached", b"new")
    scene.put(gone=None, released="2", plain="2")
    before = scene.keys
    assert f"lease     {scene.root.decode()}gone\n" in scene.text(then, "--dry-run", code=1)
    leased = ["attached", "gone", "new", "released"]
    assert scene.json(then, "--yes", "--skip-leased")["keys"] == {"changed": ["plain"], "leased": leased}
    assert scene.keys == before | {"plain": "1"}


@pytest.mark.release
@pytest.mark.parametrize(("count", "size", "least"), [(12, 1, 3), (4, 4000, 1), (4, 9000, 2), (2, 19_000, 2)])
def test_the_preview_knows_the_limits_of_the_server(scene, count, size, least):
    pairs = {f"k{number}": "v" * size for number in range(count)}
    then = scene.put(pairs)
    now = scene.clear()
    planned = scene.json(then, "--dry-run")["planned_transactions"]
    assert least <= planned <= 2 * least - 1 or planned == count
    assert (planned == 1) == (least == 1)
    assert scene.json(then, "--yes")["transactions"] == planned == scene.revision - now
    assert scene.keys == pairs


@pytest.mark.release
def test_a_member_with_lower_limits_and_a_key_that_fits_no_transaction(scene, monkeypatch):
    long_key = "k" * (REQUEST_BYTES * 2 // 3)
    then = scene.put(TWELVE | {long_key: "old"})
    scene.clear()
    monkeypatch.setattr(steps, "find_limits", lambda *_: Limits(100, 1 << 20))
    assert scene.json(then, "--yes", code=1)["keys"] == {"created": list(TWELVE), "too_large": [long_key]}
    assert "--max-request-bytes" in scene.errors


def every_kind_of_change(scene):
    """Return the revision to go back to, a function that changes keys, and the keys in the end."""
    then = scene.put(put="old", removed="old", created="old", flashed="old", same="old", plain="old")
    scene.put(put="bad", removed="bad", created=None, flashed=None, same="bad", plain=None, extra="bad")

    def change():
        scene.put(flashed="theirs", put="theirs", removed=None, created="theirs", same="bad", new="theirs")
        scene.put(flashed=None, extra="theirs")

    theirs = dict.fromkeys(("put", "created", "new", "extra"), "theirs")
    return then, change, theirs | {"same": "bad", "plain": "old"}


MODIFIED = {"created": ["plain"], "modified": ["created", "extra", "flashed", "put", "removed", "same"]}


@pytest.mark.parametrize("moment", ["dry run", "question", "transaction"])
def test_keys_that_change_meanwhile_are_left_alone(scene, answer, moment):
    then, change, expected = every_kind_of_change(scene)
    if moment == "dry run":
        earlier = scene.json(then, "--dry-run")
        change()
        report = scene.repeat(earlier, "--yes", code=1)
    else:
        answer(b"y\n", change if moment == "question" else lambda: None)
        scene.on_write = [lambda send: (change(), send())[1]] if moment == "transaction" else []
        report = scene.json(then, code=1)
    assert (scene.keys, report["keys"]) == (expected, MODIFIED)


@pytest.mark.release
@pytest.mark.parametrize("is_response_lost", [False, True])
def test_a_key_that_comes_and_goes_just_before_its_transaction(scene, is_response_lost):
    then = scene.put(a="old", b="old")
    scene.clear()

    def flash(send):
        scene.put(a="theirs")
        scene.put(a=None)
        response = send()
        if is_response_lost:
            raise lost_response()
        return response

    scene.on_write = [flash]
    assert scene.json(then, "--yes", code=1)["keys"] == {"created": ["b"], "modified": ["a"]}
    assert scene.keys == {"b": "old"}


@pytest.mark.release
@pytest.mark.parametrize("outcome", ["applied", "dropped", "late"])
def test_a_transaction_with_an_unknown_outcome(scene, outcome):
    then = scene.put(TWELVE)
    scene.clear()
    delayed = []

    def lose(send):
        delayed.append(send)
        if outcome == "applied":
            send()
        scene.put(k00="theirs")
        scene.put(k00=None)
        raise lost_response()

    def overtake(send):
        assert delayed[0]().succeeded
        return send()

    scene.on_write = [lose, overtake] if outcome == "late" else [lose]
    report = scene.json(then, "--yes", code=1)
    assert (report["keys"], report["transactions"]) == ({"created": list(TWELVE)[1:], "modified": ["k00"]}, 3)
    versions = [pair.version for pair in scene.client.get(prefix(scene.root))]
    assert versions == [1] * 11


@pytest.mark.release
def test_writes_of_others_are_not_taken_for_a_lost_transaction(scene):
    then = scene.put(state="up")
    scene.put(state="down")

    def drop(_send):
        scene.put(state="starting")
        scene.put(state="up")
        raise lost_response()

    scene.on_write = [drop]
    assert scene.json(then, "--yes")["transactions"] == 0
    assert scene.keys == {"state": "up"}


@pytest.mark.parametrize("cause", ["signal", "lost responses", "no space"])
def test_an_interrupted_run_continues_with_its_command(scene, cause):
    then = scene.put(TWELVE)
    scene.clear()

    def fail(send):
        raise NoSpace("no space", Code.RESOURCE_EXHAUSTED) if cause == "no space" else lost_response()

    scene.on_write = [interrupt(scene)] if cause == "signal" else [lambda send: send(), *[fail] * 20]
    report = scene.json(then, "--yes", code=5 if cause == "signal" else 1)
    assert (report["status"], report["keys"]["created"]) == ("incomplete", list(TWELVE)[:OPERATIONS])
    assert f"Continue with:\n  {report['command']}\n" in scene.errors
    assert report["outcome"] == ("unknown" if cause == "lost responses" else "changed")
    assert len(scene.on_write) == {"signal": 0, "no space": 19}.get(cause, 20 - writer.FAILURES_MAX)

    scene.on_write = []
    scene.put(k00=None, k01="theirs", k07="theirs", k08="theirs", new="theirs")
    scene.put(k08=None)
    assert scene.repeat(report, code=1)["keys"]["modified"] == ["k00", "k01", "k07", "k08"]
    expected = TWELVE | dict.fromkeys(("k01", "k07", "new"), "theirs")
    assert scene.keys == {key: value for key, value in expected.items() if key not in ("k00", "k08")}
    assert scene.repeat(report, code=1)["transactions"] == 0


@pytest.mark.release
def test_a_broken_watch_continues(scene, monkeypatch):
    then, change, expected = every_kind_of_change(scene)
    opened, on_open = [], resuming_watch.ResumingWatch.on_open
    monkeypatch.setattr(
        resuming_watch.ResumingWatch, "on_open", lambda watch: opened.append(watch) or on_open(watch)
    )

    def break_watch(send):
        opened[0].reopen()
        change()
        return send()

    scene.on_write = [lambda send: send(), break_watch]
    scene.put({f"a{number}": "bad" for number in range(OPERATIONS)})
    assert scene.json(then, "--yes", code=1)["keys"]["modified"] == MODIFIED["modified"]
    assert (scene.keys, len(opened)) == (expected, 2)


def test_a_command_that_ends_before_its_watch_begins_leaves_no_thread(scene, monkeypatch):
    has_ended, open_stream = threading.Event(), SyncTransport.open_stream
    earlier = set(threading.enumerate())

    async def open_late(*arguments):
        if threading.current_thread().name == "etcd-client-watch":
            has_ended.wait()
        return await open_stream(*arguments)

    monkeypatch.setattr(SyncTransport, "open_stream", open_late)
    assert scene.json(scene.put(a="old"), "--yes")["transactions"] == 0
    has_ended.set()
    eventually(lambda: not any("watch" in thread.name for thread in set(threading.enumerate()) - earlier))


@pytest.mark.parametrize(
    ("sizes", "flags", "fragment"),
    [
        ((1, 2000), (), False),
        ((1, 1, 4000), (), True),
        ((1, 1), ("--max-recv-bytes=99999",), False),
    ],
)
def test_only_large_changes_are_watched_with_fragments(scene, monkeypatch, sizes, flags, fragment):
    """etcd would be silent for minutes while it makes them from small changes, also another client's."""
    requests, watch_class = [], plan_watch.ResumingWatch

    def new_watch(client, request, **options):
        requests.append(request)
        return watch_class(client, request, **options)

    monkeypatch.setattr(plan_watch, "ResumingWatch", new_watch)
    monkeypatch.setattr(plan_watch, "LARGE_CHANGES_BYTES_MAX", 3000)
    then = scene.put({f"k{number}": "x" * size for number, size in enumerate(sizes)})
    scene.clear()
    scene.json(then, "--yes", *flags)
    assert (len(scene.keys), [one.fragment for one in requests]) == (len(sizes), [fragment])


def test_the_end_of_the_watch_is_no_failed_connection(scene, monkeypatch):
    """Its cause would be looked for, and `cannot connect` be logged if the member is slow to answer."""
    failures = []
    monkeypatch.setattr(ctl_client, "note_failure", lambda _settings, endpoint: failures.append(endpoint))
    then = scene.put(a="old")
    scene.clear()
    assert scene.json(then, "--yes")["transactions"] == 1
    assert failures == []


@pytest.mark.release
def test_compactions(scene, monkeypatch):
    then = scene.put(TWELVE)
    scene.clear()

    def compact(send):
        response = send()
        scene.client.compact(response.header.revision, physical=True)
        return response

    scene.on_write = [lambda send: send(), compact]
    report = scene.json(then, "--yes")
    assert scene.keys == TWELVE
    scene.run(*shlex.split(report["command"])[1:], code=1)
    assert f"oldest available revision is {report['revision'] - 1}. If there is an archive" in scene.errors

    then, now, pairs = scene.revision, scene.clear(), History.pairs

    def compact_while_reading(history, revision):
        for number, pair in enumerate(pairs(history, revision)):
            if number == 2:
                scene.client.compact(now)
            yield pair

    monkeypatch.setattr(History, "pairs", compact_while_reading)
    assert scene.text(then, "--yes", code=1) == ""
    assert f"revision {then} has been compacted" in scene.errors
    assert scene.revision == now


@pytest.mark.release
def test_revisions_that_do_not_exist(scene):
    now = scene.put(a="1", b="1")
    for flags, code, text in (
        ((now + 1,), 1, f"is a future revision; the cluster is at {now}"),
        ((now, f"--unchanged-since={now + 1}"), 1, "is a future revision"),
        ((now, f"--unchanged-since={now - 1}"), 128, "is before revision"),
        ((now, "-wtable"), 4, "not supported"),
    ):
        scene.text(*flags, "--yes", code=code)
        assert text in scene.errors
    assert scene.revision == now


@pytest.mark.release
def test_permissions_are_checked_before_the_first_write(scene):
    client, root = scene.client, scene.root
    then = scene.put(TWELVE)
    scene.clear()
    enable_auth(client)
    with ExitStack() as stack:
        admin = stack.enter_context(Client(scene.endpoint, user="root", password=PASSWORD, timeout=30))
        stack.callback(admin.auth_disable)
        alice = f"--user=alice:{PASSWORD}"
        scene.text(then, alice, "--dry-run", code=1)
        assert "permission denied" in scene.errors

        admin.role_grant_permission("reader", "read", prefix(root))
        admin.role_grant_permission("reader", "write", prefix(root + b"k0"))
        admin.role_grant_permission("reader", "write", root + b"k10")
        assert PASSWORD not in scene.text(then, alice, "--dry-run", code=1)
        assert f"permission denied: this user may not write {root.decode()}k11" in scene.errors
        scene.text(then, alice, "--yes", code=1)
        assert "k11. Nothing was changed" in scene.errors
        assert admin.get(prefix(root)).kvs == []

        admin.role_grant_permission("reader", "write", root + b"k11")
        scene.text(then, alice, "--yes")
    assert scene.keys == TWELVE


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("k --to-rev=0", "--to-rev must be a revision"),
        ("k --to-rev=-3", "--to-rev must be a revision"),
        ("k --to-rev=3 --unchanged-since=0", "--unchanged-since must be a revision"),
        ("k", "--to-rev is missing"),
        *(
            (f"k --revert={one}", "--revert must be")
            for one in ("", "0", "-3", "3-", "4-3", "3..4", "9" * 20)
        ),
        ("k --revert=3 --to-rev=2", "at the same time"),
        ("k --revert=3 --unchanged-since=3", "at the same time"),
        ("--to-rev=3 --prefix", "needs one argument"),
        ("a b --to-rev=3", "needs one argument"),
        ("'' --to-rev=3", "the key is empty"),
        ("k --to-time=2026-01-01T00:00:00Z", "--to-time needs --from-backup"),
        ("k --to-rev=3 --timeline=a", "--timeline needs --from-backup"),
        ("k --to-rev=3 --from-backup=", "--from-backup is empty"),
        ("k --to-rev=3 --to-time=x --from-backup=y", "at the same time"),
    ],
)
def test_invalid_command_lines_need_no_connection(line, text, capfd, monkeypatch):
    monkeypatch.setattr(steps, "open_quiet_client", None)
    scene = PrefixScene("", None, "", capfd, monkeypatch)
    scene.run("rollback", *shlex.split(line), "--yes", code=128)
    assert text in scene.errors


@pytest.mark.land
@pytest.mark.parametrize("key", [b"", b"-k", b"it's a $key", b"\xff\n'\\", "schlüssel".encode()])
def test_a_shell_gets_the_key_back_from_the_printed_command(key):
    options = parse(ROOT, ["rollback", "k", "--user=root:secret"]).options
    line = continuing_command(options, Selection(key, is_prefix=True), Target(3), 7)
    script = f"etcdpyctl() {{ printf '%s\\0' \"$@\"; }}; {line}"
    words = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.split(b"\0")[:-1]
    parsed = parse(ROOT, [os.fsdecode(word) for word in words])
    assert (os.fsencode(parsed.arguments[0]), parsed.options.number("unchanged-since")) == (key, 7)
    assert "secret" not in line


def test_abbreviations_of_role_keep_their_meaning():
    assert [ROOT.child(word, by_prefix=True).name for word in ("r", "rol", "roll")] == [
        "role",
        "role",
        "rollback",
    ]


@pytest.mark.explore
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", BOTH_KINDS)
@pytest.mark.parametrize(("count", "size"), [(200_000, 100), (150, 3 << 20)])
def test_a_large_rollback_that_is_killed_needs_little_memory(request, kind, count, size, tmp_path):
    flags = (*QUICK, f"--max-request-bytes={4 << 20}")
    value, step = random.Random(1).randbytes(size), 100 if size < 1000 else 1
    with (
        Server(request.getfixturevalue(kind), tmp_path, flags) as server,
        Client(
            settings=Settings(endpoints=(server.endpoint,), timeout=60, max_request_bytes=4 << 20)
        ) as client,
    ):
        for first in range(0, count, step):
            puts = [{"key": b"/\xfe%07d" % number, "value": value} for number in range(first, first + step)]
            txn = pb.TxnRequest(success=[{"request_put": put} for put in puts])
            then = client.call(rpcs.TXN, txn).header.revision
        with suppress(Unavailable):  # the request may time out on the server, which still applies it
            client.delete(prefix("/"))
        first_key = pb.RangeRequest(key=b"/\xfe%07d" % 0, serializable=True)
        eventually(lambda: not client.call(rpcs.RANGE, first_key).count, 300)
        connection = (f"--endpoints={server.endpoint}", "--command-timeout=60s")
        arguments = (*PROGRAM, *connection, "rollback", "/", "--prefix", f"--to-rev={then}", "--yes")
        with (
            client.watch(b"/\xfe%07d" % (count // 3)) as watch,
            (tmp_path / "output").open("wb") as output,
            subprocess.Popen(arguments, stdout=output, env=clean_environment()) as first_run,
        ):
            next(iter(watch))
            first_run.kill()
        client.delete(b"/\xfe%07d" % 0)
        printed = shlex.split((tmp_path / "output").read_text().splitlines()[-1])
        # A child inherits the peak memory of its parent, so a small one starts it.
        measure = (
            "import resource, subprocess, sys; code = subprocess.call(sys.argv[1:]);"
            "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss); sys.exit(code)"
        )
        arguments = (sys.executable, "-c", measure, *PROGRAM, *printed[1:])
        done = subprocess.run(arguments, env=clean_environment(), capture_output=True, text=True, check=False)
        assert done.returncode == 1
        assert "1 key cannot be reverted" in done.stderr
        lines = done.stdout.splitlines()
        sys.stdout.write(f"{lines[-3:]} KiB\n")
        assert int(lines[-1]) < (100 if size < 1000 else 250) << 10
        found = client.call(rpcs.RANGE, pb.RangeRequest(key=b"/", range_end=b"0", limit=1))
        assert (found.count, found.kvs[0].key, found.kvs[0].value) == (count - 1, b"/\xfe%07d" % 1, value)


@pytest.mark.release
@pytest.mark.parametrize("kind", BOTH_KINDS)
def test_the_leader_is_killed_during_a_rollback(request, kind, tmp_path, capfd, monkeypatch):
    kinds = [request.getfixturevalue(kind)] * 3
    with MixedCluster(tmp_path, kinds, ("--unsafe-no-fsync", f"--max-txn-ops={OPERATIONS}")) as cluster:
        leader, followers = cluster.leader(), cluster.followers()
        with Client(followers[0].endpoint, timeout=30) as client:
            endpoints = ",".join(member.endpoint for member in (leader, *followers))
            scene = PrefixScene(endpoints, client, "/app/", capfd, monkeypatch)
            monkeypatch.setattr(writer, "RETRY_SECONDS", RETRY_SECONDS)
            then = scene.put(TWELVE)
            scene.clear()
            scene.on_write = [lambda send: send(), lambda send: (cluster.kill(leader), send())[1]]
            assert scene.json(then, "--yes", "--command-timeout=5s")["keys"] == {"created": list(TWELVE)}
            assert [pair.version for pair in client.get(prefix("/app/"))] == [1] * 12
