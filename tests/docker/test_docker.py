"""The container image and README's commands for it, with a real Docker engine."""

from __future__ import annotations

import re
import subprocess
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client, prefix
from tests.docker.engine import ROOT, SLIM, docker, missing_requirement, running_engine
from tests.support.groups import needs
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

COMMANDS = re.findall(r"docker (?:build|run|compose)[^`&]+", (ROOT / "README.md").read_text())
BUILD, RUN, COMPOSE = (command.strip() for command in COMMANDS)
URL = "http://127.0.0.1:2379"
MEGABYTE = 1_000_000
ENDPOINTS = ("127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379")

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(1200),  # includes making the images
    needs(missing_requirement),
]


@pytest.fixture(scope="module", autouse=True)
def _image() -> Iterator[None]:
    with running_engine():
        shell(BUILD)
        yield


def shell(command: str) -> str:
    """Run a command as README shows it."""
    done = subprocess.run(command, shell=True, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def test_readme_command_runs_a_member() -> None:
    with subprocess.Popen(RUN.split(), stdout=subprocess.DEVNULL) as command, Client() as client:
        client.put("a", "b")
        command.terminate()
        assert command.wait() == 0


def test_image_has_only_what_a_member_needs() -> None:
    sizes = [int(docker("image", "inspect", "--format={{.Size}}", image)) for image in ("etcdpy", SLIM)]
    assert sizes[0] - sizes[1] < 120 * MEGABYTE
    listing = docker("run", "--rm", "etcdpy", "sh", "-c", "ls /opt/etcdpy/lib/python3*/site-packages")
    assert "etcdpy" in listing.split()
    assert {"mypy", "pip", "pytest", "setuptools"}.isdisjoint(listing.split())


@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        (["--user=12345:54321"], []),
        (["--read-only"], ["etcd", "--name=other"]),
        (["--user=12345", "--read-only"], ["/usr/local/bin/etcd", "--name=other"]),
        (["--read-only", "--entrypoint=etcd"], []),
        # A static pod of Kubernetes replaces the entry point and has flags for all settings.
        (
            ["--entrypoint=etcd"],
            ["--data-dir=/var/lib/etcd", f"--listen-client-urls={URL}", f"--advertise-client-urls={URL}"],
        ),
        (["--volume={directory}:/var/lib/etcd"], []),
    ],
)
def test_member_runs(options: list[str], arguments: list[str], tmp_path: Path) -> None:
    """A member starts with any user, a read-only file system, and a directory of root."""
    tmp_path.chmod(0o700)
    options = [option.format(directory=tmp_path) for option in options]
    container = docker("run", "--detach", *options, "etcdpy", *arguments)
    assert docker("exec", container, "etcdctl", "put", "a", "b") == "OK"
    docker("stop", container)
    assert docker("inspect", "--format={{.State.ExitCode}}", container) == "0"
    docker("rm", "--volumes", container)


def test_cluster_survives_the_loss_of_each_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """One member is killed, one loses its network, one loses its volume; then all are removed and created."""
    if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        pytest.skip("Docker's plugin compose is not installed")
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "tests")
    shell(COMPOSE)
    with Client(ENDPOINTS) as client:
        docker("compose", "kill", "m1")
        put(client, "without m1")
        shell(COMPOSE)

        docker("network", "disconnect", "tests_default", "tests-m2-1")
        put(client, "without m2")
        docker("network", "connect", "--alias=m2", "tests_default", "tests-m2-1")
        shell(COMPOSE)

        docker("compose", "rm", "--stop", "--force", "m3")
        docker("volume", "rm", "tests_m3")
        put(client, "without m3")
        replace_member("m3")

    docker("compose", "down")
    shell(COMPOSE)
    for endpoint in ENDPOINTS:
        with Client(endpoint) as client:
            found = client.get(prefix("without"), serializable=True)
        assert [item.key for item in found] == [b"without m1", b"without m2", b"without m3"]
    docker("compose", "down", "--volumes")


def put(client: Client, key: str) -> None:
    """Write a key. The member that led may just have been stopped, so the first attempt can fail."""
    eventually(lambda: client.put(key, "").header.revision > 0)


def replace_member(name: str) -> None:
    """Follow the instructions of docker-compose.yml for a member that has lost its volume."""
    etcdctl = ("compose", "exec", "--no-TTY", "m1", "etcdctl", "member")
    lost = re.search(rf"(\w+), started, {name}", docker(*etcdctl, "list"))
    assert lost is not None
    # Refused until the other members have been connected for five seconds.
    eventually(lambda: bool(docker(*etcdctl, "remove", lost[1])))
    eventually(lambda: bool(docker(*etcdctl, "add", name, f"--peer-urls=http://{name}:2380")))
    shell(f"ETCD_INITIAL_CLUSTER_STATE=existing docker compose up --wait {name}")
