"""Pods of the StatefulSet as processes.

Each pod has its own loopback address and sees the names of the services in its /etc/hosts. Only the addresses
on which it listens and the directories of data and certificates are not those of the manifest.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.deploy.manifests import DEPLOY, environment, objects, probe_port, stateful_set
from tests.support.groups import needs
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.scrape import Page, fetch
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

# The ports are fixed, so test processes that run at the same time need different addresses.
SUBNET = f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}"
# Runs a program with another /etc/hosts.
WITH_HOSTS = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')


def can_mount() -> bool:
    if shutil.which("unshare") is None:
        return False
    done = subprocess.run([*WITH_HOSTS, "/etc/hosts", "true"], capture_output=True, check=False)
    return done.returncode == 0


NEEDS_MOUNTS = needs(lambda: "" if can_mount() else "needs root and unshare")
PODS = 4
ETCDPYUTL = Path(sys.executable).parent / "etcdpyutl"
CONTAINER = stateful_set()["template"]["spec"]["containers"][0]
SECONDS_MAX = 30.0


class Pod:
    """A pod with its data. It can be started again after its process has ended."""

    def __init__(self, name: str, address: str, directory: Path) -> None:
        self.name = name
        self.address = address
        self.data = directory / name
        self._log = directory / f"{name}.log"
        self._prefix = (*WITH_HOSTS, str(directory / "hosts"))
        self._replacements = {
            "0.0.0.0": address,
            "/var/lib/etcd": str(self.data),
            "/claims": str(directory),
            "/etc/etcd": f"{directory}/pki",
        }
        self._path = f"{directory / 'bin'}:/usr/sbin:/usr/bin:/sbin:/bin"
        self.use(CONTAINER)
        self.peer_url = self._environment["ETCD_INITIAL_ADVERTISE_PEER_URLS"]
        self._process: subprocess.Popen[bytes] | None = None

    def use(self, container: Any) -> None:
        """Take the command and the variables for the next start from a container's specification."""
        self._command = container["command"]
        variables = environment(container, self.name)
        self._variables = {name: self._with_own_paths(value) for name, value in variables.items()}
        self._environment = clean_environment(PATH=self._path) | self._variables

    def exec_prefix(self) -> str:
        """Return the words before a shell command that let it run as with `kubectl exec`."""
        variables = [f"{name}={value}" for name, value in self._variables.items()]
        return shlex.join([*self._prefix, "env", f"PATH={self._path}", *variables])

    def start(self, **variables: str) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._prefix, *self._command],
                env=self._environment | variables,
                stdout=log,
                stderr=log,
            )

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait(SECONDS_MAX)

    def run_job(self, container: Any, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run another container with the volumes of this pod."""
        self.data.mkdir(exist_ok=True)
        command = [self._with_own_paths(part) for part in container["command"] + container["args"]]
        job_environment = clean_environment(
            PATH=f"{ETCDPYUTL.parent}:{self._environment['PATH']}", **variables
        )
        return subprocess.run(command, env=job_environment, capture_output=True, text=True, check=False)

    def _with_own_paths(self, text: str) -> str:
        for old, new in self._replacements.items():
            text = text.replace(old, new)
        return text

    def lose_data(self) -> None:
        self.stop()
        shutil.rmtree(self.data)

    def wait(self) -> str:
        """Wait until the process ends by itself, and return its last log lines."""
        assert self._process is not None
        self._process.wait(SECONDS_MAX)
        return "".join(self._log.read_text().splitlines(keepends=True)[-10:])

    def log(self) -> str:
        return self._log.read_text()

    def probe(self, name: str) -> Page:
        get = CONTAINER[name]["httpGet"]
        return fetch(f"{self.address}:{probe_port(CONTAINER, name)}", get["path"])

    def wait_ready(self) -> None:
        try:
            eventually(lambda: self.probe("readinessProbe").status == 200, 90)
        except AssertionError as error:
            raise AssertionError(self._log.read_text()[-5000:]) from error


@contextlib.contextmanager
def prepared_pods(directory: Path, count: int = PODS) -> Iterator[list[Pod]]:
    made = [Pod(f"etcd-{number}", f"{SUBNET}.{number + 1}", directory) for number in range(count)]
    write_hosts(directory, made, made[2].address)
    write_certificates(directory / "pki")
    subprocess.run([ETCDPYUTL, "link", directory / "bin"], check=True)
    try:
        yield made
    finally:
        for pod in made:
            pod.stop()


def write_hosts(directory: Path, pods: list[Pod], service_address: str) -> None:
    """Name the pods, and let the service for clients lead to an address. Running pods see the change."""
    names = [f"{pod.address} {pod.name}.etcd.etcd.svc" for pod in pods]
    (directory / "hosts").write_text("\n".join([*names, f"{service_address} etcd-client.etcd.svc\n"]))


def write_certificates(directory: Path) -> None:
    """Write the keys of the Secret that cert-manager creates for the members."""
    certificate = objects(DEPLOY / "kubernetes/certificates.yaml")["Certificate", "etcd-member"]["spec"]
    assert {"server auth", "client auth"} <= set(certificate["usages"])
    authority = Authority(directory)
    identity = authority.member(certificate["commonName"], certificate["dnsNames"])
    identity.cert.rename(directory / "tls.crt")
    identity.key.rename(directory / "tls.key")
    authority.ca.rename(directory / "ca.crt")
