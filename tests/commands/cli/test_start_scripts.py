"""What start scripts and service managers expect of the programs."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.commands import cli
from etcdpy.config.logs.logger import Level, Logger
from tests.support.inprocess import configurations, run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

WITHOUT_STREAMS = ("sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", sys.executable)


@pytest.mark.release
@pytest.mark.parametrize("command", ["cli --version", "ctl.main version", "utl.main version"])
def test_program_runs_with_closed_streams(command):
    subprocess.run([*WITHOUT_STREAMS, "-m", *f"etcdpy.commands.{command}".split()], check=True)


def test_etcdpyutl_collects_garbage_but_skips_its_modules():
    code = (
        "import gc; from etcdpy.commands.utl.script import run; "
        "assert run() == 1 and gc.isenabled() and gc.get_freeze_count() > 10_000"
    )
    subprocess.run([sys.executable, "-c", code, "link"], check=True)


def test_etcdpyctl_collects_garbage_only_after_its_imports():
    code = """
import gc, os
from etcdpy.commands.ctl import commands, main

class Module:
    @property
    def watch(self):
        assert not gc.isenabled()
        return lambda *_: os._exit(7 if gc.isenabled() and gc.get_freeze_count() else 1)

commands.watch = Module()
main.run()
"""
    assert subprocess.run([sys.executable, "-c", code, "watch", "a"], check=False).returncode == 7


def test_no_file_becomes_a_standard_stream():
    code = "import etcdpy.commands, os; assert all(map(os.get_inheritable, (0, 1, 2)))"
    subprocess.run([*WITHOUT_STREAMS, "-c", code], check=True)


def test_hangup_is_ignored_while_the_server_is_loaded(monkeypatch):
    received = []
    monkeypatch.setattr(cli, "run_member", lambda *_: os.kill(os.getpid(), signal.SIGHUP))
    previous = signal.signal(signal.SIGHUP, lambda *_: received.append(True))
    try:
        cli.run_command([])
    finally:
        signal.signal(signal.SIGHUP, previous)
    assert not received


def test_streams_to_a_peer_are_logged_as_in_etcd(tmp_path):
    lines = []
    log = Logger(Level.INFO, [SimpleNamespace(write=lambda line: lines.append(json.loads(line)))])

    def logged(field):
        message = "established TCP streaming connection with remote peer"
        return {
            (one["remote-peer-id"], one[field]) for one in lines if one["msg"] == message and field in one
        }

    async def scenario():
        first, second = configurations(tmp_path, 2)
        servers = await asyncio.gather(embed.start(first, log), embed.start(second, Logger.silent()))
        peer = f"{servers[1].member.member_id:x}"
        both = {(peer, "stream Message"), (peer, "stream MsgApp v2")}
        try:
            await wait_until(lambda: logged("stream-reader-type") == logged("stream-writer-type") == both)
        finally:
            for server in servers:
                await server.stop()

    run(scenario())
