"""Reads the files of `deploy/` as Kubernetes and systemd do."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).parent.parent.parent / "deploy"
MANIFESTS = sorted(DEPLOY.glob("*/*.yaml"))


def objects(path: Path) -> dict[tuple[str, str], Any]:
    """Return the objects of a manifest by kind and name."""
    documents = yaml.safe_load_all(path.read_text())
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def static_pod() -> Any:
    return objects(DEPLOY / "kubeadm/etcd.yaml")["Pod", "etcd"]["spec"]


def stateful_set() -> Any:
    return objects(DEPLOY / "kubernetes/etcd.yaml")["StatefulSet", "etcd"]["spec"]


def environment(container: Any, pod_name: str) -> dict[str, str]:
    """Return the variables of a container. `$(NAME)` is the value of an earlier variable."""
    values: dict[str, str] = {}
    for variable in container["env"]:
        if variable.get("valueFrom", {}).get("secretKeyRef", {}).get("optional"):
            continue
        # The only field that our manifests refer to is the pod's name.
        text = variable.get("value", pod_name)
        values[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], text)
    return values


def probe_port(container: Any, probe: str) -> int:
    """Return the port of a container's HTTP probe."""
    name = container[probe]["httpGet"]["port"]
    return next(int(port["containerPort"]) for port in container["ports"] if port["name"] == name)
