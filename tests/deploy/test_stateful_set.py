"""Pods of the StatefulSet as processes: they form a cluster, which grows, shrinks and replaces lost data.

Each pod has its own loopback address and sees the names of the services in its /etc/hosts. Only the addresses
on which it listens and the directories of data and certificates are not those of the manifest.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.backup.encryption import generate_identity
from etcdpy.client import Client, Tls
from tests.backup import drill
from tests.deploy.manifests import DEPLOY, environment, objects, probe_port, stateful_set
from tests.support.groups import needs
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.scrape import Page, fetch
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

# Runs a program with another /etc/hosts.
WITH_HOSTS = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')


def can_mount() -> bool:
    if shutil.which("unshare") is None:
        return False
    done = subprocess.run([*WITH_HOSTS, "/etc/hosts", "true"], capture_output=True, check=False)
    return done.returncode == 0


pytestmark = [pytest.mark.cluster, needs(lambda: "" if can_mount() else "needs root and unshare")]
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
            "/etc/etcd": f"{directory}/pki",
        }
        self._environment = clean_environment(PATH=f"{directory / 'bin'}:/usr/sbin:/usr/bin:/sbin:/bin")
        for variable, value in environment(CONTAINER, name).items():
            self._environment[variable] = self._with_own_paths(value)
        self.peer_url = self._environment["ETCD_INITIAL_ADVERTISE_PEER_URLS"]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, **variables: str) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._prefix, *CONTAINER["command"]],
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

    def probe(self, name: str) -> Page:
        get = CONTAINER[name]["httpGet"]
        return fetch(f"{self.address}:{probe_port(CONTAINER, name)}", get["path"])

    def wait_ready(self) -> None:
        try:
            eventually(lambda: self.probe("readinessProbe").status == 200)
        except AssertionError as error:
            raise AssertionError(self._log.read_text()[-5000:]) from error


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[list[Pod]]:
    made = [Pod(f"etcd-{number}", f"127.0.83.{number + 1}", tmp_path) for number in range(PODS)]
    names = [f"{pod.address} {pod.name}.etcd.etcd.svc" for pod in made]
    names.append(f"{made[2].address} etcd-client.etcd.svc")
    (tmp_path / "hosts").write_text("\n".join(names) + "\n")
    write_certificates(tmp_path / "pki")
    subprocess.run([ETCDPYUTL, "link", tmp_path / "bin"], check=True)
    yield made
    for pod in made:
        pod.stop()


def write_certificates(directory: Path) -> None:
    """Write the keys of the Secret that cert-manager creates for the members."""
    certificate = objects(DEPLOY / "kubernetes/certificates.yaml")["Certificate", "etcd-member"]["spec"]
    assert {"server auth", "client auth"} <= set(certificate["usages"])
    authority = Authority(directory)
    identity = authority.member(certificate["commonName"], certificate["dnsNames"])
    identity.cert.rename(directory / "tls.crt")
    identity.key.rename(directory / "tls.key")
    authority.ca.rename(directory / "ca.crt")


def announce(client: Client, pod: Pod) -> None:
    """Add a pod as a learner. This succeeds when the members have been connected for five seconds."""
    eventually(lambda: bool(client.member_add([pod.peer_url], learner=True)))


def promote(client: Client, pod: Pod) -> None:
    """Promote a learner as soon as it has caught up."""
    eventually(lambda: bool(client.member_promote(member_id(client, pod))))
    pod.wait_ready()


def member_id(client: Client, pod: Pod) -> int:
    return next(member.id for member in client.member_list() if member.peer_urls == [pod.peer_url])


@pytest.fixture
def client(pods: list[Pod], tmp_path: Path) -> Iterator[Client]:
    """Start three pods, and yield a client of the third one, which has written a key."""
    for pod in pods[:3]:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")  # there is no cluster yet that could answer
    for pod in pods[:3]:
        pod.wait_ready()
    pki = tmp_path / "pki"
    tls = Tls(
        ca=pki / "ca.crt", cert=pki / "tls.crt", key=pki / "tls.key", server_name="etcd-client.etcd.svc"
    )
    with Client(f"https://{pods[2].address}:2379", tls=tls) as connected:
        connected.put("greeting", "hello")
        yield connected


def test_cluster_is_created_and_changed_as_documented(pods: list[Pod], client: Client) -> None:
    first, second, _, fourth = pods

    # A new pod does not start before it is announced. It is not ready before it is promoted.
    fourth.start()
    assert "couldn't find local name" in fourth.wait()
    announce(client, fourth)
    fourth.start()
    eventually(lambda: fourth.probe("livenessProbe").status == 200)
    assert "[-]non_learner failed" in fourth.probe("readinessProbe").text
    promote(client, fourth)

    # A removed member ends at each start and keeps its data.
    client.member_remove(member_id(client, fourth))
    assert "removed" in fourth.wait()
    fourth.start()
    assert "removed" in fourth.wait()
    assert (fourth.data / "data/member/snap/db").exists()

    # A pod that has lost its data replaces itself.
    lost_id = member_id(client, second)
    second.lose_data()
    second.start()
    second.wait_ready()
    assert member_id(client, second) != lost_id
    first.stop()  # the second and the third pod are a quorum
    assert client.get("greeting").value == b"hello"


@pytest.mark.slow
def test_pod_is_replaced_by_hand(pods: list[Pod], client: Client) -> None:
    pods[1].lose_data()
    eventually(lambda: bool(client.member_remove(member_id(client, pods[1]))))
    announce(client, pods[1])
    announced_id = member_id(client, pods[1])
    pods[1].start()
    pods[1].wait_ready()
    assert member_id(client, pods[1]) == announced_id


@pytest.mark.slow
def test_cluster_is_recovered_from_one_pod(pods: list[Pod], client: Client) -> None:
    *lost, survivor, _ = pods
    for pod in lost:
        pod.lose_data()
    for pod in lost:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")
    mark = survivor.data / "data/force-new-cluster"
    mark.touch()
    survivor.stop()
    survivor.start()
    for pod in pods[:3]:
        pod.wait_ready()
    assert not list(mark.parent.glob("force-new-cluster*"))
    assert 'force_new_cluster="false"' in fetch(f"{survivor.address}:2381", "/metrics").text
    assert "is still set" not in (survivor.data.parent / f"{survivor.name}.log").read_text()
    assert len(client.member_list()) == 3
    assert client.get("greeting").value == b"hello"


@pytest.mark.slow
def test_cluster_is_restored_from_its_archive(pods: list[Pod], client: Client, tmp_path: Path) -> None:
    private, public = generate_identity()
    secret = {"ETCD_BACKUP_URL": (tmp_path / "archive").as_uri(), "ETCD_BACKUP_RECIPIENT": public}
    job = objects(DEPLOY / "restore/job.yaml")["Job", "etcd-restore"]["spec"]["template"]["spec"]
    (container,) = job["containers"]
    assert container["envFrom"][0]["secretRef"]["name"] == CONTAINER["envFrom"][0]["secretRef"]["name"]
    for pod in pods[:3]:
        pod.stop()
        pod.start(**secret)
        pod.wait_ready()
    eventually(lambda: bool(client.put("greeting", "archived")))
    drill.wait_until_archived(secret["ETCD_BACKUP_URL"], client.get("greeting").header.revision)
    for pod in pods[:3]:
        pod.stop()

    assert "--identity" in pods[0].run_job(container, **secret).stderr
    assert [path.name for path in pods[0].data.iterdir()] == ["data"]
    (tmp_path / "pki/key.txt").write_text(private)
    done = pods[0].run_job(container, **secret)
    assert (done.returncode, done.stdout.split()[:1]) == (0, ["Restored"]), done.stderr
    assert len(list(pods[0].data.glob("data.before-*/member"))) == 1

    for pod in pods[1:3]:
        pod.lose_data()
    for pod in pods[:3]:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s", **secret)
    for pod in pods[:3]:
        pod.wait_ready()
    assert len(client.member_list()) == 3
    assert client.get("greeting").value == b"archived"
    drill.wait_until_archived(secret["ETCD_BACKUP_URL"], 1_000_000_000)
