"""Passwords are hidden wherever settings or the command line are shown."""

import asyncio
import json
import signal
import sys

import pytest

from etcdpy.commands import cli
from etcdpy.commands.ctl import main as ctl
from etcdpy.config import process
from etcdpy.config.logs.logger import open_logger
from etcdpy.config.settings import Config
from etcdpy.config.sources import hide_secrets
from etcdpy.server.report.startup_settings import settings
from etcdpy.state.cluster.urls import BadUrl, parse_urls
from tests.api.rpc.listening import Peer, client_port, on_both_loops

pytestmark = pytest.mark.land

# Command lines, and how they are shown.
SECRETS = [
    (["--discovery-password=tiger"], ["--discovery-password=***"]),
    (["-discovery-password=tiger=tiger"], ["-discovery-password=***"]),
    (["--discovery-password", "tiger", "--name", "a"], ["--discovery-password", "***", "--name", "a"]),
    (["-discovery-user", "scott:tiger"], ["-discovery-user", "***"]),
    (["--discovery-password", "--tiger"], ["--discovery-password", "***"]),
    (["--discovery-password tiger"], ["--discovery-password ***"]),
    (["---discovery-password=tiger"], ["---discovery-password=***"]),
    (["--", "--discovery-password=tiger"], ["--", "--discovery-password=***"]),
    (["--discovery-passwd", "tiger"], ["--discovery-passwd", "***"]),
    (["--no-token", "--db-password", "tiger"], ["--no-token", "***", "***"]),
    (["--discovery-endpoints=a:1,scott:tiger@b:2"], ["--discovery-endpoints=a:1,***@b:2"]),
    (
        ["--initial-cluster", "a=http://a:1,b=http://u:tiger@b"],
        ["--initial-cluster", "a=http://a:1,b=http://***@b"],
    ),
    (["--listen-peer-urls=http://u:tiger/tiger@a:1"], ["--listen-peer-urls=http://***@a:1"]),
    (['--listen-peer-urls=ftp://u:tiger "@tiger@a:1'], ["--listen-peer-urls=ftp://***@a:1"]),
    (["http://tiger@a:1"], ["http://***@a:1"]),
]


@pytest.fixture(autouse=True)
def keep_process_state(monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setattr("etcdpy.lifecycle.program.raise_descriptor_limit", lambda: None)


def check_output(capfd):
    output = "".join(capfd.readouterr())
    assert "***" in output
    assert "tiger" not in output


@pytest.mark.parametrize(("arguments", "shown"), SECRETS)
def test_secrets_are_hidden_in_the_command_line_and_its_errors(capfd, arguments, shown):
    assert hide_secrets(arguments) == shown
    assert cli.run_command(["--heartbeat-interval=0", *arguments]) != 0
    assert "tiger" not in "".join(capfd.readouterr())


@pytest.mark.release
@pytest.mark.parametrize("part", ["a:=", "a=", "://a", "a:@", "a:=,"])
def test_the_longest_url_of_a_client_is_refused_without_stalling_the_member(part):
    with pytest.raises(BadUrl):
        parse_urls([part * 300_000 + ",@"])


def test_other_values_are_shown():
    arguments = ["--key-file", "/a@b", "--auth-token=simple", "--name=a@b", "--listen-peer-urls=unix:///a@b"]
    assert hide_secrets(arguments) == arguments


@on_both_loops
async def test_debug_endpoints_hide_secrets(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["etcdpy", *(word for words, _ in SECRETS for word in words)])
    shown = ["etcdpy", *(word for _, words in SECRETS for word in words)]
    async with client_port(tmp_path, enable_pprof=True) as listeners:
        peer = await Peer.connect(listeners.urls[0])
        _, body = await peer.http_request(b"GET /debug/vars HTTP/1.1\r\nHost: x\r\n\r\n")
        assert json.loads(body)["cmdline"] == shown
        _, body = await peer.http_request(b"GET /debug/pprof/cmdline HTTP/1.1\r\nHost: x\r\n\r\n")
        assert body.decode().split("\0") == shown


@pytest.mark.parametrize("variable", ["ETCD_DISCOVERY_ENDPOINTS", "ETCD_LISTEN_PEER_URLS", "ETCD_UNKNOWN"])
def test_credentials_in_variables_are_hidden(capfd, monkeypatch, variable):
    monkeypatch.setenv(variable, "http://u:tiger@a")
    assert cli.run_command(["--heartbeat-interval=0"]) != 0
    check_output(capfd)


def test_settings_and_log_lines_hide_secrets(capfd):
    assert "tiger" not in repr(Config(discovery_user="scott:tiger", discovery_password="tiger"))
    config = Config(discovery_user="scott:tiger", discovery_endpoints=("u:tiger@a:1",))
    log = open_logger()
    log.info("settings", **settings(config, is_initialized=True, local_address=None))
    log.warn("failure", error=OSError("cannot reach https://u:tiger@a:1"), urls=["http://u:tiger@a:1"])
    check_output(capfd)


@pytest.mark.release
@pytest.mark.parametrize("endpoint", ["http://u:tiger@127.0.0.1:x", "u:tiger/tiger@127.0.0.1:x"])
@pytest.mark.parametrize("command", ["gateway", "grpc-proxy"])
def test_proxies_hide_credentials(capfd, monkeypatch, command, endpoint):
    arguments = [command, "start", "--listen-addr=127.0.0.1:0", f"--endpoints={endpoint}"]
    monkeypatch.setattr(sys, "argv", ["etcdpy", *arguments])
    monkeypatch.setattr(process, "stop_signal", lambda: asyncio.get_running_loop().create_future())
    assert cli.run_command(arguments) == 1
    check_output(capfd)


@pytest.mark.parametrize(
    "flags", [["--user=a:tiger"], ["--user=a", "--password=tiger"], ["--auth-jwt-token=tiger"]]
)
def test_etcdpyctl_hides_secrets(capfd, monkeypatch, flags):
    monkeypatch.setenv("ETCDCTL_PASSWD", "tiger")
    assert ctl.run_command(["--debug", "--endpoints=http://u:tiger@127.0.0.1:1", *flags, "get", "a"]) != 0
    check_output(capfd)
