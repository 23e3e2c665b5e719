"""Long commands show progress on a terminal, and leave the same text there as in a file."""

import contextlib
import re
import shutil

import pytest

from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl.main import main
from etcdpy.operations.invocation.progress import Progress
from tests.support.backups import sample_snapshot
from tests.support.server import Server
from tests.support.terminal import terminal

from .conftest import Result

pytestmark = pytest.mark.land


def visible(received):
    """Return the text that remains on the screen."""
    lines = []
    for written in received.decode().split("\r\n"):
        line = ""
        for part in written.split("\r"):
            line = part + line[len(part) :]
        lines.append(line.rstrip())
    return "\n".join(lines)


@pytest.mark.release
def test_commands_on_files(utl, tmp_path):
    (tmp_path / "file").write_bytes(sample_snapshot())
    for command, shown in (
        (
            "snapshot restore file --bump-revision=0 --data-dir=restored",
            r"Writing the database 100% \[#+\] 0:",
        ),
        ("defrag --data-dir=restored", r"Rewriting +\d+% "),
        ("export --from=restored --data-dir=exported", r"Writing the database +[1-9]\d+% "),
        ("defrag --data-dir=exported", r"Rewriting [\d.]+ kB"),
        ("import --from=exported --data-dir=imported", r"Writing the database 100%"),
    ):
        with terminal() as (_, received), contextlib.chdir(tmp_path):
            assert main(command.split()) == 0
        assert re.search(shown, received.decode()), command
        if not command.startswith("defrag"):
            shutil.rmtree(tmp_path / command.rpartition("=")[2])
        piped, screen = utl.run(*command.split()), Result(0, "", visible(received))
        assert "\r" not in piped.errors
        assert screen.error_text == piped.error_text == ""
        assert [line.split("\t")[0] for line in screen.log_messages] == [
            line.split("\t")[0] for line in piped.log_messages
        ]


def test_snapshot_save(candidate, tmp_path, monkeypatch):
    with Server(candidate, tmp_path) as server:
        command = [f"--endpoints={server.endpoint}", "snapshot", "save", str(tmp_path / "file")]
        with terminal() as (_, received):
            assert ctl.run_command(command) == 0
        monkeypatch.setenv("ETCDCTL_WRITE_OUT", "json")
        with terminal() as (_, beside_json):
            assert ctl.run_command(command) == 0
    assert beside_json == b""
    assert re.search(r"Saving 100% \[#+\] (\S+ kB) of \1", received.decode())
    assert visible(received) == ""


@pytest.mark.parametrize(
    ("form", "delay_s", "is_shown"),
    [("table", 0, True), ("table", 3600, False), ("json", 0, False), ("fields", 0, False)],
)
def test_no_line_for_short_work_or_beside_output_for_programs(tmp_path, form, delay_s, is_shown):
    (tmp_path / "file").write_bytes(sample_snapshot())
    with terminal(delay_s=delay_s) as (_, received):
        assert main(["snapshot", "status", str(tmp_path / "file"), "-w", form]) == 0
    assert bool(received) == is_shown


def test_line_fits_the_terminal_and_is_erased_after_an_error():
    with terminal(20) as (_, received), contextlib.suppress(OSError), Progress("Saving", 2000) as progress:
        progress.advance(500)
        raise OSError
    assert b"Saving  25% [#####" in received
    assert max(map(len, received.split(b"\r"))) == 19
    assert visible(received) == ""
