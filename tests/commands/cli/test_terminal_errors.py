"""A terminal gets the cause of a failure and the next step, and a slip gets what was probably meant."""

import contextlib
import json
import os
import pty
import socket
import subprocess
import sys

import pytest

from etcdpy.commands import cli, quiet_log
from etcdpy.commands.commandline.programs import ETCD_COMMANDS, OWN_COMMANDS
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.config.logs.line_queue import flush_all
from etcdpy.testing.ports import free_ports
from tests.commands.cli import running

pytestmark = pytest.mark.land

run = running.run

MODULES = {"etcdpy": "etcdpy", "etcdpyctl": "etcdpy.commands.ctl.main"}


def output_of(directory, line, *, on_terminal=True, **variables):
    """Run a command to its end, and return its lines."""
    program, *arguments = line.split()
    command = [sys.executable, "-m", MODULES[program], *arguments]
    reading, writing = pty.openpty() if on_terminal else os.pipe()
    lines = []
    with subprocess.Popen(command, cwd=directory, stdout=writing, stderr=writing, env=os.environ | variables):
        os.close(writing)
        with open(reading) as output, contextlib.suppress(OSError):  # Linux reports the end as an error
            lines.extend(map(str.rstrip, output))
    return lines


@pytest.fixture
def taken():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.release
def test_a_taken_port_adds_two_sentences_to_the_log_of_a_terminal(tmp_path, taken):
    client = f"http://127.0.0.1:{free_ports(1)[0]}"
    urls = f"--listen-client-urls={client} --advertise-client-urls={client}"
    line = f"etcdpy --listen-peer-urls=http://{taken} {urls}"
    *log, _, cause, step = output_of(tmp_path, f"{line} --data-dir=first")
    assert cause == f"Error: listen tcp {taken}: bind: address already in use."
    assert step.endswith("choose another port with --listen-peer-urls.")
    piped = output_of(tmp_path, f"{line} --data-dir=second", on_terminal=False)
    assert [json.loads(text)["msg"] for text in log] == [json.loads(text)["msg"] for text in piped]


@pytest.mark.release
@pytest.mark.parametrize(
    ("line", "variables", "step"),
    [
        ("etcdpy --name=a", {"ETCD_NAME": "b"}, "Unset the variable"),
        ("etcdpy --config-file=none", {}, "Give --config-file the path"),
        ("etcdpy --port 1", {}, "did you mean --listen-client-urls"),
        ("etcdpy gateway strat", {}, "Did you mean `etcdpy gateway start`?"),
        ("etcdpyctl member lst", {}, "Did you mean `etcdpyctl member list`?"),
    ],
)
def test_the_last_line_is_the_next_step(tmp_path, line, variables, step):
    assert step in output_of(tmp_path, line, **variables)[-1]


@pytest.mark.release
def test_a_start_without_settings_shows_no_json(tmp_path):
    (tmp_path / "default.etcd").touch()  # so it fails before it opens the default ports
    _, cause, step = output_of(tmp_path, "etcdpy")
    assert cause.startswith("Error: cannot access data directory")
    assert step.startswith("Correct that path")


@pytest.mark.parametrize(
    ("arguments", "variable", "is_terminal", "expected"),
    [
        ([], "ETCDCTL_USER", True, True),
        ([], "ETCDCTL_USER", False, False),
        (["--name=a"], "ETCDCTL_USER", True, False),
        ([], "ETCD_CONFIG_FILE", True, False),
        ([], "ETCD_ROOT_PASSWORD", True, False),
    ],
)
def test_any_setting_keeps_the_whole_log(monkeypatch, arguments, variable, is_terminal, expected):
    monkeypatch.setattr(os, "isatty", lambda _: is_terminal)
    monkeypatch.setenv(variable, "a")
    assert quiet_log.is_wanted(arguments) is expected


def test_the_quiet_log_keeps_warnings(capfd):
    log = quiet_log.open_quiet_log()
    log.info("started")
    log.warn("slow disk", data_dir="a")
    flush_all()
    assert capfd.readouterr().err == "Warning: slow disk (data-dir: a)\n"


@pytest.mark.release
def test_a_failed_connection_ends_with_its_cause_and_remedy(tmp_path):
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    lines = output_of(tmp_path, f"etcdpyctl --endpoints={endpoint} --command-timeout=1s get a", ETCDCTL_A="b")
    assert not any(line.startswith("{") for line in lines)
    error, cause, remedy = lines[-3:]
    assert error == "Error: context deadline exceeded"
    assert cause.startswith(f"Cannot connect to {endpoint}: nothing listens")
    assert remedy.startswith("If the member is stopped, start it.")


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("etcdpyctl get a --prefx", "--prefix"),
        ("etcdpyctl get a -prefix", "--prefix"),
        ("etcdpyctl get a -o json", "--write-out"),
        ("etcdpyctl --endpoint=a get a", "--endpoints"),
        ("etcdpyctl --endpoint a get a", "--endpoints"),
        ("etcdpyctl gte a --prefix", "`etcdpyctl get`"),
        ("etcdpyctl hashkv", "`etcdpyutl hashkv`"),
        ("etcdpyutl put a b", "`etcdpyctl put`"),
        ("etcdpyutl snapshot restore a --data_dir=b", "--data-dir"),
    ],
)
def test_a_slip_in_a_tool_ends_with_what_was_meant(run, monkeypatch, line, meant):
    assert ("Did you mean " + meant in run(line)[2]) == meant.startswith("--")  # a pipe gets only flags
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    code, _, errors = run(line)
    assert (code, errors.splitlines()[-1]) == (1, f"Did you mean {meant}?")


@pytest.mark.parametrize(
    "line", ["etcdpyctl get a --nonsense", "etcdpyctl get a --timeout-for-all", "etcdpyctl get -x"]
)
def test_a_flag_that_resembles_none_gets_no_guess(run, line):
    assert "Did you mean" not in run(line)[2]


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("put a b", "`etcdpyctl put`"),
        ("snapshot restore a", "`etcdpyutl snapshot restore`"),
        ("gatway", "`etcdpy gateway`"),
        ("version", "`etcdpy --version`"),
        ("--conf=a", "--config-file"),
        ("--quota=1", "--quota-backend-bytes"),
    ],
)
def test_a_slip_in_the_server_names_what_was_meant(capfd, line, meant):
    assert cli.run_command(line.split()) != 0
    assert f"id you mean {meant}" in capfd.readouterr().err


def test_the_tables_have_each_command_of_the_client():
    listed = {command.split()[0] for table in (ETCD_COMMANDS, OWN_COMMANDS) for command in table["etcdpyctl"]}
    assert {command.name for command in ROOT.commands} - listed <= {"completion", "options", "version"}
    assert all(map(ROOT.child, listed))
