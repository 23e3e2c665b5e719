"""The commands that etcdctl has only up to 3.5 work, and name their replacement."""

import json
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.commandline.completion import SHELLS
from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl.main import main as etcdpyutl
from tests.releases import stored_data
from tests.support.releases import RELEASES

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


@pytest.fixture
def etcdpyctl(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], tmp_path: Path):
    """Runs `etcdpyctl` in this process, beside the files of a release."""
    stored_data.unpack(RELEASES[-1] / "files.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)
    return lambda line: (ctl.run_command(line.split()), *capfd.readouterr())


@pytest.mark.parametrize("line", ["snapshot status snapshot.db -w json", "-w json snap st snapshot.db"])
def test_snapshot_status(etcdpyctl, capfd: pytest.CaptureFixture[str], line: str) -> None:
    code, output, messages = etcdpyctl(line)
    assert (code, messages) == (0, "Deprecated: Use `etcdpyutl snapshot status` instead.\n\n")
    assert json.loads(output)["revision"] == 20
    assert etcdpyutl(["snapshot", "status", "snapshot.db", "-w", "json"]) == 0
    assert capfd.readouterr().out == output


def test_snapshot_restore_and_defrag(etcdpyctl, tmp_path: Path) -> None:
    flags = "--name one --initial-cluster one=http://localhost:2380 --bump-revision 5 --mark-compacted"
    code, _, messages = etcdpyctl(f"--endpoints=127.0.0.1:1 snapshot restore snapshot.db {flags}")
    assert code == 0
    assert messages.startswith("Deprecated: Use `etcdpyutl snapshot restore` instead.\n")
    database = tmp_path / "one.etcd" / stored_data.DATABASE
    assert etcdpyctl(f"snapshot status {database}")[1].split(", ")[1] == "25"
    before = database.stat().st_ino
    code, _, messages = etcdpyctl("defrag --data-dir one.etcd")
    assert code == 0
    assert messages.startswith("Deprecated: Use `etcdpyutl defrag` instead.\n")
    assert database.stat().st_ino != before


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("snapshot status", 128, "requires exactly one argument"),
        ("snapshot status missing", 1, "no such file"),
        ("snapshot restore snapshot.db --data-dir data", 1, "not empty"),
        ("snapshot restore snapshot.db --nonsense", 1, "unknown flag: --nonsense"),
        ("defrag --data-dir missing", 1, "Failed to defragment"),
        ("snapshot s", 128, "snapshot save expects one argument"),
    ],
)
def test_failures_of_old_commands(etcdpyctl, line: str, code: int, message: str) -> None:
    result = etcdpyctl(line)
    assert result[0] == code
    assert message in result[2]


@pytest.mark.parametrize("line", ["snapshot", "defrag --help", *(f"completion {shell}" for shell in SHELLS)])
def test_help_and_completions_omit_old_commands(etcdpyctl, line: str) -> None:
    code, output, _ = etcdpyctl(line)
    assert code == 0
    assert "Usage" in output or "save" in output
    assert [word for word in ("restore", "data-dir", "Deprecated", "snapshot status") if word in output] == []
