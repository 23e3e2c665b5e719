"""What reaches a member from `.env` and the shell. This needs Compose, but no engine."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.deploy.manifests import DEPLOY
from tests.support.tiers import installed_program

pytestmark = pytest.mark.land
PASSWORD = "ETCD_ROOT_PASSWORD"
BASE = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "COMPOSE"))}


@pytest.fixture(params=["cluster", "."], ids=["alone", "included"])
def read_project(request, tmp_path):
    """Return a function that gives the project as Compose resolves it."""
    compose = [installed_program("docker"), "compose"]
    if subprocess.run([*compose, "version"], capture_output=True, check=False).returncode:
        pytest.skip("Docker's plugin compose is not installed")
    (tmp_path / "cluster").mkdir()
    shutil.copy(DEPLOY.parent / "docker-compose.yml", tmp_path / "cluster")
    (tmp_path / "compose.yaml").write_text("include: [cluster/docker-compose.yml]\n")

    def read(settings, **shell):
        (tmp_path / "cluster/.env").write_text(settings)
        command = [*compose, "config", "--format=json"]
        return json.loads(subprocess.check_output(command, cwd=tmp_path / request.param, env=BASE | shell))

    return read


@pytest.fixture
def variables_of_member(read_project):
    """Return a function that gives the variables of a program that the image's entry point starts."""

    def read(settings, **shell):
        given = read_project(settings, **shell)["services"]["m1"]["environment"]
        passed = {name: value.replace("$$", "$") for name, value in given.items() if value is not None}
        command = [sys.executable, "-m", "etcdpy.commands.container", "env"]
        lines = subprocess.check_output(command, env=BASE | passed, text=True).splitlines()
        return dict(line.partition("=")[::2] for line in lines)

    return read


def test_each_line_reaches_the_member(variables_of_member):
    settings = {
        PASSWORD: "a$b #c",
        "ETCDPY_TLS": "true",
        "ALLOW_NONE_AUTHENTICATION": "no",
        "ETCDPY_VOLUME_PREFIX": "secure-",
        "ETCD_BACKUP_URL": "file:///backup",
    }
    text = "\r\n".join(f"{name}='{value}'" for name, value in settings.items())
    assert settings.items() <= variables_of_member(text, **{PASSWORD: "of another cluster"}).items()
    assert settings.items() <= variables_of_member(text).items()


def test_each_line_reaches_the_build_and_the_certificates(read_project):
    service = read_project("ETCDPY_PURE=1\nETCDPY_VOLUME_PREFIX=secure-\n")["services"]["certificates"]
    assert service["build"]["args"] == {"ETCDPY_PURE": "1"}
    assert service["environment"] == {"ETCDPY_VOLUME_PREFIX": "secure-"}


@pytest.mark.parametrize("settings", ["", "ETCDPY_VOLUMES_OF=old", "COMPOSE_PROJECT_NAME=other"])
def test_member_knows_whose_volume_it_has(read_project, settings):
    project = read_project(settings)
    owner = project["services"]["m1"]["environment"]["ETCDPY_VOLUMES_OF"]
    assert owner == ("old" if "VOLUMES_OF" in settings else project["name"])
    assert project["volumes"]["m1"]["name"] == f"{owner}_m1"


@pytest.mark.parametrize("shell", [{}, {PASSWORD: ""}, {PASSWORD: "exported"}])
def test_without_its_line_the_password_comes_from_the_shell(variables_of_member, shell):
    assert variables_of_member("", **shell).get(PASSWORD) == shell.get(PASSWORD)
