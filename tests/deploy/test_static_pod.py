"""The static pod's command starts a member with certificates like kubeadm's, and its probes are answered."""

import re
import subprocess
from functools import partial
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client, Tls
from etcdpy.testing.ports import free_ports
from tests.deploy.manifests import probe_port, static_pod
from tests.support.pki import Authority
from tests.support.programs import clean_environment, etcdpy_command
from tests.support.scrape import fetch
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

pytestmark = pytest.mark.release

ADDRESS = "127.0.0.2"  # stands for the node's address, beside 127.0.0.1


def write_certificates(directory: Path) -> Tls:
    """Write the files that kubeadm creates, and return those of an API server."""
    authority = Authority(directory)
    for name in ("server", "peer"):
        identity = authority.member(name, ("localhost", "node1", "127.0.0.1", ADDRESS))
        identity.cert.rename(directory / f"{name}.crt")
    ca = authority.ca.rename(directory / "ca.crt")
    api_server = authority.client("kube-apiserver-etcd-client")
    return Tls(ca=ca, cert=api_server.cert, key=api_server.key)


def replaced(arguments: Iterable[str], replacements: dict[str, str]) -> list[str]:
    """Replace in one pass, because a new port such as 23815 can begin like an old one."""
    assert [old for old in replacements if old not in " ".join(arguments)] == []
    pattern = "|".join(map(re.escape, replacements))
    return [re.sub(pattern, lambda old: replacements[old[0]], one) for one in arguments]


def test_member_starts_and_answers_the_probes(tmp_path: Path) -> None:
    (container,) = static_pod()["containers"]
    client_port, peer_port, metrics_port = free_ports(3)
    tls = write_certificates(tmp_path / "pki")
    arguments = replaced(
        container["command"][1:],
        {
            "192.0.2.11": ADDRESS,
            ":2379": f":{client_port}",
            ":2380": f":{peer_port}",
            f":{probe_port(container, 'livenessProbe')}": f":{metrics_port}",
            "/etc/kubernetes/pki/etcd": str(tmp_path / "pki"),
            "/var/lib/etcd": str(tmp_path / "data"),
        },
    )
    with subprocess.Popen([*etcdpy_command(), *arguments], env=clean_environment()) as process:
        try:
            for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
                get = container[probe]["httpGet"]
                eventually(partial(is_ok, f"{get['host']}:{metrics_port}", get["path"]))
            for host in ("127.0.0.1", ADDRESS):
                with Client(f"https://{host}:{client_port}", tls=tls) as client:
                    client.put("greeting", "hello")
        finally:
            process.kill()


def is_ok(endpoint: str, path: str) -> bool:
    return fetch(endpoint, path).status == 200
