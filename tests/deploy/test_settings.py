"""The flags and variables of the manifests and of the systemd unit are valid settings."""

import re
import subprocess

import pytest
import yaml

from etcdpy import __version__
from tests.deploy.manifests import DEPLOY, environment, stateful_set, static_pod, valid_config
from tests.support.tiers import installed_program

pytestmark = pytest.mark.land

UNIT = DEPLOY / "systemd/etcdpy.service"


def test_static_pod_has_valid_flags() -> None:
    (container,) = static_pod()["containers"]
    program, *flags = container["command"]
    assert program == "etcd"
    assert valid_config(flags, {}).name == "node1"
    assert valid_config(flags, {}).compact_on_quota


def test_stateful_set_has_valid_variables() -> None:
    (container,) = stateful_set()["template"]["spec"]["containers"]
    config = valid_config([], environment(container, "etcd-1"))
    assert config.name == "etcd-1"
    assert config.compact_on_quota
    assert config.initial_advertise_peer_urls == ("https://etcd-1.etcd.etcd.svc:2380",)


def test_systemd_unit_has_valid_variables() -> None:
    variables = dict(re.findall(r"(?m)^Environment=(\w+)=(.+)$", UNIT.read_text()))
    assert str(valid_config([], variables).data_dir) == "%S/etcdpy"
    assert valid_config([], variables).compact_on_quota


def test_systemd_unit_needs_its_settings() -> None:
    lines = UNIT.read_text().splitlines()
    assert {"EnvironmentFile=/etc/default/etcdpy", "AssertFileNotEmpty=/etc/default/etcdpy"} <= set(lines)


def test_systemd_unit_allows_the_paths_of_the_manual() -> None:
    lines = UNIT.read_text().splitlines()
    assert "ProtectSystem=strict" not in lines  # it makes every other disk read-only
    assert "LogsDirectory=etcdpy" in lines


def test_compose_has_no_variable_without_a_value() -> None:
    """In an included file, it would erase the value from `.env`, such as root's password."""
    services = yaml.safe_load((DEPLOY.parent / "docker-compose.yml").read_text())["services"]
    for service in services.values():
        for variables in (service["environment"], service.get("build", {}).get("args", {})):
            assert isinstance(variables, dict)
            assert None not in variables.values()


def test_compose_names_the_image_after_the_project_and_the_release() -> None:
    for file in ("docker-compose.yml", "examples/compose/compose.yaml"):
        images = re.findall(r"(?m)^ +image: (.*)", (DEPLOY.parent / file).read_text())
        assert images == [f"${{COMPOSE_PROJECT_NAME}}-etcdpy:{__version__}"]


def test_systemd_accepts_the_unit() -> None:
    program = installed_program("systemd-analyze")
    done = subprocess.run([program, "verify", UNIT], capture_output=True, text=True, check=False)
    complaints = [line for line in done.stderr.splitlines() if "is not executable" not in line]
    assert complaints == []
