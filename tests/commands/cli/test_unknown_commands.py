"""A wrong subcommand of one of etcdpy's own groups fails, so that a scheduled job cannot pass for ever."""

import sys

import pytest

from etcdpy.commands.commandline.programs import OWN_COMMANDS, SYNONYMS
from etcdpy.commands.ctl import commands as ctl_commands
from etcdpy.commands.utl import commands as utl_commands
from tests.commands.cli import running
from tests.commands.cli.running import MAINS

pytestmark = pytest.mark.land

run = running.run


OF_ETCDUTL = {"completion", "defrag", "hashkv", "migrate", "snapshot", "version"}


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("etcdpyctl backup verify file:///archive", "run `etcdpyutl backup verify`"),
        (
            "etcdpyctl -w json backup verify --identity=key.txt file:///archive",
            "run `etcdpyutl backup verify`",
        ),
        ("etcdpyctl backup restore --help", "run `etcdpyutl backup restore`"),
        ("etcdpyctl backup -- list", "run `etcdpyutl backup list`"),
        ("etcdpyctl salvage old --data-dir=new", "run `etcdpyutl salvage`"),
        ("etcdpyutl backup now", "run `etcdpyctl backup now`"),
        ("etcdpyutl --endpoints=127.0.0.1:1 backup now", "run `etcdpyctl backup now`"),
        ("etcdpyutl doctor --hash", "run `etcdpyctl doctor`"),
        ("etcdpyutl backup verfy file:///archive", "Did you mean this?\n\tverify\n"),
        ("etcdpyctl undo /app/ --prefix", "Did you mean this?\n\tetcdpyctl rollback\n"),
        ("etcdpyutl Revert", "\tetcdpyctl rollback\n"),
        ("etcdpyctl restore file", "\tetcdpyutl snapshot restore\n"),
        ("etcdpyctl set a b", "\tetcdpyctl put\n"),
        ("etcdpyctl backup save", "Run 'etcdpyctl backup --help' for usage."),
        ("etcdpyutl backup s3://me:hunter2@bucket?sig=hunter2", '"s3://***@bucket?sig=***"'),
    ],
)
def test_an_unknown_command_fails_and_names_the_right_one(run, line, advice):
    code, output, errors = run(line)
    assert (code, output) == (1, "")
    assert errors.startswith("Error: unknown command")
    assert advice in errors
    assert "hunter2" not in errors


@pytest.mark.parametrize(
    "line",
    [
        *("etcdpyctl backup", "etcdpyutl backup", "etcdpyutl backup --help", "etcdpyutl help backup"),
        *("etcdpyctl member unknown", "etcdpyctl snapshot verify", "etcdpyutl snapshot save"),  # as in etcd
    ],
)
def test_help_pages_and_the_groups_of_etcd_succeed(run, line):
    code, output, errors = run(line)
    assert (code, "Usage:" in output, errors) == (0, True, "")


def test_the_table_of_programs_has_each_command_that_etcd_lacks():
    own = {
        "etcdpyctl": [one for one in ctl_commands.ROOT.commands if one.is_addition],
        "etcdpyutl": [one for one in utl_commands.ROOT.commands if one.name not in OF_ETCDUTL],
    }
    for program, commands in own.items():
        assert all(one.is_addition for one in commands if one.commands)
        paths = {leaf.path for one in commands for leaf in one.commands or (one,)}
        assert paths == {f"{program} {command}" for command in OWN_COMMANDS[program]}


@pytest.mark.parametrize("command", SYNONYMS)
def test_each_suggested_command_exists(run, command):
    assert f"Usage:\n  {command} " in run(f"{command} --help")[1]


@pytest.mark.parametrize("program", MAINS)
def test_the_version_is_also_a_flag(run, program, monkeypatch):
    assert run(f"{program} --version") == run(f"{program} -w json --version") == run(f"{program} version")
    assert "unknown flag: --version" in run(f"{program} snapshot --version")[2]
    monkeypatch.setattr(sys, "argv", [program.replace("py", "")])
    assert "unknown flag: --version" in run(f"{program} --version")[2]
