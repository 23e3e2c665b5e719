"""Runs Helm on the chart. The first `helm` on PATH is used, or else that of conda-forge."""

import json
import os
import subprocess
from typing import TYPE_CHECKING, Any

from tests.deploy.manifests import DEPLOY, parse_objects
from tests.support.programs import conda_program

if TYPE_CHECKING:
    from pathlib import Path

CHART = DEPLOY / "helm/etcdpy"
IMAGE = "--set=image.repository=etcdpy"
ALL_VALUES = f"--values={DEPLOY.parent}/tests/deploy/all_values.yaml"


class HelmFailed(Exception):
    """The message is Helm's output."""


def helm_program() -> str:
    return conda_program("helm", "kubernetes-helm")


def helm(*arguments: str | Path, kubeconfig: str | Path = os.devnull, stdin: str = "") -> str:
    """Return the output of a command, which never sees the user's cluster. Raises HelmFailed."""
    command = [helm_program(), f"--kubeconfig={kubeconfig}", *arguments]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("HELM_")}
    done = subprocess.run(command, input=stdin, env=variables, capture_output=True, text=True, check=False)
    if done.returncode:
        raise HelmFailed(done.stdout + done.stderr)
    return done.stdout


def render(
    *flags: str, release: str = "etcd", namespace: str = "etcd", **values: Any
) -> dict[tuple[str, str], Any]:
    """Return the objects of a new release by kind and name. Raises HelmFailed."""
    values.setdefault("image", {"repository": "etcdpy"})
    values.setdefault("confirmedMembers", values.get("replicaCount", 3))
    values["tls"] = {"renderOnce": True, **values.get("tls", {})}
    arguments = (release, CHART, f"--namespace={namespace}", "--values=-", *flags)
    return parse_objects(helm("template", *arguments, stdin=json.dumps(values)))


def only(objects: dict[tuple[str, str], Any], kind: str) -> Any:
    """Return the one object of a kind."""
    (found,) = [one for one in objects.values() if one["kind"] == kind]
    return found


def pod_of(objects: dict[tuple[str, str], Any], kind: str = "StatefulSet") -> Any:
    return only(objects, kind)["spec"]["template"]["spec"]


def container_of(objects: dict[tuple[str, str], Any], kind: str = "StatefulSet") -> Any:
    (container,) = pod_of(objects, kind)["containers"]
    return container
