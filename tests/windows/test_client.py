"""The client library and `etcdpyctl` on Windows."""

import asyncio
import importlib
import os
import pkgutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

import etcdpy.client
import etcdpy.commands.ctl
import etcdpy.testing
import etcdpy.tools
from etcdpy.foundation.systems import processes
from tests.support.programs import clean_environment
from tests.support.waiting import eventually

pytestmark = pytest.mark.explore

CTL = str(Path(sysconfig.get_path("scripts"), "etcdpyctl.exe"))
WAITER = """
import signal, sys, threading, time
from etcdpy.client import Client

def report_wait():
    while sys._current_frames()[threading.main_thread().ident].f_code.co_name != "wait":
        time.sleep(0.01)
    print("waiting", flush=True)

signal.signal(signal.SIGBREAK, signal.default_int_handler)
with Client(sys.argv[1], timeout=600) as client, client.watch("quiet") as watch, client.view("quiet") as view:
    threading.Thread(target=report_wait, daemon=True).start()
    try:
        exec(sys.argv[2])
    except KeyboardInterrupt:
        print("interrupted")
"""
TYPIST = """
import msvcrt, os
from etcdpy.commands.ctl.main import run

os.dup2(os.open("CONIN$", os.O_RDWR), 0)
msvcrt.ungetwch(chr(3))
run()
"""


@pytest.fixture(scope="module")
def server(etcd_servers):
    with etcd_servers.single() as running:
        yield running


@pytest.fixture
def client(server):
    with server.client(timeout=30) as connected:
        yield connected


@pytest.fixture
def tools(tmp_path, monkeypatch):
    """A directory on PATH, with characters in its name that mean something to cmd.exe."""
    directory = tmp_path / "R&D tools"
    directory.mkdir()
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    return directory


def ctl_command(server, *arguments):
    return [CTL, f"--endpoints={server.endpoint}", "--dial-timeout=30s", "--command-timeout=30s", *arguments]


def ctl(server, *arguments, text="", **options):
    options.setdefault("stdout", subprocess.PIPE)
    command = ctl_command(server, *arguments)
    return subprocess.run(
        command, input=text.encode(), stderr=subprocess.PIPE, env=clean_environment(), **options
    )


def write_batch_file(path, program):
    """Write a batch file that passes its arguments to a Python program."""
    script = path.parent.parent / "program.py"
    script.write_text(program)
    path.write_text(f'@"{sys.executable}" "{script}" %*\n')


def test_all_modules_can_be_imported():
    for package in (etcdpy.client, etcdpy.commands.ctl, etcdpy.testing, etcdpy.tools):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            assert importlib.import_module(module.name)


def test_each_way_to_save_a_snapshot_replaces_an_older_file(server, client, tmp_path):
    async def save_with_asyncio():
        async with server.async_client(timeout=30) as other:
            await other.save_snapshot(path)

    path = tmp_path / "saved.db"
    for save in (
        lambda: client.save_snapshot(path),
        lambda: asyncio.run(save_with_asyncio()),
        lambda: ctl(server, "snapshot", "save", str(path), check=True),
    ):
        path.write_text("older")
        save()
        assert list(tmp_path.iterdir()) == [path]
        assert path.stat().st_size % 512 == 32


@pytest.mark.parametrize(
    "statement",
    [
        "for event in watch: pass",
        "for change in view.changes(): pass",
        "client.lock('taken').acquire()",
        "client.queue('empty').get()",
        "client.lease(600).wait_lost()",
    ],
)
def test_ctrl_c_ends_a_wait(server, client, statement):
    command = [sys.executable, "-c", WAITER, server.endpoint, statement]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with client.lock("taken"), processes.start_server(command, **pipes) as waiter:
        try:
            assert waiter.stdout.readline() == b"waiting\r\n", waiter.stdout.read()
            processes.request_stop(waiter)
            assert waiter.communicate(timeout=30)[0] == b"interrupted\r\n"
        finally:
            waiter.kill()


def test_ctrl_c_releases_the_lock_of_the_command(server, client):
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with processes.start_server(ctl_command(server, "lock", "--ttl=600", "held"), **pipes) as holder:
        try:
            key = holder.stdout.readline().strip()
            assert client.get(key).count == 1
            processes.request_stop(holder)
            assert holder.wait(30) == 0
        finally:
            holder.kill()
    assert client.get(key).count == 0


@pytest.mark.parametrize("name", ["job", "job.cmd", r"R&D tools\job"])
def test_lock_runs_a_batch_file(server, tools, name):
    write_batch_file(tools / "job.cmd", "import sys; print(sys.argv[1:]); sys.exit(7)")
    (tools / "job").write_text("#!/bin/sh\n")  # npm installs both
    done = ctl(server, "lock", "L", name, "a b", "c&d", "", cwd=tools.parent)
    assert (done.stdout, done.returncode) == (b"['a b', 'c&d', '']\r\n", 7), done.stderr


def test_lock_refuses_an_argument_that_cmd_would_change(server, tools):
    (tools / "job.cmd").write_text("@echo ran\n")
    done = ctl(server, "lock", "L", "job", "%PATH%")
    assert (done.stdout, done.returncode) == (b"", 1)
    assert b'cmd.exe cannot pass ", % or a line break to a batch file' in done.stderr


def test_lost_lock_ends_the_program_that_a_batch_file_has_started(server, client, tools):
    program = "import os, time; print(os.environ['ETCD_LOCK_KEY'], flush=True); time.sleep(600)"
    write_batch_file(tools / "job.cmd", program)
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with processes.start_server(ctl_command(server, "lock", "lost", "job"), **pipes) as holder:
        try:
            client.revoke(client.get(holder.stdout.readline().strip()).kvs[0].lease)
            # The pipes close only when the program has ended too.
            assert holder.communicate(timeout=60)[1].endswith(b"Error: session expired\n")
        finally:
            holder.kill()


def test_watch_runs_a_batch_file(server, client, tools):
    revision = client.put("watched", "1").header.revision
    seen = tools.parent / "seen"
    (tools / "job.cmd").write_text(f'@echo %ETCD_WATCH_KEY%>"{seen}"\n')
    command = ctl_command(server, "watch", f"--rev={revision}", "watched", "--", "job")
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    with processes.start_server(command, **pipes) as watcher:
        try:
            eventually(lambda: seen.read_text() == '"watched"\n')
        finally:
            watcher.kill()


def test_edit_runs_a_batch_file_and_prints_its_undo_for_powershell(server, client, tools, monkeypatch):
    client.put("Ann's key", "old")
    write_batch_file(
        tools / "code.cmd", "import sys, pathlib; pathlib.Path(sys.argv[2]).write_text(sys.argv[1])"
    )
    monkeypatch.setenv("VISUAL", rf'"{tools}\code" new\value')
    done = ctl(server, "edit", "Ann's key")
    assert client.get("Ann's key").value == rb"new\value", done.stderr
    assert b" rollback 'Ann''s key' --revert=" in done.stdout + done.stderr


def test_pipes_carry_utf8_and_may_close(server):
    done = ctl(server, "txn", text="\r\nput grün €\r\nget grün\r\n\r\n\r\n")
    assert done.stdout == "SUCCESS\n\nOK\n\ngrün\n€\n".encode()
    reader, writer = os.pipe()
    os.close(reader)
    done = ctl(server, "get", "grün", stdout=writer)
    os.close(writer)
    assert (done.returncode, done.stderr) == (1, b"")


def test_password_is_not_read_from_the_console_if_input_is_nul(server):
    command = ctl_command(server, "--user=root", "get", "key")
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=60)
    assert done.stdout.startswith(b"Password: \n")


def test_ctrl_c_at_the_password_prompt_prints_no_traceback(server):
    command = [sys.executable, "-c", TYPIST, *ctl_command(server, "--user=root", "get", "key")[1:]]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with processes.start_server(command, **pipes) as asker:
        try:
            assert asker.communicate(timeout=60)[1] == b"Error: interrupted\n"
        finally:
            asker.kill()


def test_dump_and_apply_keep_a_value(server, client, tmp_path):
    client.put("/files/grün", "€\r\n")
    path = tmp_path / "keys.yaml"
    path.write_bytes(ctl(server, "dump", "/files/", check=True).stdout)
    client.delete("/files/grün")
    done = ctl(server, "apply", "--yes", str(path))
    assert done.returncode == 0, done.stderr
    assert client.get("/files/grün").value == "€\r\n".encode()


@pytest.mark.parametrize("command", ["doctor", "usage", "endpoint status"])
def test_report_runs(server, command):
    done = ctl(server, *command.split())
    assert (done.returncode < 2, bool(done.stdout), done.stderr) == (True, True, b"")


def test_replay_of_an_archive_is_refused_in_one_line(server, tmp_path):
    done = ctl(server, "history", "key", f"--from-backup={tmp_path}")
    (line,) = done.stderr.decode().splitlines()
    assert "WSL" in line
