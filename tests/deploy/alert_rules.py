"""Reads the alert rules of `deploy/prometheus`, and runs promtool there."""

import re
import subprocess
from typing import TYPE_CHECKING

import yaml

from tests.deploy.manifests import DEPLOY
from tests.support.tiers import installed_program

if TYPE_CHECKING:
    from pathlib import Path


PROMETHEUS = DEPLOY / "prometheus"
METRIC = re.compile(r"\b(?:etcd|etcdpy|grpc_server|process)_\w+")


def alerts() -> list[dict]:
    groups = yaml.safe_load((PROMETHEUS / "alerts.yml").read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def promtool(*arguments: str | Path) -> None:
    done = subprocess.run(
        [installed_program("promtool"), *arguments],
        cwd=PROMETHEUS,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
