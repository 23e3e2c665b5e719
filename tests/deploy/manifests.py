"""Reads the files of `deploy/` as Kubernetes and systemd do."""

import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

import yaml

from etcdpy.config.harms import judge_start
from etcdpy.config.ineffective import find_ineffective
from etcdpy.config.sources import load
from etcdpy.config.validation import check

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from etcdpy.config.settings import Config
    from etcdpy.config.sources import DeferredLog

DEPLOY = Path(__file__).parent.parent.parent / "deploy"
MANIFESTS = sorted(DEPLOY.glob("*/*.yaml"))
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


def objects(path: Path) -> dict[tuple[str, str], Any]:
    """Return the objects of a manifest by kind and name."""
    return parse_objects(path.read_text())


def parse_objects(text: str) -> dict[tuple[str, str], Any]:
    documents = filter(None, yaml.load_all(text, LOADER))
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def static_pod() -> Any:
    return objects(DEPLOY / "kubeadm/etcd.yaml")["Pod", "etcd"]["spec"]


def stateful_set() -> Any:
    return objects(DEPLOY / "kubernetes/etcd.yaml")["StatefulSet", "etcd"]["spec"]


def environment(container: Any, pod_name: str) -> dict[str, str]:
    """Return the variables of a container."""
    values: dict[str, str] = {}
    for variable in container.get("env", []):
        if variable.get("valueFrom", {}).get("secretKeyRef", {}).get("optional"):
            continue
        # The only field that our manifests refer to is the pod's name.
        text = variable.get("value", pod_name)
        values[variable["name"]] = expand(text, values)
    return values


def expand(text: str, variables: dict[str, str]) -> str:
    """Replace `$(NAME)` if that variable exists, and `$$` with `$`."""
    return re.sub(
        r"\$\$|\$\(([^)]*)\)",
        lambda found: "$" if found[1] is None else variables.get(found[1], found[0]),
        text,
    )


def probe_port(container: Any, probe: str) -> int:
    """Return the port of a container's HTTP probe."""
    name = container[probe]["httpGet"]["port"]
    return next(int(port["containerPort"]) for port in container["ports"] if port["name"] == name)


def valid_config(arguments: Sequence[str], variables: Mapping[str, str]) -> Config:
    messages: list[DeferredLog] = []
    config = load(arguments, variables, messages)
    check(config)
    judge_start(config, has_data=False, has_password=True)
    assert [one.fields for one in messages if "unrecognized" in one.message] == []
    assert find_ineffective(config) == []
    return config
