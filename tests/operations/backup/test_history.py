"""`etcdpyctl history` without an archive, on etcdpy and on etcd."""

import base64
import os
import random
import shlex
from contextlib import closing
from itertools import count
from types import SimpleNamespace

import pytest

from etcdpy.client import Client, op
from etcdpy.client.errors import Code, CompactedError, Unavailable
from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl.client import open_client
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.commands.ctl.main import run_command
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.history import cluster, past_events
from etcdpy.tools.history.changes import NewestChanges
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.resuming_watch import ResumingWatch
from tests.operations.backup.histories import history, history_text, run_in_bash
from tests.operations.backup.rolling_back import PATIENT, QUICK, PrefixScene
from tests.support.programs import BOTH_KINDS, old_kind
from tests.support.server import Server

pytestmark = pytest.mark.land


ROOTS = count()
ODD = b"it's $HOME \"\\ \x1b[2J\n\xc2\x9b\xff"


@pytest.fixture(scope="module", params=BOTH_KINDS)
def server(request, tmp_path_factory):
    with Server(request.getfixturevalue(request.param), tmp_path_factory.mktemp("history"), QUICK) as running:
        yield running


@pytest.fixture
def scene(server, capfd, monkeypatch):
    with Client(server.endpoint, timeout=30) as client:
        yield PrefixScene(server.endpoint, client, f"/{next(ROOTS)}/", capfd, monkeypatch)


def put_many(scene, number):
    for first in range(0, number, 100):
        numbers = range(first, min(first + 100, number))
        scene.client.txn([], [op.put(scene.root + b"k%04d" % one, "") for one in numbers])


def intercept_responses(monkeypatch, change):
    poll = ResumingWatch.poll
    monkeypatch.setattr(ResumingWatch, "poll", lambda *arguments: map(change, poll(*arguments)))


def test_changes_are_listed_newest_first(scene):
    first = scene.put(a="1")
    scene.put(ab="2")
    scene.client.put("other", "")
    both = scene.client.txn(
        [], [op.delete(scene.root + b"a"), op.put(scene.root + b"b", "3")]
    ).header.revision
    rows = [(both, "put", "b"), (both, "delete", "a"), (first + 1, "put", "ab"), (first, "put", "a")]
    whole = history(scene)
    assert (whole["rows"], whole["limited"], whole["notes"]) == (rows, False, [])
    assert not any("value" in change for change in whole["changes"])
    assert history(scene, "--limit=3")["rows"] == rows[:3]
    assert "--limit=0 shows all" in history_text(scene, "--limit=3")
    single = history(scene, "--values", key="a")
    assert single["rows"] == [rows[1], rows[3]]
    assert [change.get("value") for change in single["changes"]] == [None, "MQ=="]


def test_a_large_deletion_is_one_row_and_its_command_undoes_only_that(scene):
    put_many(scene, 11)
    before, deleted = scene.keys, scene.clear()
    lines = history_text(scene, "--limit=2").splitlines()
    root = scene.root.decode()
    assert lines[1].split(None, 2) == [str(deleted), "delete", f"11 keys, from {root}k0000 to {root}k0010"]
    words = shlex.split(lines[-1])
    assert words[-1] == f"--revert={deleted}"
    scene.put(k0003="later")
    scene.run(*words[1:], "--yes", code=1)  # k0003 is a conflict
    assert scene.keys == {"k0003": "later"}
    scene.run(*words[1:], "--yes", "--skip-modified")
    assert scene.keys == before | {"k0003": "later"}


def test_no_response_has_all_keys_of_a_large_deletion(scene, monkeypatch):
    """Half of the keys are older than the searched revisions, and half are created during them."""
    monkeypatch.setattr(cluster, "PART_KEYS", 47)
    monkeypatch.setattr(cluster, "FIRST_REVISIONS", 4)
    put_many(scene, 600)
    deleted = scene.clear()
    sizes = []

    def record(response):
        sizes.append(sum(event.type == event.DELETE for event in response.events) if response else 0)
        return response

    intercept_responses(monkeypatch, record)
    (change,) = history(scene, "--limit=1")["changes"]
    assert (change["revision"], change["count"]) == (deleted, 600)
    assert base64.b64decode(change["last_key"]) == scene.root + b"k0599"
    assert 0 < max(sizes) <= 2 * 47


def test_a_quiet_key_is_found_and_a_key_without_history_ends(scene, monkeypatch):
    monkeypatch.setattr(cluster, "FIRST_REVISIONS", 1)
    written = scene.put(quiet="1", gone="1") - 1
    deleted = scene.put(gone=None)
    scene.put({f"k{number}": "" for number in range(20)})
    assert history(scene, "--limit=1", key="quiet")["rows"] == [(written, "put", "quiet")]
    assert history(scene, "--limit=1", key="gone")["rows"] == [(deleted, "delete", "gone")]
    never = history(scene, key="never")
    assert (never["rows"], never["command"], never["revert_command"]) == ([], None, None)

    scene.client.compact(deleted)
    text = history_text(scene, key="quiet")
    assert f"begins after revision {deleted}" in text
    assert f"last write before the history was at revision {written}" in text


@pytest.mark.parametrize("step", ["_read_puts", "_read_deletions"])
def test_a_compaction_during_the_search_moves_the_beginning(scene, monkeypatch, step):
    compactions = [scene.put(a="1", b="1", c="1")]
    deleted, original = scene.put(a=None), getattr(cluster.ClusterChanges, step)

    def compact_first(*arguments):
        if compactions:
            scene.client.compact(compactions.pop(), physical=True)
        return original(*arguments)

    monkeypatch.setattr(cluster.ClusterChanges, step, compact_first)
    found = history(scene)
    assert (found["rows"], found["begins_after"]) == ([(deleted, "delete", "a")], deleted - 1)


def test_compactions_during_every_search_end_it(scene, monkeypatch):
    original = cluster.ClusterChanges._read_puts

    def compact_first(*arguments):
        scene.client.compact(scene.put(a="1", b="1") - 1)
        return original(*arguments)

    scene.put(a="1")
    monkeypatch.setattr(cluster.ClusterChanges, "_read_puts", compact_first)
    history_text(scene, code=1)
    assert "compacted its history during each" in scene.errors


def test_a_broken_stream_is_repeated(scene, monkeypatch):
    written = scene.put(a="1")
    errors = [Unavailable("connection reset", Code.UNAVAILABLE)]

    def fail_once(response):
        if errors:
            raise errors.pop()
        return response

    intercept_responses(monkeypatch, fail_once)
    monkeypatch.setattr(cluster, "RETRY_SECONDS", 0)
    assert history(scene)["rows"] == [(written, "put", "a")]


def test_progress_does_not_hide_the_end_of_one_of_several_watches(scene, server):
    first = scene.put(a="1")
    last = scene.put(a="2", b="2")
    scene.client.compact(last)
    requests = [
        pb.WatchCreateRequest(key=scene.root + name, start_revision=start)
        for name, start in ((b"a", first), (b"b", last))
    ]
    options = parse(ROOT, [f"--endpoints={server.endpoint}", *PATIENT, "ls"]).options
    with closing(open_client(options)) as client, pytest.raises(CompactedError):
        list(
            past_events.PastEvents(History(client, Selection(scene.root, is_prefix=True))).read(
                requests, last
            )
        )


def test_odd_keys_and_values_are_escaped(scene):
    scene.put({ODD: ODD})
    for key in (None, os.fsdecode(ODD)):
        text = history_text(scene, "--values", key=key)
        assert text.replace("\n", "").isprintable()
        assert text.count(r"\x1b[2J\x0a\xc2\x9b\xff") == (2 if key is None else 3)
    (change,) = history(scene, "--values", key=os.fsdecode(ODD))["changes"]
    assert (base64.b64decode(change["key"]), base64.b64decode(change["value"])) == (scene.root + ODD, ODD)


@pytest.mark.release
@pytest.mark.parametrize("key", [ODD, b"--prefix", b"a b;*'`x`"])
def test_a_shell_runs_the_command_for_an_odd_key(scene, key):
    scene.client.put(key, "good")
    scene.client.put(key, "bad")
    text = scene.run(f"--endpoints={scene.endpoint}", *PATIENT, "history", "--", os.fsdecode(key))
    assert "--yes" not in text
    run_in_bash(text.splitlines()[-1])
    assert scene.client.get(key).value == b"good"


def test_a_user_needs_only_the_right_to_read_the_prefix(server, tmp_path, capfd, monkeypatch):
    with Server(server.kind, tmp_path, QUICK) as own, Client(own.endpoint, timeout=30) as client:
        scene = PrefixScene(own.endpoint, client, "/app/", capfd, monkeypatch)
        written = scene.put(a="1")
        scene.clear()
        for command in (
            *("user add root:pw", "user grant-role root root", "user add ann:pw", "role add app"),
            *("role grant-permission app read /app/ --prefix", "user grant-role ann app", "auth enable"),
        ):
            scene.run(f"--endpoints={own.endpoint}", *PATIENT, *command.split())
        found = history(scene, "--user=ann:pw")
        assert found["rows"] == [(written + 1, "delete", "a"), (written, "put", "a")]
        assert "--user=ann " in found["command"]
        scene.root = b"/"
        history_text(scene, "--user=ann:pw", code=1)
        assert "permission denied" in scene.errors


def test_silence_ends_the_search_if_no_progress_is_sent(scene, monkeypatch):
    """etcd's gRPC proxy ignores progress requests."""
    written = scene.put(a="1")
    clock = SimpleNamespace(now=0)

    def drop_progress(response):
        if response is not None and response.events:
            return response
        clock.now += 0.01 if response is None else 10
        return None

    intercept_responses(monkeypatch, drop_progress)
    monkeypatch.setattr(past_events, "PROGRESS_INTERVAL_S", 0.01)
    monkeypatch.setattr(past_events, "time", SimpleNamespace(monotonic=lambda: clock.now))
    found = history(scene, "--limit=1", code=1)
    assert (found["rows"], found["notes"]) == ([(written, "put", "a")], [cluster.UNCONFIRMED])


@pytest.mark.explore
def test_early_progress_of_an_old_etcd_hides_nothing(tmp_path, capfd, monkeypatch):
    with Server(old_kind(), tmp_path, QUICK) as old, Client(old.endpoint, timeout=30) as client:
        scene = PrefixScene(old.endpoint, client, "/app/", capfd, monkeypatch)
        written = scene.put(a="1")
        scene.clear()
        found = history(scene, "--command-timeout=10s", code=1)
        assert found["rows"] == [(written + 1, "delete", "a"), (written, "put", "a")]
        assert found["notes"] == [cluster.UNCONFIRMED]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ((), "needs one argument"),
        (("",), "the key is empty"),
        (("a", "--limit=-1"), "must not be negative"),
        (("a", "--since=10m"), "--since needs --from-backup"),
        (("a", "--from-backup="), "--from-backup is empty"),
    ],
)
def test_bad_arguments_are_refused(arguments, text, capfd):
    assert run_command(["history", *arguments]) == 128
    assert text in capfd.readouterr().err


def test_deletions_in_any_order_give_the_newest_rows():
    deletions = [(revision, b"%02d" % key) for revision in range(1, 50) for key in range(12)]
    random.Random(1).shuffle(deletions)
    changes = NewestChanges(3)
    for revision, key in deletions:
        changes.add_deletion(revision, key)
        assert len(changes._deletions) <= 7
    rows = [(row.revision, row.count, row.key, row.last_key) for row in changes.rows()]
    assert rows == [(revision, 12, b"00", b"11") for revision in (49, 48, 47)]
