"""What scripts need from our own commands: clean JSON, a quiet audit log, and a report after any signal."""

import io
import json
import os
import signal
import subprocess
import sys

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.client.keys import prefix
from etcdpy.commands.ctl.main import run_command
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.ctl.file_scene import LOW, OPERATIONS, TWENTY
from tests.commands.ctl.undoing import UndoScene
from tests.operations.backup.rolling_back import PATIENT
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import clean_environment
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


ROOT, ALICE = f"--user=root:{PASSWORD}", f"--user=alice:{PASSWORD}"
# The program, with a statement that runs before each transaction.
DISTURBED = """
import os, signal, sys
from etcdpy.tools.changes.writer import PlanWriter
from etcdpy.commands.ctl.main import run

def close(descriptor):
    reading, writing = os.pipe()
    os.close(reading)
    os.dup2(writing, descriptor)

def send(*names):
    for name in names:
        signal.raise_signal(signal.Signals[name])

setup, statement, write_next = sys.argv.pop(1), sys.argv.pop(1), PlanWriter.write_next
PlanWriter.write_next = lambda writer: exec(statement) or write_next(writer)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
exec(setup)
run()
"""


@pytest.fixture(scope="module")
def served(candidate, tmp_path_factory):
    directory = tmp_path_factory.mktemp("scripts")
    flags = (
        f"--audit-log-path={directory}/audit",
        "--audit-log-level=all",
        f"--backup-url={directory.as_uri()}/archive",
    )
    with Server(candidate, directory, (*LOW, *flags)) as server:
        with Client(server.endpoint, timeout=30) as client:
            enable_auth(client)
        with Client(server.endpoint, user="root", password=PASSWORD, timeout=30) as client:
            yield server.endpoint, client, directory / "audit"


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    scene = UndoScene(*served[:2], tmp_path, capfd, monkeypatch)
    scene.save(TWENTY)
    return scene


def apply_disturbed(scene, statement, setup=""):
    flags = (f"--endpoints={scene.endpoint}", *PATIENT, ROOT, "apply", scene.file, "-y")
    command = (sys.executable, "-c", DISTURBED, setup, statement, *flags)
    return subprocess.run(command, capture_output=True, text=True, env=clean_environment(), check=False)


@pytest.mark.release
@pytest.mark.parametrize(
    ("setup", "statement", "code", "written"),
    [
        ("", "send('SIGHUP', 'SIGHUP', 'SIGTERM', 'SIGUSR1', 'SIGUSR2', 'SIGALRM')", 5, OPERATIONS),
        pytest.param(
            "signal.signal(signal.SIGHUP, signal.SIG_IGN)", "send('SIGHUP')", 0, 20, marks=pytest.mark.release
        ),
        ("", "close(1)", 1, 20),
        ("", "close(2); print('a warning', file=sys.stderr)", 0, 20),
    ],
    ids=["hangup", "nohup", "closed output", "closed errors"],
)
def test_a_disturbed_run_prints_its_undo_command(scene, setup, statement, code, written):
    done = apply_disturbed(scene, statement, setup)
    assert (done.returncode, len(scene.keys)) == (code, written), done.stderr
    (command,) = (line for line in (done.stdout + done.stderr).splitlines() if "--revert" in line)
    assert PASSWORD not in command
    scene.paste(command, f"--password={PASSWORD}")
    assert scene.keys == {}


@pytest.mark.release
def test_a_pipe_that_closes_during_the_preview_is_reported(scene):
    done = apply_disturbed(scene, "", "close(1)")
    assert (done.returncode, scene.keys) == (1, {})
    assert "broken pipe. Nothing was changed" in done.stderr


@pytest.mark.release
def test_edit_prints_its_undo_command_after_a_closed_pipe(scene):
    scene.put(k="old")
    flags = (f"--endpoints={scene.endpoint}", *PATIENT, ROOT, "edit", f"{scene.prefix}k")
    environment = clean_environment(VISUAL="""sh -c 'printf new > "$0"'""")
    command = (sys.executable, "-c", DISTURBED, "close(1)", "", *flags)
    done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    assert (done.returncode, scene.keys, "--revert" in done.stderr) == (1, {"k": "new"}, True), done.stderr


@pytest.mark.release
def test_a_repeated_signal_ends_the_run_with_an_unknown_outcome(scene):
    done = apply_disturbed(scene, "send('SIGTERM', 'SIGTERM')")
    assert (done.returncode, "outcome is unknown" in done.stderr) == (-signal.SIGTERM, True)


@pytest.mark.parametrize(
    "line",
    [
        "apply FILE -y --diff",
        "backup now",
        "doctor",
        "dump /",
        "history k",
        "kube deleted",
        "ls",
        "rollback k --revert=1",
        "usage",
    ],
)
def test_json_is_alone_on_standard_output(scene, line, capfd, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO(PASSWORD))
    monkeypatch.setattr(os, "isatty", lambda _: False)
    words = (word.replace("FILE", str(scene.file)) for word in line.split())
    run_command([f"--endpoints={scene.endpoint}", *PATIENT, "--user=root", "-wjson", *words])
    output, errors = capfd.readouterr()
    assert json.loads(output)
    assert "Password: " in errors


def test_only_a_missing_permission_is_a_problem_and_an_audited_refusal(scene, served):
    def refusals(marker):
        scene.client.put(marker, "")
        eventually(lambda: marker in served[2].read_text())
        return [
            line for line in served[2].read_text().splitlines() if '"refused"' in line and "alice" in line
        ]

    scene.client.role_grant_permission("reader", "read", prefix(scene.root))
    for name in TWENTY:
        scene.client.role_grant_permission("reader", "write", scene.prefix + name)
    for pairs in (dict.fromkeys(TWENTY, "v" * 4000), {"k00": "w" * 4000}):
        scene.save(pairs)
        assert scene.report(ALICE, "-y")["problems"] == []
    assert refusals("/first-marker") == []
    scene.save(other="1")
    assert [one["kind"] for one in scene.report(ALICE, "--dry-run", code=1)["problems"]] == ["permission"]
    assert json.loads(refusals("/second-marker")[0])["probe"]


def test_an_edit_outlasts_its_token(scene, monkeypatch):
    scene.put(k="old")
    monkeypatch.setenv("VISUAL", "echo new >")
    request = pb.AuthUserChangePasswordRequest(name="root", password=PASSWORD)  # this ends the user's tokens
    scene.on_write.append(lambda send: (scene.client.call(rpcs.USER_CHANGE_PASSWORD, request), send())[1])
    scene.ctl(ROOT, "edit", f"{scene.prefix}k")
    assert (scene.keys, scene.on_write) == ({"k": "new"}, [])
