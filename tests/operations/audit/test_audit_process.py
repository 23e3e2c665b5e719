"""The logs of a member's process: SIGHUP, logrotate, and passwords in the place of a name."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.operations.audit.auditing import read_lines, require_login
from tests.support.client import Client, Refusal
from tests.support.server import Server
from tests.support.tiers import installed_program
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

PAGE = Path(__file__).resolve().parents[3] / "docs/operate/undo.md"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "audit.log"


@pytest.fixture
def server(candidate, path):
    flags = (f"--audit-log-path={path}", "--audit-log-level=all", "--log-level=debug", "--bcrypt-cost=4")
    with Server(candidate, path.parent, flags) as running:
        eventually(lambda: "notifying init daemon" in running.log)
        yield running


def test_hangup_reopens_the_file(server, path):
    path.unlink()
    os.kill(server.pid, signal.SIGHUP)
    eventually(path.exists)
    assert server.stop() == -signal.SIGTERM


def test_logrotate_file_of_the_manual_loses_no_line(server, path):
    text = re.search(r"```text\n(/var/log/[^`]+)", PAGE.read_text())[1]
    text = text.replace("/var/log/etcdpy", str(path.parent)).replace("su etcdpy etcdpy", "")
    settings = path.with_name("logrotate.conf")
    settings.write_text(re.sub("systemctl .*", f"kill -HUP {server.pid}", text))
    settings.chmod(0o644)
    command = [installed_program("logrotate"), "--force", f"--state={path.parent}/state", settings]
    with Client(server.endpoint) as client:
        client.call(pb.PutRequest(key=b"before"))
        eventually(lambda: bool(read_lines(path)))
        subprocess.run(command, check=True)
        eventually(path.exists)
        client.call(pb.PutRequest(key=b"after"))
    assert server.stop() == -signal.SIGTERM
    files = (path.with_name("audit.log.1"), path)
    assert [[line["key"] for line in read_lines(file)] for file in files] == [["before"], ["after"]]


def test_password_in_a_user_name_is_in_no_log(server, path):
    name = "eve:MARKER:MARKER"
    with Client(server.endpoint) as client:
        require_login(client, "eve")
        for request in (
            *[pb.AuthenticateRequest(name=name, password="other")] * 22,  # the last ones are summed up
            pb.AuthUserChangePasswordRequest(name=name, password="other"),
            pb.AuthUserGrantRoleRequest(user=name, role="app"),
            pb.AuthUserRevokeRoleRequest(name=name, role="app"),
            pb.AuthUserGetRequest(name=name),
            pb.AuthUserDeleteRequest(name=name),
        ):
            assert isinstance(client.outcome(request), Refusal)
    server.stop()
    for text in (path.read_text(), server.log):
        assert '"user":"eve:***"' in text
        assert "MARKER" not in text
