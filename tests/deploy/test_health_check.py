"""The image's health check uses HTTP also if the client port has TLS."""

import json
import re
import socket
import subprocess

import pytest

from etcdpy.testing.ports import free_ports
from tests.deploy.manifests import DEPLOY
from tests.support.forking import ForkingCluster
from tests.support.programs import clean_environment, etcdpy_command
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


def is_healthy(client_port, metrics_urls):
    text = (DEPLOY.parent / "Dockerfile").read_text().replace("\\\n", "")
    command = json.loads(re.search(r"HEALTHCHECK .* CMD (.*)", text)[1].replace("2379", str(client_port)))
    variables = clean_environment(ETCD_LISTEN_METRICS_URLS=metrics_urls)
    done = subprocess.run(command, env=variables, capture_output=True, check=False, timeout=60)
    return done.returncode == 0


def test_check_prefers_a_plain_metrics_port(tmp_path):
    port, closed = free_ports(2)
    flags = [f"--listen-metrics-urls=http://127.0.0.1:{port}"]
    with ForkingCluster(tmp_path, size=1, flags=flags, command=etcdpy_command()):
        eventually(lambda: is_healthy(port, ""))
        assert is_healthy(closed, f"http://0.0.0.0:{port}")
        assert is_healthy(port, f"http://127.0.0.1:{closed}")  # a config file overrules the variable
        assert not is_healthy(closed, f"https://127.0.0.1:{port}")


@pytest.mark.release
def test_check_ends_if_the_member_waits_for_a_quorum():
    """The engine kills only the shell of a check that takes too long, so its children would pile up."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert not is_healthy(silent.getsockname()[1], "")
