"""A restore or an export that is stopped at any step leaves a whole result or none, and no plain data."""

import json
import os
import signal

import pytest

from etcdpy.commands.utl.backup import export
from etcdpy.operations.backup.workspace import PREFIX
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.server.startup.bootstrap import STAGING_NAME, DataDirectoryError, lock_data_directory
from tests.commands.utl.conftest import Utl
from tests.commands.utl.interrupting import SCRIPT
from tests.support.tiers import sized

pytestmark = pytest.mark.release

# The default follows the clock, so the results of two runs would differ.
BUMP = "--bump-revision=1000000000"
SIGNALS = (signal.SIGKILL, signal.SIGINT, signal.SIGTERM, signal.SIGKILL, signal.SIGHUP)


@pytest.fixture
def utl(recording, tmp_path):
    recording.write(tmp_path / "archive", until="leases")
    (tmp_path / "runs").mkdir()
    return Utl(tmp_path)


def interrupted(utl, signals, *command):
    """Yield the number and the signal of each run. The last run has reached its end."""
    done = utl.run_script(SCRIPT, json.dumps(signals), sized(9, 1), "backup", *command)
    assert (done.code, done.error_text) == (0, "")
    codes = json.loads(done.output.splitlines()[-1])
    assert len(codes) > sized(2, 20)
    assert [code for _, code in codes] == [
        *(130 if one == signal.SIGINT else -one for one, _ in codes[:-1]),
        0,
    ]
    return [(run, number) for run, (number, _) in enumerate(codes, 1)]


def signal_lists():
    """The short form takes the signals in turn; the long one sends both kinds at each step."""
    return [SIGNALS] if sized(1, 0) else [(signal.SIGKILL,), (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)]


def test_restore(utl):
    for attempt, signals in enumerate(signal_lists()):
        runs = interrupted(utl, signals, "restore", "./archive", f"--data-dir=runs/{attempt}-RUN", BUMP)
        expected = utl.run_ok("hashkv", f"runs/{attempt}-{len(runs)}/member/snap/db")
        for run, number in runs:
            data = utl.directory / "runs" / f"{attempt}-{run}"
            if not (data / "member").exists():
                if number != signal.SIGKILL:
                    assert not data.exists()
                    continue
                if (data / STAGING_NAME).exists():
                    with pytest.raises(DataDirectoryError, match="has not finished"):
                        lock_data_directory(resolve_layout(str(data), ""))
                utl.run_ok("backup", "restore", "./archive", f"--data-dir={data}", BUMP)
            assert utl.run_ok("hashkv", data / "member/snap/db") == expected
            assert list(data.glob("member/wal/*.wal"))
            assert not list(data.rglob(f"{PREFIX}*"))


def test_export(utl):
    for attempt, signals in enumerate(signal_lists()):
        for run in range(1, 100):
            (utl.directory / "runs" / f"{attempt}-{run}").mkdir()
        runs = interrupted(utl, signals, "export", "./archive", f"runs/{attempt}-RUN/file")
        expected = (utl.directory / f"runs/{attempt}-{len(runs)}/file").read_bytes()
        for run, number in runs:
            directory = utl.directory / "runs" / f"{attempt}-{run}"
            assert number == signal.SIGKILL or not list(directory.glob(f"{PREFIX}*"))
            utl.run_ok("backup", "export", "./archive", directory / "next")
            assert {path.name for path in directory.iterdir()} <= {"file", "next"}
            assert all(path.read_bytes() == expected for path in directory.iterdir())


def test_an_export_is_synced_before_it_gets_its_name_and_replaces_no_newcomer(utl, monkeypatch):
    target, synced = utl.directory / "file", []
    monkeypatch.setattr(
        export, "sync_file", lambda file: synced.append((os.fstat(file).st_size, target.exists()))
    )
    monkeypatch.setattr(export, "sync_name", lambda path: synced.append((path.stat().st_size, True)))
    utl.run_ok("backup", "export", "./archive", "file")
    assert synced == [(target.stat().st_size, False), (target.stat().st_size, True)]
    target.unlink()
    monkeypatch.setattr(export, "sync_file", lambda _: target.write_text("mine"))
    assert "nothing is exported over it" in utl.run("backup", "export", "./archive", "file").errors
    assert target.read_text() == "mine"


def test_a_full_disk_leaves_nothing(utl):
    commands = [("restore", "./archive", "--data-dir=runs/data"), ("export", "./archive", "runs/file")]
    for limit in (150_000, 1000, 60_000)[: sized(1, 3)]:
        for command in commands[: sized(1, 2)]:
            done = utl.run_in_subprocess("backup", *command, file_bytes_max=limit)
            assert done.code == 1
            assert done.error_text.startswith("Error: cannot write the temporary files"), done.errors
            assert not list((utl.directory / "runs").iterdir())
