"""A first start with a wrong setting fails before it creates a member or contacts a cluster."""

import asyncio
import errno
import os
import socket
from pathlib import Path

import pytest

from etcdpy import embed
from etcdpy.config import process
from etcdpy.config.logs.logger import Logger
from etcdpy.config.sources import load
from etcdpy.lifecycle import preparation
from etcdpy.testing.ports import free_ports

pytestmark = pytest.mark.land

LISTEN_FLAGS = [f"--listen-{kind}-urls" for kind in ("peer", "client", "client-http", "metrics")]
MISSING_FILES = "--cert-file=missing --key-file=missing --peer-auto-tls"


class ReachedCluster(Exception):
    """The start has passed its checks."""


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Return a function that starts a member, up to the point at which it would look for its cluster."""

    async def reach_cluster(*_):
        raise ReachedCluster

    def start(flags="", **options):
        usual = [f"--{name}-urls=http://127.0.0.1:0" for name in ("listen-peer", "listen-client")]
        given = flags.format(taken=taken.getsockname()[1], free=free, directory=tmp_path).split()
        config = load(["--data-dir=data", *usual, *given], {}, [])
        process.run(embed.start(config, Logger.silent(), **options))

    monkeypatch.chdir(tmp_path)  # the path of a unix socket must be short
    monkeypatch.setattr(preparation, "find_cluster", reach_cluster)
    monkeypatch.setattr(preparation, "find_place", reach_cluster)
    (free,) = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        yield start


@pytest.mark.release
@pytest.mark.parametrize("join", ["", "--join=http://127.0.0.1:{taken}"])
@pytest.mark.parametrize(
    ("flags", "error"),
    [
        *((flag + "=http://127.0.0.1:{taken}", "already in use") for flag in LISTEN_FLAGS),
        *((flag + "=unix://{directory}/missing/socket", "listen unix") for flag in LISTEN_FLAGS),
        *((f"{flag}=https://127.0.0.1:0 {MISSING_FILES}", "missing") for flag in LISTEN_FLAGS[1:]),
        ("--peer-cert-file=missing --peer-key-file=missing", "missing"),
        ("--listen-peer-urls=http://127.0.0.1:{free} --listen-client-urls=http://localhost:{free}", "in use"),
        ("--listen-peer-urls=http://127.0.0.1:{free},https://127.0.0.1:{free} --peer-auto-tls", "in use"),
        ("--listen-peer-urls=http://0.0.0.0:{free} --listen-client-urls=http://127.0.0.1:{free}", "in use"),
        ("--auth-token=jwt,sign-method=RS256,priv-key=missing", "auth"),
    ],
)
def test_a_wrong_flag_is_found_first(start, flags, error, join):
    with pytest.raises(embed.StartError, match=error):
        start(f"{flags} {join}")


def test_a_root_password_that_is_too_long_is_found_first(start):
    for flags in ("", "--initial-cluster-state=existing"):
        with pytest.raises(embed.StartError, match="72 bytes"):
            start(flags, root_password="x" * 73)


def test_a_wrong_tracing_setting_is_found_first(start, monkeypatch):
    monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "-1")
    with pytest.raises(embed.StartFailed, match="max_queue_size"):
        start("--enable-distributed-tracing --distributed-tracing-address=127.0.0.1:{taken}")


def test_no_certificate_is_generated_for_a_wrong_address(start):
    with pytest.raises(OSError, match="in use"):
        start("--peer-auto-tls --listen-peer-urls=https://127.0.0.1:{taken}")
    assert not Path("data/fixtures").exists()


@pytest.mark.parametrize(
    "flags",
    [
        "--listen-client-urls=http://127.0.0.1:{free},https://127.0.0.1:{free} --auto-tls",
        "--listen-client-urls=unix://client:0 --listen-peer-urls=unix://peer:0",
        "--cert-file=unused --key-file=unused",
    ],
)
def test_usable_addresses_are_released(start, flags):
    for _ in range(2):
        with pytest.raises(ReachedCluster):
            start(flags)
    assert os.listdir() == ["data"]


def test_no_port_accepts_a_connection_during_the_check(start, monkeypatch):
    """A script that waits for a port would go on, and then be refused."""
    results = []

    def probe_and_close(server, close=asyncio.Server.close):
        for bound in server.sockets:
            with socket.socket() as probe:
                results.append(probe.connect_ex(bound.getsockname()))
        close(server)

    monkeypatch.setattr(process, "run", asyncio.run)  # uvloop's servers cannot be patched
    monkeypatch.setattr(asyncio.Server, "close", probe_and_close)
    with pytest.raises(ReachedCluster):
        start()
    assert results == [errno.ECONNREFUSED] * 2


def test_the_socket_of_a_running_member_survives_the_check(start):
    with socket.create_server("client:0", family=socket.AF_UNIX), socket.socket(socket.AF_UNIX) as client:
        with pytest.raises(ReachedCluster):
            start("--listen-client-urls=unix://client:0")
        client.connect("client:0")
