"""`etcdpyctl edit`, on etcdpy and on etcd."""

import itertools
import json
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.client.errors import Code, DeadlineExceeded
from etcdpy.commands.ctl.edit.draft import Draft
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.backup.rolling_back import PATIENT, QUICK, PrefixScene
from tests.support.programs import BOTH_KINDS, clean_environment
from tests.support.server import Server

pytestmark = pytest.mark.land


PREFIXES = (f"/edit{number}/" for number in itertools.count())
SAVE = 'echo new > "$1"'


class EditScene(PrefixScene):
    """A scene with the key `k`, and an editor that is a shell script."""

    def __init__(self, endpoint, client, script, capfd, monkeypatch):
        super().__init__(endpoint, client, next(PREFIXES), capfd, monkeypatch)
        self.script, self.key = script, self.root + b"k"
        self.editor = f"sh {shlex.quote(str(script))}"
        self.arguments = (f"--endpoints={endpoint}", *PATIENT, "edit", self.key.decode())
        monkeypatch.setenv("VISUAL", self.editor)
        monkeypatch.setenv("EDITOR", "false")
        self.put(k="old")

    def edit(self, script, code=0):
        self.script.write_text(script)
        return json.loads(self.run(*self.arguments, "-wjson", code=code))


@pytest.fixture(scope="module", params=BOTH_KINDS)
def served(request, tmp_path_factory):
    kind, directory = request.getfixturevalue(request.param), tmp_path_factory.mktemp("edit")
    flags = (*QUICK, "--max-request-bytes=2000")
    with Server(kind, directory, flags) as server, Client(server.endpoint, timeout=30) as client:
        yield server.endpoint, client


@pytest.fixture
def drafts(tmp_path, monkeypatch):
    folder = tmp_path / "the drafts"
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    return folder


@pytest.fixture
def scene(served, drafts, tmp_path, capfd, monkeypatch):
    return EditScene(*served, tmp_path / "the editor", capfd, monkeypatch)


@pytest.mark.parametrize(
    ("old", "saved", "new"),
    [
        (b"a", b"b\n", b"b"),
        (b"", b"b\n", b"b"),
        (b"a", b"\xef\xbb\xbfb\r\n", b"b"),
        (b"a", b"b\n\n", b"b\n"),
        (b"a\r", b"a\r\n", b"a\r"),
        (b"a\n", b"b", b"b"),
        (b"\xef\xbb\xbfa\r\n", b"\xef\xbb\xbfb\r\n", b"\xef\xbb\xbfb\r\n"),
    ],
)
def test_the_file_is_private_and_additions_of_editors_are_dropped(old, saved, new, drafts):
    draft = Draft(b"/../" + b"\xff $" * 200 + b".json", old)
    assert (draft.path.parent.parent, draft.path.suffix, draft.path.read_bytes()) == (drafts, ".json", old)
    assert not (draft.path.stat().st_mode | draft.path.parent.stat().st_mode) & 0o077
    draft.path.write_bytes(saved)
    assert draft.read() == new


def test_an_edit_and_its_undo(scene, drafts):
    before = scene.revision
    assert scene.edit('echo >> "$1"')["status"] == "unchanged"
    result = scene.edit(f'echo not JSON; mv "$1" "$1~"; {SAVE}')
    assert (result["status"], result["revision"], scene.keys) == ("done", before + 1, {"k": "new"})
    assert not any(drafts.iterdir())
    scene.run(*PATIENT, *shlex.split(result["revert_command"])[1:], "--yes")
    assert scene.keys == {"k": "old"}


def test_the_lease_is_kept(scene, monkeypatch):
    lease = scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID
    scene.client.call(rpcs.PUT, pb.PutRequest(key=scene.key, lease=lease))
    monkeypatch.setenv("VISUAL", "")
    monkeypatch.setenv("EDITOR", "echo new >")
    assert scene.run(*scene.arguments) == f"Saved {scene.key.decode()} at revision {scene.revision}.\n"
    (pair,) = scene.client.call(rpcs.RANGE, pb.RangeRequest(key=scene.key)).kvs
    assert (pair.value, pair.lease) == (b"new", lease)


@pytest.mark.parametrize("other", ["theirs", None])
def test_the_text_is_kept_after_a_conflict(scene, other):
    scene.on_write.append(lambda send: (scene.put(k=other), send())[1])
    result = scene.edit(SAVE, code=1)
    assert (result["status"], scene.keys.get("k")) == ("conflict", other)
    assert Path(result["file"]).read_text() == "new\n"
    assert result["file"] in scene.errors


def test_a_lost_response_is_an_unknown_outcome(scene):
    def lose(send):
        send()
        raise DeadlineExceeded("", Code.DEADLINE_EXCEEDED, maybe_applied=True)

    scene.on_write.append(lose)
    result = scene.edit(SAVE, code=1)
    assert (result["status"], result["revert_command"]) == ("unknown", None)
    assert Path(result["file"]).exists()
    assert "Nothing was changed" not in scene.errors


@pytest.mark.parametrize(
    ("script", "code", "error", "is_kept"),
    [
        ("exit 7", 1, "exited with code 7", False),
        (f"{SAVE}; exit 7", 1, "exited with code 7", True),
        ('echo new > "$1.save"; kill -9 $$', 1, "signal 9", True),
        ('rm "$1"', 1, "cannot read the edited file", False),
        (': > "$1"', 3, "the file is empty", False),
        (r'printf "\374" > "$1"', 3, "UTF-8", True),
        ('printf %03000d 1 > "$1"', 1, "too large", True),
    ],
)
def test_failures_write_nothing(scene, drafts, script, code, error, is_kept):
    result = scene.edit(script, code)
    assert (result["status"], scene.keys) == ("failed", {"k": "old"})
    assert error in scene.errors
    assert bool(result["file"]) == any(drafts.iterdir()) == is_kept


def test_refusals_before_the_editor_opens(scene, drafts, monkeypatch):
    for value, error in ((None, "does not exist"), (b"k8s\0", "not UTF-8 text")):
        scene.put(k=value)
        scene.run(*scene.arguments, code=1)
        assert error in scene.errors
    for setting in ("no-such-editor --wait", "'vi"):
        monkeypatch.setenv("VISUAL", setting)
        scene.run(*scene.arguments, code=128)
        assert "VISUAL or EDITOR" in scene.errors
    assert not any(drafts.iterdir())


@pytest.mark.release
@pytest.mark.parametrize(
    ("script", "code", "value", "is_kept"),
    [
        (f"kill -INT $PPID; kill -QUIT $PPID; {SAVE}", 0, "new", False),
        (f"{SAVE}; kill -TERM $PPID; exec sleep 200", 5, "old", True),
        ("kill -HUP $PPID; exec sleep 200", 5, "old", False),
    ],
)
def test_signals(scene, drafts, script, code, value, is_kept):
    scene.script.write_text(script)
    # Under `nohup`, the command would inherit that SIGHUP is ignored.
    program = "import signal as s, etcdpy.commands.ctl.main as m; s.signal(s.SIGHUP, s.SIG_DFL); m.run()"
    done = subprocess.run(
        (sys.executable, "-c", program, *scene.arguments, "-wjson"),
        env=clean_environment(VISUAL=scene.editor, TMPDIR=str(drafts)),
        capture_output=True,
        check=False,
    )
    assert (done.returncode, scene.keys) == (code, {"k": value}), done.stderr
    assert bool(json.loads(done.stdout)["file"]) == any(drafts.iterdir()) == is_kept
