"""Text from the cluster cannot control the terminal, and connection flags reach each connection."""

import pytest

from etcdpy.client import Client
from etcdpy.client.errors import EtcdError
from etcdpy.commands.ctl import check, responses
from etcdpy.commands.ctl.client import CommandClient
from etcdpy.commands.ctl.main import run_command
from etcdpy.commands.ctl.printer import Printer
from etcdpy.proto import rpc_pb2 as pb
from tests.support.pki import Authority
from tests.support.server import Server

pytestmark = pytest.mark.land

ODD = "a\x1b[2J\r\nforged\x9b"


@pytest.fixture
def ctl(capfd):
    return lambda *arguments: (run_command(arguments), "".join(capfd.readouterr()))


def is_escaped(text):
    return "forged" in text and not any(part in text for part in ("\x1b", "\r", "\x9b", "\nforged"))


def test_names_are_escaped_and_keys_are_not(candidate, tmp_path, ctl):
    with Server(candidate, tmp_path, ("--bcrypt-cost=4",)) as server, Client(server.endpoint) as client:
        client.role_add(ODD)
        for user in (ODD, "alice"):
            client.user_add(user, "secret")
        client.user_grant_role("alice", ODD)
        client.put(ODD, ODD)
        endpoints = f"--endpoints={server.endpoint}"
        for line in ("user list", "role list", "user get alice", "user get alice --detail", "usage"):
            assert is_escaped(ctl(endpoints, *line.split())[1]), line
        assert is_escaped(ctl(endpoints, "role", "list", "-wjson")[1])
        assert ctl(endpoints, "get", ODD) == (0, f"{ODD}\n{ODD}\n")


@pytest.mark.parametrize("form", ["simple", "table", "fields", "json"])
def test_members_and_statuses_are_escaped(form, capfd):
    printer = Printer(form)
    members = pb.MemberListResponse(members=[pb.Member(ID=1, name=ODD, peerURLs=[ODD], clientURLs=[ODD])])
    status = (ODD, pb.StatusResponse(version=ODD, storageVersion=ODD, errors=[ODD]))
    for output in (responses.member_list(members, printer), responses.endpoint_status([status])):
        printer.show(output)
        assert is_escaped(capfd.readouterr().out)


@pytest.mark.parametrize("line", ["get key", "endpoint status", "endpoint health", "defrag"])
@pytest.mark.parametrize("prefix", ["", "etcdserver: "])
def test_errors_of_the_server_are_escaped(line, prefix, ctl, monkeypatch):
    def fail(*_, **__):
        raise EtcdError(prefix + ODD)

    monkeypatch.setattr(CommandClient, "try_call", fail)
    code, text = ctl("--endpoints=unix:///nonexistent/socket", *line.split())
    assert code == 1
    assert is_escaped(text)


@pytest.mark.release
def test_datascale_reads_the_metrics_with_the_tls_flags(candidate, tmp_path, ctl, monkeypatch):
    monkeypatch.setitem(check.SCALE_LOADS, "s", (4, 2))
    authority = Authority(tmp_path / "ca")
    own, server = authority.member(), Server(candidate, tmp_path / "server")
    url = server.use_tls(*own.server_flags, f"--trusted-ca-file={authority.ca}", "--client-cert-auth")
    flags = (f"--cacert={authority.ca}", f"--cert={own.cert}", f"--key={own.key}")
    with server:
        for endpoint in (url, url.removeprefix("https://")):
            code, text = ctl(f"--endpoints={endpoint}", *flags, "check", "datascale")
            assert (code, "PASS: Approximate system memory used" in text) == (0, True), text


def test_the_variable_of_the_timeout_limits_a_snapshot(tmp_path, ctl, monkeypatch):
    timeouts = []
    monkeypatch.setattr(
        CommandClient, "receive", lambda _, rpc, request, timeout: timeouts.append(timeout) or ()
    )
    arguments = (
        "--endpoints=unix:///nonexistent/socket",
        "snapshot",
        "save",
        "--consistency=s",
        str(tmp_path / "file"),
    )
    ctl(*arguments)
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", "7s")
    ctl(*arguments)
    assert timeouts == [None, 7]
