"""Pods of the StatefulSet as processes.

Each pod has its own loopback address and sees the names of the services in its /etc/hosts. Only the addresses
on which it listens and the directories of data and certificates are not those of the manifest.
"""

import base64
import contextlib
import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from tests.deploy.manifests import DEPLOY, environment, expand, objects, probe_port, stateful_set
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.scrape import Page, fetch
from tests.support.tiers import needs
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
# Like the address of a service without a ready pod, it refuses connections and belongs to no member.
NO_POD = f"{SUBNET}.100"
ETCDPYUTL = Path(sys.executable).parent / "etcdpyutl"
CONTAINER = stateful_set()["template"]["spec"]["containers"][0]
SECONDS_MAX = 30.0


class Pod:
    """A pod with its data. It can be started again after its process has ended."""

    def __init__(self, name: str, address: str, directory: Path, container: Any) -> None:
        self.name = name
        self.address = address
        self.data = directory / name
        self._log = directory / f"log-of-{name}"
        self._prefix = (*WITH_HOSTS, str(directory / "hosts"))
        self._replacements = {
            "0.0.0.0": address,
            "/var/lib/etcd": str(self.data),
            "file:///backup": (directory / "backup").as_uri(),
            "/etc/etcd": f"{directory}/pki",
        }
        self._path = f"{directory / 'bin'}:/usr/sbin:/usr/bin:/sbin:/bin"
        self.use(container)
        self.peer_url = self._environment["ETCD_INITIAL_ADVERTISE_PEER_URLS"]
        self.service_url = self._environment["ETCD_JOIN_OPTIONAL_URLS"]
        self._process: subprocess.Popen[bytes] | None = None

    def use(self, container: Any) -> None:
        """Take the command and the variables for the next start from a container's specification."""
        self._container = container
        variables = environment(container, self.name)
        self._command = [expand(part, variables) for part in container["command"]]
        self._variables = {name: self._with_own_paths(value) for name, value in variables.items()}
        self._environment = clean_environment(PATH=self._path) | self._variables

    def exec_prefix(self) -> str:
        """Return the words before a shell command that let it run as with `kubectl exec`."""
        variables = [f"{name}={value}" for name, value in self._variables.items()]
        variables += ["ETCDCTL_DIAL_TIMEOUT=30s", "ETCDCTL_COMMAND_TIMEOUT=30s"]
        return shlex.join([*self._prefix, "env", f"PATH={self._path}", *variables])

    def run_beside(self, *command: str) -> str:
        """Return the output of a program that resolves names like this pod, but lacks its variables."""
        done = subprocess.run(
            [*self._prefix, *command], env=clean_environment(), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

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

    def terminate(self) -> None:
        """Stop the pod as a rollout does."""
        assert self._process is not None
        self._process.terminate()
        self.wait()

    def recover(self, pods: list[Pod], *flags: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Build a new cluster on this pod's volume. recover.py does that with one Job for each volume."""
        directories = [pod.data / "data" for pod in pods]
        for directory in directories:
            directory.parent.mkdir(exist_ok=True)
        command = [
            *(str(ETCDPYUTL), "recover-cluster", *map(str, directories), f"--data-dir={self.data / 'data'}"),
            *(f"--name={self.name}", f"--initial-advertise-peer-urls={self.peer_url}"),
            *("--new-disk", "--without-login", "--timeout=1s", "--resume-command=the script", *flags),
        ]
        return subprocess.run(
            [*self._prefix, *command], env=self._environment | variables, capture_output=True, text=True
        )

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
        get = self._container[name]["httpGet"]
        return fetch(f"{self.address}:{probe_port(self._container, name)}", get["path"])

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            time.sleep(0.2)  # leaves the CPU to the pods
            return self.probe("readinessProbe").status == 200

        try:
            eventually(is_ready, 180)
        except AssertionError as error:
            raise AssertionError(self._log.read_text()[-5000:]) from error


@contextlib.contextmanager
def prepared_pods(
    directory: Path, count: int = PODS, name: str = "etcd", container: Any = CONTAINER
) -> Iterator[list[Pod]]:
    made = [
        Pod(f"{name}-{number}", f"{SUBNET}.{number + 1}", directory, container) for number in range(count)
    ]
    write_hosts(directory, made, made[:3][-1].address)
    write_certificates(directory / "pki")
    (directory / "backup").mkdir(exist_ok=True)  # the claim's mount point
    subprocess.run([ETCDPYUTL, "link", directory / "bin"], check=True)
    try:
        yield made
    finally:
        for pod in made:
            pod.stop()


def write_hosts(directory: Path, pods: list[Pod], service_address: str) -> None:
    """Name the pods, and let the service for clients lead to an address. Running pods see the change."""
    names = [f"{pod.address} {urlsplit(pod.peer_url).hostname}" for pod in pods]
    names.append(f"{service_address} {urlsplit(pods[0].service_url).hostname}\n")
    (directory / "hosts").write_text("\n".join(names))


def write_secret(directory: Path, secret: Any) -> None:
    """Write the keys of a Secret as files. A reader never sees half a file."""
    directory.mkdir(exist_ok=True)
    for key, value in secret["data"].items():
        (directory / "new").write_bytes(base64.b64decode(value))
        (directory / "new").replace(directory / key)


def write_certificates(directory: Path) -> None:
    """Write the keys of the Secret that cert-manager creates for the members."""
    certificate = objects(DEPLOY / "kubernetes/certificates.yaml")["Certificate", "etcd-member"]["spec"]
    assert {"server auth", "client auth"} <= set(certificate["usages"])
    authority = Authority(directory)
    identity = authority.member(certificate["commonName"], certificate["dnsNames"])
    identity.cert.rename(directory / "tls.crt")
    identity.key.rename(directory / "tls.key")
    authority.ca.rename(directory / "ca.crt")
