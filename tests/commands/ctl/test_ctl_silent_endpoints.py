"""A command works although its first endpoints drop all packets, as the hosts of a site without power do."""

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from etcdpy.client import Client
from tests.support.programs import ETCDPYCTL, clean_environment
from tests.support.server import Server

pytestmark = [pytest.mark.land, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's backlog")]


def open_silent_port(stack):
    """Linux drops the SYN of a new connection while the backlog is full."""
    address = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0)).getsockname()
    stack.enter_context(socket.create_connection(address))
    return f"127.0.0.1:{address[1]}"


def test_a_login_passes_ten_silent_endpoints(candidate, tmp_path):
    with Server(candidate, tmp_path, ["--bcrypt-cost=4"]) as server, ExitStack() as stack:
        with Client(server.endpoint) as client:
            client.user_add("root", "secret")
            client.user_grant_role("root", "root")
            client.auth_enable()
        endpoints = ",".join([*(open_silent_port(stack) for _ in range(10)), server.endpoint])
        command = [*ETCDPYCTL, f"--endpoints={endpoints}", "--user=root:secret", "--dial-timeout=3s"]
        done = subprocess.run(
            [*command, "put", "key", "value"],
            capture_output=True,
            text=True,
            env=clean_environment(),
            check=False,
        )
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr
