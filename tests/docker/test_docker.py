"""The container image and README's commands for it, with a real Docker engine."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from typing import TYPE_CHECKING

import pytest

from etcdpy.backup.encryption import generate_identity
from etcdpy.client import Client, prefix
from tests.backup import drill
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


def shell(command: str, directory: Path = ROOT) -> str:
    """Run a command as README shows it."""
    done = subprocess.run(command, shell=True, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


@pytest.mark.sized
def test_readme_command_runs_a_member() -> None:
    with subprocess.Popen(RUN.split(), stdout=subprocess.DEVNULL) as command, Client() as client:
        client.put("a", "b")
        command.terminate()
        assert command.wait() == 0


def test_image_has_only_what_a_member_needs() -> None:
    sizes = [int(docker("image", "inspect", "--format={{.Size}}", image)) for image in ("etcdpy", SLIM)]
    assert sizes[0] - sizes[1] < 120 * MEGABYTE
    listing = docker("run", "--rm", "etcdpy", "sh", "-c", "ls /opt/etcdpy/lib/python3*/site-packages")
    assert {"etcdpy", "obstore", "pyrage"} <= set(listing.split())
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
    eventually(lambda: docker("exec", container, "etcdctl", "put", "a", "b") == "OK")
    docker("stop", container)
    assert docker("inspect", "--format={{.State.ExitCode}}", container) == "0"
    docker("rm", "--volumes", container)


@pytest.fixture
def project(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Name the project of compose, and remove it with its volumes at the end."""
    if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        pytest.skip("Docker's plugin compose is not installed")
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "tests")
    yield
    docker("compose", "down", "--volumes")


@pytest.mark.usefixtures("project")
def test_cluster_survives_the_loss_of_each_member() -> None:
    """One member is killed, one loses its network, one loses its volume; then all are removed and created."""
    shell(COMPOSE)
    with Client(ENDPOINTS) as client:
        docker("compose", "kill", "m1")
        put(client, "without m1")
        shell(COMPOSE)

        docker("network", "disconnect", "tests_default", "tests-m2-1")
        put(client, "without m2")
        docker("network", "connect", "--alias=m2", "tests_default", "tests-m2-1")
        shell(COMPOSE)

        docker("compose", "down", "--volumes", "m3")
        put(client, "without m3")
        shell(COMPOSE)
        assert [member.is_learner for member in client.member_list()] == [False] * 3

    docker("compose", "down")
    shell(COMPOSE)
    for endpoint in ENDPOINTS:
        with Client(endpoint) as client:
            found = client.get(prefix("without"), serializable=True)
        assert [item.key for item in found] == [b"without m1", b"without m2", b"without m3"]


@pytest.mark.usefixtures("project")
def test_variable_narrows_the_published_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "host_ip" not in docker("compose", "config")
    monkeypatch.setenv("ETCDPY_PUBLISH_IP", "127.0.0.1")
    assert docker("compose", "config").count("host_ip: 127.0.0.1") == 3


@pytest.mark.slow
@pytest.mark.usefixtures("project")
def test_member_is_replaced_by_hand_and_with_a_password(monkeypatch: pytest.MonkeyPatch) -> None:
    shell(COMPOSE)
    docker("compose", "down", "--volumes", "m3")
    replace_member("m3")
    with Client(ENDPOINTS) as client:
        client.user_add("root", "secret")
        client.user_grant_role("root", "root")
        client.auth_enable()
    docker("compose", "down", "--volumes", "m2")
    monkeypatch.setenv("ETCD_JOIN_PASSWORD", "secret")
    shell(COMPOSE)
    assert "secret" not in docker("compose", "logs")


@pytest.mark.slow
@pytest.mark.usefixtures("project")
def test_cluster_is_recovered_from_one_volume_and_from_a_backup(tmp_path: Path) -> None:
    shell(COMPOSE)
    with Client(ENDPOINTS[0]) as client:
        put(client, "kept")
        client.save_snapshot(tmp_path / "backup.db")
    docker("compose", "down", "--volumes", "m2", "m3")
    docker("compose", "up", "--detach")
    eventually(lambda: "has no quorum" in docker("compose", "logs", "m2"))
    docker("compose", "stop")
    forced = docker("compose", "run", "--detach", "--rm", "m1", "--force-new-cluster")
    eventually(lambda: "ready to serve client requests" in shell(f"docker logs {forced} 2>&1"))
    docker("stop", forced)
    shell(COMPOSE)
    check_kept()

    page = (ROOT / "docs/operate/recover.md").read_text()
    (commands,) = re.findall(r"docker compose down --volumes\n[^`]+", page)
    shell("set -e\n" + commands.replace("backup.db", str(tmp_path / "backup.db")))
    check_kept()


@pytest.mark.slow
@pytest.mark.usefixtures("project")
def test_cluster_is_restored_from_its_archive(tmp_path: Path) -> None:
    """The commands of the manual run in a directory of their own, because they create files."""
    section = (ROOT / "docs/operate/drills.md").read_text().partition("## Docker Compose")[2]
    turn_on, restore, *_ = re.findall(r"```sh\n([^`]+)", section)
    shutil.copy(ROOT / "docker-compose.yml", tmp_path)
    shutil.copytree(ROOT / "deploy/compose", tmp_path / "deploy/compose")
    private, public = generate_identity()
    (tmp_path / "key.txt").write_text(private)
    (tmp_path / "backup.env").write_text(f"ETCD_BACKUP_RECIPIENT={public}\n")
    url = (tmp_path / "backup").as_uri()
    shell(f"set -e\n{turn_on}", tmp_path)
    drill.wait_until_archived(url, 1)
    with Client(ENDPOINTS) as client:
        put(client, "kept")
        header = client.get("kept").header
    drill.wait_until_archived(url, header.revision)
    docker("compose", "kill")
    shell(restore, tmp_path)
    check_kept()
    with Client(ENDPOINTS) as client:
        assert client.get("kept").header.cluster_id != header.cluster_id
    drill.wait_until_archived(url, 1_000_000_000)


@pytest.mark.slow
@pytest.mark.usefixtures("project")
@pytest.mark.parametrize("release", ["71f7abd", "eadd071"])
def test_images_and_volumes_of_a_release(release: str, tmp_path: Path) -> None:
    """The release writes volumes with its own compose file. Then our file runs its image, and ours."""
    image = build_release(release, tmp_path)
    override = tmp_path / "image.json"
    override.write_text(json.dumps({"services": {name: {"image": image} for name in ("m1", "m2", "m3")}}))
    for directory in (tmp_path, ROOT):
        docker("compose", f"--file={directory}/docker-compose.yml", f"--file={override}", "up", "--wait")
        if directory is tmp_path:
            with Client(ENDPOINTS) as client:
                put(client, "kept")
        check_kept()
    # One member of this release replaces itself among those of the old one.
    docker("compose", "down", "--volumes", "m3")
    shell(f"{COMPOSE} m3")
    check_kept()
    shell(COMPOSE)
    check_kept()


def build_release(release: str, directory: Path) -> str:
    """Build the image of a commit, without compiling it, and return its name."""
    shell(f"git archive {release} | tar -x -C {directory}")
    dockerfile = directory / "Dockerfile"
    dockerfile.write_text(dockerfile.read_text().replace("ETCDPY_PURE=0", "ETCDPY_PURE=1"))
    docker("build", "--tag", f"etcdpy:{release}", directory)
    return f"etcdpy:{release}"


def check_kept() -> None:
    """Check that there are three voters, and that each has the key `kept`."""
    for endpoint in ENDPOINTS:
        with Client(endpoint) as client:
            eventually(lambda client=client: [item.key for item in client.get(prefix("kept"))] == [b"kept"])
            assert [member.is_learner for member in client.member_list()] == [False] * 3


def put(client: Client, key: str) -> None:
    """Write a key. The member that led may just have been stopped, so the first attempt can fail."""
    eventually(lambda: client.put(key, "").header.revision > 0)


def replace_member(name: str) -> None:
    """Replace a member that has lost its volume by hand, as docs/operate/replace.md describes."""
    etcdctl = ("compose", "exec", "--no-TTY", "m1", "etcdctl", "member")
    lost = re.search(rf"(\w+), started, {name}", docker(*etcdctl, "list"))
    assert lost is not None
    # Refused until the other members have been connected for five seconds.
    eventually(lambda: bool(docker(*etcdctl, "remove", lost[1])))
    eventually(lambda: bool(docker(*etcdctl, "add", name, f"--peer-urls=http://{name}:2380")))
    shell(f"ETCD_INITIAL_CLUSTER_STATE=existing docker compose up --wait {name}")
