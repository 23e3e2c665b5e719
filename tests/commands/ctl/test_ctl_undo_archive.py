"""Undoing after compactions, and the printed undo commands against a model of the merge."""

import random
import shutil

import pytest

from etcdpy.client import Client
from etcdpy.operations import past
from etcdpy.operations.backup.directory_store import TEMPORARY_MARK
from tests.commands.ctl.file_scene import LOW
from tests.commands.ctl.undoing import UndoScene
from tests.operations.backup.histories import history
from tests.operations.backup.rolling_back import OFTEN, wait_until_archived
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server
from tests.support.tiers import sized

pytestmark = pytest.mark.land


NAMES = "abcdefghijklmn"
BOTH_SERVERS = pytest.mark.parametrize("served", BOTH_KINDS, indirect=True)
ETCDPY = pytest.mark.parametrize("served", ["candidate"], indirect=True)


@pytest.fixture(scope="module")
def served(request, tmp_path_factory):
    """Yields the endpoint, a client, and the directory of the archive, which etcd lacks."""
    kind, directory = request.getfixturevalue(request.param), tmp_path_factory.mktemp("undo")
    path = directory / "archive" if request.param == "candidate" else None
    flags = (*LOW, OFTEN, f"--backup-url={path.as_uri()}") if path else LOW
    with Server(kind, directory, flags) as server, Client(server.endpoint, timeout=30) as client:
        if path:
            wait_until_archived(path.as_uri(), 1)
        client.put("/unchanged", "confirms the archive")
        yield server.endpoint, client, path


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 120)
    monkeypatch.setattr(past, "UPLOAD_POLL_S", 0.05)
    scene = UndoScene(*served[:2], tmp_path, capfd, monkeypatch)
    scene.archive = served[2]
    scene.source = scene.archive and f"--from-backup={scene.archive.as_uri()}"
    return scene


def compact(scene):
    scene.client.put("/elsewhere", "")
    scene.client.compact(scene.revision)
    return scene.revision


def use_copy(scene, directory, *left_out):
    """Read from a copy of the archive, which is no longer written."""
    ignore = shutil.ignore_patterns(f"*{TEMPORARY_MARK}*", *left_out)
    scene.source = (
        f"--from-backup={shutil.copytree(scene.archive, directory / 'copy', ignore=ignore).as_uri()}"
    )


def merged(before, after, now):
    """Return the keys after a revert, and its conflicts."""
    changed = [name for name in NAMES if before.get(name) != after.get(name)]
    conflicts = [name for name in changed if now.get(name) not in (before.get(name), after.get(name))]
    result = now | {name: before.get(name) for name in changed if name not in conflicts}
    return {name: value for name, value in result.items() if value is not None}, conflicts


def run_history(scene, chance, *, has_foreign_writes):
    """Deploy several times, and then run each printed undo command."""
    deployments, compacted = [], 0

    def disturb():
        nonlocal compacted
        if has_foreign_writes:
            scene.put({name: chance.choice((None, "", "1", "theirs")) for name in chance.sample(NAMES, 2)})
        if chance.random() < 0.2:
            compacted = compact(scene)

    for _ in range(4):
        revision, before = scene.revision, scene.keys
        after = {name: chance.choice(("", "1", "2")) for name in chance.sample(NAMES, chance.randint(1, 12))}
        if after != before:
            deployments.insert(0, (revision, before, after, scene.deploy(after)))
        disturb()
    if has_foreign_writes:
        chance.shuffle(deployments)
    for revision, before, after, output in deployments:
        now, flags = scene.keys, [scene.source] if revision < compacted else []
        if flags:
            scene.run(*output.splitlines()[-1].split()[1:], "--yes", code=1)
            assert ("pass --from-backup" in scene.errors, scene.keys) == (True, now)
            if not scene.archive:
                continue
        expected, conflicts = merged(before, after, now) if has_foreign_writes else (before, [])
        # With so few values, a deployment can look like a move, whose last copy a revert would keep.
        report = scene.paste(output, *flags, "--discard-moved", *(["--skip-modified"] if conflicts else []))
        assert (scene.keys, report["keys"].get("modified", [])) == (expected, conflicts)
        disturb()


@pytest.mark.release
@BOTH_SERVERS
@pytest.mark.parametrize("has_foreign_writes", [False, True])
def test_printed_undo_commands_agree_with_a_model(scene, has_foreign_writes):
    for seed in range(sized(2, 25)):
        run_history(scene, random.Random(seed), has_foreign_writes=has_foreign_writes)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("is_stale", [False, True])
def test_unchanged_since_takes_a_compacted_revision(scene, is_stale, tmp_path, monkeypatch):
    good = scene.put(dict.fromkeys(("lost", "bad", "rewritten", "removed", "flashed", "other"), "old"))
    mistake = scene.put(lost=None, flashed=None, bad="bad", rewritten="bad", removed="bad")
    scene.put(flashed="theirs")
    wait_until_archived(scene.archive.as_uri(), scene.put(flashed=None))
    if is_stale:
        use_copy(scene, tmp_path)
        monkeypatch.setattr(past, "UPLOAD_WAIT_S", 0)
    scene.put(rewritten="bad", removed=None, other="theirs", new="theirs")
    compact(scene)
    report = scene.json(good, f"--unchanged-since={mistake}", scene.source, "-y", code=1)
    assert (report["keys"]["modified"], report["unchanged_since"]) == (
        ["flashed", "removed", "rewritten"],
        mistake,
    )
    assert scene.keys == {"lost": "old", "bad": "old", "rewritten": "bad", "other": "theirs", "new": "theirs"}
    assert ("counts as unchanged" in scene.errors) == is_stale


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("has_gap", [False, True])
def test_a_span_with_a_compaction_and_a_base_needs_one_replay(scene, has_gap, tmp_path, monkeypatch):
    url, good = scene.archive.as_uri(), scene.put(a="old", b="old")
    wait_until_archived(url, good)
    wait_until_archived(url, scene.put(a="bad"))
    earlier = set(scene.archive.rglob("*"))
    wait_until_archived(url, compact(scene))
    lost = [path.name for path in scene.archive.rglob("*") if path not in earlier and path.is_file()]
    wait_until_archived(url, compact(scene))
    scene.ctl("backup", "now")
    last, moments, replayed = scene.put(b=None), [], past.replayed
    wait_until_archived(url, compact(scene))
    if has_gap:
        use_copy(scene, tmp_path, *lost)
    monkeypatch.setattr(
        past, "replayed", lambda *both, **more: moments.append(both[1]) or replayed(*both, **more)
    )
    scene.revert(f"{good + 1}-{last}", scene.source, "-y")
    assert scene.keys == {"a": "old", "b": "old"}
    assert [one.revision for one in moments if one.revision] == ([good, last] if has_gap else [good])


@ETCDPY
def test_history_has_diffs_and_an_undo_of_compacted_changes(scene):
    for value in ("1", "2", None):
        scene.put(a=value)
        compact(scene)
    found = history(scene, scene.source, "--diff", "--limit=3")
    assert [change["diff"] for change in found["changes"]] == [["-2"], ["-1", "+2"], ["+1"]]
    scene.paste(found["revert_command"])
    assert scene.keys == {"a": "2"}
