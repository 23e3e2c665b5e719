"""`--from-backup` after recoveries, restores and forced clusters."""

import json
import shutil
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from etcdpy.client import Client
from etcdpy.operations import past
from etcdpy.operations.backup import forks
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.documents import encode_document
from etcdpy.operations.backup.store import open_store
from tests.commands.ctl.kube_objects import CRD, SYSTEM, VOLUME
from tests.commands.ctl.kube_scene import RESTORED, KubeScene
from tests.commands.utl.conftest import Utl
from tests.operations.backup.histories import history, history_text
from tests.operations.backup.rolling_back import OFTEN, QUICK, wait_until_archived
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


class Generations(KubeScene):
    """A server whose data is replaced, and which keeps its archive."""

    def __init__(self, server, stack, capfd, monkeypatch):
        super().__init__(server.endpoint, None, "/app/", capfd, monkeypatch)
        self.server = server
        self.folder = server.directory / "archive"
        self.folder.mkdir()
        self.url = self.folder.as_uri()
        self.source = f"--from-backup={self.url}"
        self._stack = stack

    def timelines(self):
        return Catalog(Archive(open_store(self.url))).timelines

    def start(self, *flags, has_backup=True, is_new=True):
        self.stop()
        count = len(self.timelines()) + is_new
        self.server.flags = (*QUICK, *flags, *((OFTEN, f"--backup-url={self.url}") if has_backup else ()))
        self.server.start()
        self._stack.callback(self.server.stop)
        self.client = self._stack.enter_context(Client(self.endpoint, timeout=30))
        if has_backup:
            eventually(lambda: len(self.timelines()) == count)
            wait_until_archived(self.url, 1)

    def stop(self):
        self._stack.close()

    def archived(self, **pairs):
        revision = self.put(pairs)
        wait_until_archived(self.url, revision)
        return revision

    def rebuild(self, *command, has_backup=True):
        self.stop()
        Utl(self.server.directory).run_ok(*command, "--data-dir=new")
        self.use("new")
        self.start(has_backup=has_backup)

    def restore(self, revision, *, has_backup=True):
        flags = (f"--timeline={self.timelines()[-1].id}", f"--revision={revision}")
        self.rebuild("backup", "restore", self.url, *flags, has_backup=has_backup)

    def use(self, name):
        self.stop()
        shutil.rmtree(self.server.data_directory)
        (self.server.directory / name).rename(self.server.data_directory)

    def lower_parent_index(self):
        """Make it look as if the member had noted none of its uploads."""
        # A running member that finds this file changed begins another timeline.
        self.stop()
        *_, parent, child = self.timelines()
        lowered = replace(child.timeline, parent_index=parent.timeline.start_index)
        (self.folder / child.id / "timeline.json").write_bytes(encode_document(lowered))
        self.start(is_new=False)

    def past(self, *flags, code=0):
        """Return the revisions of the history, and where each of its gaps begins."""
        found = history(self, self.source, *flags, code=code)
        gaps = [gap["first_revision"] for gap in found["gaps"] if gap["missing"]]
        return [row[0] for row in found["rows"]], gaps

    def undo(self, *flags, code=0):
        return self.run(*self.command(self.source, "--yes", *flags), code=code)


@pytest.fixture
def scene(candidate, tmp_path, capfd, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 120)
    monkeypatch.setattr(past, "UPLOAD_POLL_S", 0.05)
    with ExitStack() as stack:
        scene = Generations(Server(candidate, tmp_path), stack, capfd, monkeypatch)
        scene.start()
        yield scene


def test_the_past_leads_through_a_restore_and_a_recovery(scene):
    scene.archived(a="good", b="good")
    good_time = datetime.now(UTC).isoformat()
    bad = scene.put(a="bad")
    scene.put(passing="given up")
    scene.archived(passing=None, b=None, a="given up")
    late_time = datetime.now(UTC).isoformat()
    scene.restore(bad)
    deletion = scene.archived(b=None)
    scene.rebuild("recover", "data")
    scene.lower_parent_index()
    newest = scene.archived(c="new")
    oldest = scene.timelines()[0].id
    assert scene.past() == ([newest, deletion, bad, 3, 2], [])
    assert scene.past(f"--since={good_time}", f"--timeline={oldest}") == ([newest, deletion, bad], [])

    for flag in (f"--revert={bad + 1}", f"--to-rev={bad + 3}", f"--to-time={late_time}"):
        scene.undo(flag, f"--timeline={oldest}", code=1)
        assert f"revisions {bad + 1} to {bad + 4} are left out" in scene.errors
    plan = scene.json(1, scene.source, f"--unchanged-since={bad}", "--dry-run")
    assert plan["keys"] == {"delete": ["a"], "deleted": ["b"]}
    assert json.loads(scene.undo(f"--to-time={good_time}", "--dry-run", "-wjson"))["to_revision"] == 3
    scene.undo(f"--revert={bad}-{deletion}")
    assert scene.keys == {"a": "good", "b": "good", "c": "new"}

    shutil.rmtree(scene.folder / oldest)
    assert f"earlier past, in timeline {oldest}" in str(history(scene, scene.source)["notes"])


@pytest.mark.parametrize("unarchived", [{"b": "new"}, {"a": None}])
def test_writes_that_only_the_directory_had_are_a_gap(scene, unarchived):
    last = scene.archived(a="archived")
    scene.start(has_backup=False)
    scene.put(unarchived)
    scene.rebuild("recover", "data")
    assert scene.past(code=1) == ([last], [last + 1])
    scene.undo(f"--revert={last + 1}", code=1)
    assert "the archive does not have revision" in scene.errors
    scene.undo(f"--to-rev={last}")
    assert scene.keys == {"a": "archived"}


@pytest.mark.parametrize("is_recovered_again", [False, True])
def test_a_deletion_that_was_given_up_and_repeated_is_not_the_parents(scene, is_recovered_again):
    last = scene.put(a="kept")
    scene.archived(a=None)
    scene.restore(last, has_backup=False)
    scene.client.compact(scene.put(a=None, later="unarchived"))
    if is_recovered_again:
        scene.rebuild("recover", "data")
    else:
        scene.start()
    assert scene.past(code=1) == ([last], [last + 1])


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_forced_member_that_lagged_has_its_own_revisions(scene, tmp_path, is_compacted):
    scene.put(a="good")
    bad = scene.archived(a="bad")
    if is_compacted:
        scene.client.compact(bad)
    scene.stop()
    shutil.copytree(tmp_path / "data", tmp_path / "lagging")
    scene.start(is_new=False)
    scene.archived(lost="given up")
    scene.use("lagging")
    scene.start("--force-new-cluster")
    scene.lower_parent_index()
    for _ in range(5):  # with these entries, the parent's end fits the cluster too
        scene.client.delete("absent")
    scene.client.compact(scene.archived(own="new"))
    found = history(scene, scene.source)
    assert found["rows"] == [(bad + 1, "put", "own"), (bad, "put", "a"), (bad - 1, "put", "a")]
    assert not found["gaps"]
    scene.undo(f"--revert={bad}")
    assert scene.keys == {"a": "good", "own": "new"}


def test_the_rest_is_a_gap_once_the_search_for_the_fork_reaches_its_limit(scene, monkeypatch):
    proven = scene.put(kept="old")
    scene.put(a="passing", b="passing")
    last = scene.archived(a=None, b=None, later="new")
    scene.restore(last)
    scene.lower_parent_index()
    monkeypatch.setattr(forks, "LACKING_KEYS_MAX", 3)
    assert scene.past() == (list(range(last, proven - 1, -1)), [])

    monkeypatch.setattr(forks, "LACKING_KEYS_MAX", 2)
    left_out = f"revisions {proven + 1} to {last} are left out"
    assert scene.past(code=1) == ([proven], [proven + 1])
    assert left_out in history_text(scene, scene.source, code=1) + scene.errors
    scene.undo(f"--to-rev={last - 1}", code=1)
    assert left_out in scene.errors
    scene.undo(f"--to-rev={proven}")
    assert scene.keys == {"kept": "old"}


def test_an_unreadable_ancestor_is_a_gap(scene):
    scene.restore(scene.archived(a="old"))
    newest = scene.archived(a="new")
    base = scene.timelines()[0].bases[0]
    (scene.folder / base.name_of(base.snapshot)).write_bytes(b"damaged")
    revisions, gaps = scene.past(code=1)
    assert (revisions, min(gaps)) == ([newest], 2)


def test_kubernetes_objects_return_from_before_a_recovery(scene):
    scene.store(CRD, SYSTEM, VOLUME, *RESTORED)
    began = scene.delete_shop()
    scene.restore(scene.archived())
    (row,) = scene.kube(f"deleted {scene.source} -wjson")["deletions"]
    assert row["revision"] == began
    scene.kube(f"undelete ns/shop --yes --controller-manager-stopped {scene.source}")
    assert scene.has(*RESTORED)
