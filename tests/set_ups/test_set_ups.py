"""Each public set-up starts, restarts, and restarts without its first secrets, or its row states the harm."""

import os
import socket
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from etcdpy.commands import cli
from etcdpy.config import validation
from etcdpy.config.harms import judge_start
from etcdpy.config.value_types import ConfigError
from etcdpy.operations.root_user import read_switch
from tests.manual.shell import IN_NAMESPACE, NEEDS_NAMESPACE
from tests.set_ups.table import IP, TABLE
from tests.support.pki import Authority
from tests.support.programs import clean_environment, etcdpy_command, reference_program
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

STARTED_IN_CI = ("etcd-sample-config-with-the-address-of-the-host", "bitnami-image-with-password-file")


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("name", TABLE)
def test_the_verdict(tmp_path, monkeypatch, name, size):
    row = TABLE[name]
    monkeypatch.chdir(tmp_path)

    def judge(*, has_secrets, **facts):
        arguments, variables = row.prepare(tmp_path, has_secrets=has_secrets, size=size)
        monkeypatch.setattr(os, "environ", variables)
        config, password = cli.load_settings(arguments, [])
        validation.check(config)
        judge_start(config, has_password=bool(password), **facts)
        return bool(password)

    has_login = False
    if row.harm:
        with pytest.raises(ConfigError, match=row.harm):
            judge(has_secrets=True, has_data=False)
    else:
        has_login = judge(has_secrets=True, has_data=False)
    for has_secrets in (True, False):
        judge(has_secrets=has_secrets, has_data=True)
        judge(has_secrets=has_secrets, has_data=True, has_login=has_login)


def test_the_table_has_thirty_sources():
    assert len({row.source for row in TABLE.values()}) >= 30


def start(command, row, directory, *, has_secrets):
    """Run a member until it tells systemd that it is ready. Return whether it did, and its log."""
    arguments, variables = row.prepare(directory, has_secrets=has_secrets)
    notes = []

    def has_decided():
        with suppress(BlockingIOError):
            notes.append(systemd.recv(100, socket.MSG_DONTWAIT))
        return any(b"READY=1" in note for note in notes) or member.poll() is not None

    with (
        tempfile.TemporaryDirectory() as short,  # the path of a socket has a limit
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        (directory / "output").open("w") as output,
    ):
        systemd.bind(str(Path(short, "notify")))
        environment = clean_environment(NOTIFY_SOCKET=systemd.getsockname(), **variables)
        line = [*IN_NAMESPACE, *command, *arguments]
        with subprocess.Popen(line, cwd=directory, env=environment, stdout=output, stderr=output) as member:
            try:
                eventually(has_decided)
                is_ready = member.poll() is None
            finally:
                member.terminate()
    return is_ready, (directory / "output").read_text()


def three_starts(command, row, directory):
    Authority(directory).member(hosts=("localhost", "127.0.0.1", IP))
    for has_secrets in (True, True, False):
        is_ready, log = start(command, row, directory, has_secrets=has_secrets)
        assert is_ready, log
    (database,) = directory.glob("*/member/snap/db")
    return database


@NEEDS_NAMESPACE
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in STARTED_IN_CI else pytest.mark.release) for name in TABLE]
)
def test_real_starts(tmp_path, name):
    row = TABLE[name]
    if row.harm:
        is_ready, log = start(etcdpy_command(), row, tmp_path, has_secrets=True)
        assert not is_ready
        assert row.harm in log
        assert not list(tmp_path.glob("*/member"))
    else:
        database = three_starts(etcdpy_command(), row, tmp_path)
        assert bool(read_switch(database)) == ("ALLOW_NONE_AUTHENTICATION=no" in row.variables)


@pytest.mark.explore
@NEEDS_NAMESPACE
@pytest.mark.parametrize("name", TABLE)
def test_etcd_starts_too(tmp_path, name):
    assert three_starts([reference_program("etcd")], TABLE[name], tmp_path).stat().st_size
