"""Pods of the StatefulSet as processes: they form a cluster, which grows, shrinks and replaces lost data."""

import re
import subprocess
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client, Tls
from tests.deploy.manifests import DEPLOY
from tests.deploy.pods import CONTAINER, NEEDS_MOUNTS, NO_POD, PODS, Pod, prepared_pods, write_hosts
from tests.operations.backup import drill
from tests.support.application import Application
from tests.support.backups import generate_identity
from tests.support.scrape import fetch
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.release, NEEDS_MOUNTS]


@pytest.fixture
def pods(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[list[Pod]]:
    with prepared_pods(tmp_path, getattr(request, "param", PODS)) as made:
        yield made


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
    write_hosts(tmp_path, pods, NO_POD)
    for pod in pods[:3]:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")  # there is no cluster yet that could answer
    for pod in pods[:3]:
        pod.wait_ready()
    write_hosts(tmp_path, pods, pods[2].address)
    with Client(f"https://{pods[2].address}:2379", tls=client_tls(tmp_path)) as connected:
        connected.put("greeting", "hello")
        yield connected


@pytest.fixture
def application(pods: list[Pod], client: Client, tmp_path: Path) -> Iterator[Application]:
    with Application(f"https://{pods[2].address}:2379", tls=client_tls(tmp_path)) as running:
        yield running


def client_tls(directory: Path) -> Tls:
    pki = directory / "pki"
    return Tls(
        ca=pki / "ca.crt", cert=pki / "tls.crt", key=pki / "tls.key", server_name="etcd-client.etcd.svc"
    )


def recover(pods: list[Pod], *flags: str, **secret: str) -> subprocess.CompletedProcess[str]:
    """Stop the pods, and build a new cluster on the volume of the first."""
    for pod in pods:
        pod.stop()
    return pods[0].recover(pods, *flags, **secret)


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


def test_pod_is_replaced_by_hand(pods: list[Pod], client: Client) -> None:
    pods[1].lose_data()
    eventually(lambda: bool(client.member_remove(member_id(client, pods[1]))))
    announce(client, pods[1])
    announced_id = member_id(client, pods[1])
    pods[1].start()
    pods[1].wait_ready()
    assert member_id(client, pods[1]) == announced_id


def test_cluster_is_recovered_from_one_pod(pods: list[Pod], client: Client, application: Application) -> None:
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
    assert "is still set" not in survivor.log()
    assert len(client.member_list()) == 3
    assert client.get("greeting").value == b"hello"
    application.check()


@pytest.mark.parametrize("is_down", [False, True])
def test_cluster_is_recovered_from_a_fourth_pod(
    pods: list[Pod], client: Client, application: Application, tmp_path: Path, is_down: bool
) -> None:
    """A survivor that runs is noticed by its calls. One that is down needs the ConfigMap of the manual."""
    *lost, survivor = pods
    announce(client, survivor)
    survivor.start()
    promote(client, survivor)
    for pod in lost:
        pod.lose_data()
    write_hosts(tmp_path, pods, NO_POD)
    variables = {}
    if is_down:
        survivor.stop()
        page = (DEPLOY / "README.md").read_text().partition("## Add or remove a pod")[2]
        name, variable, value = re.search(r"create configmap (\S+) --from-literal=(\w+)=(\w+)", page).groups()
        assert {"configMapRef": {"name": name, "optional": True}} in CONTAINER["envFrom"]
        variables = {variable: value}
    offsets = {pod: len(pod.log()) for pod in lost}
    for pod in lost:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s", **variables)
    reason = "no member answers at the URLs" if is_down else "has called this member"
    eventually(lambda: all(reason in pod.log()[offset:] for pod, offset in offsets.items()))

    (survivor.data / "data/force-new-cluster").touch()
    survivor.stop()
    survivor.start(**variables)
    survivor.wait_ready()
    assert not any((pod.data / "data/member/wal").exists() for pod in lost)
    write_hosts(tmp_path, pods, survivor.address)
    eventually(lambda: all(pod.probe("readinessProbe").status == 200 for pod in lost), 90)
    assert len(client.member_list()) == 4
    assert client.get("greeting").value == b"hello"
    application.check()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("pods", [5], indirect=True)
def test_five_pods_with_authentication_are_recovered_from_two_survivors(
    pods: list[Pod], client: Client, tmp_path: Path
) -> None:
    """After the recovery, a further pod is added with the commands of deploy/README.md."""
    first, _, third, fourth, fifth = pods
    page = (DEPLOY / "README.md").read_text().partition("## Add or remove a pod")[2]
    add, promotion, _ = re.findall(r"kubectl -n etcd exec \S+ -- ([^&\n]*)", page)
    variables = {"ETCD_INITIAL_CLUSTER_STATE": "existing", "ETCD_JOIN_PASSWORD": "secret"}

    def run(pod: Pod, command: str) -> str:
        done = subprocess.run(
            ["sh", "-c", f"{pod.exec_prefix()} {command}"], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    for pod in (fourth, fifth):
        announce(client, pod)
        pod.start()
        promote(client, pod)
    for arguments in ("user add root:secret", "user grant-role root root", "auth enable"):
        run(first, f"etcdctl {arguments}")
    eventually(lambda: "hello" in run(first, "etcdctl --user=root:secret get greeting"))
    login = {"tls": client_tls(tmp_path), "user": "root", "password": "secret"}
    with Application(f"https://{fifth.address}:2379,https://{third.address}:2379", **login) as application:
        for pod in (first, third, fourth):
            pod.lose_data()
        done = recover(pods, "--recover")
        assert done.returncode == 0, done.stderr
        write_hosts(tmp_path, pods, first.address)
        for pod in pods[:4]:
            pod.start(ETCDCTL_COMMAND_TIMEOUT="1s", **variables)
        eventually(lambda: all(pod.probe("readinessProbe").status == 200 for pod in pods[:3]), 90)
        application.check()

    fourth.wait()
    ids = []
    eventually(lambda: ids.extend(re.findall(r"(\w+) added", run(first, f"{add} --user=root:secret"))) or ids)
    fourth.start(**variables)
    eventually(lambda: run(first, f"{promotion.replace('ID', ids[0])} --user=root:secret"))
    fourth.wait_ready()
    assert run(first, "etcdctl --user=root:secret member list").count(", started, ") == 4
    assert "hello" in run(first, "etcdctl --user=root:secret get greeting")


def test_cluster_is_restored_from_its_archive(
    pods: list[Pod], client: Client, application: Application, tmp_path: Path
) -> None:
    private, public = generate_identity()
    (tmp_path / "archive").mkdir()
    secret = {"ETCD_BACKUP_URL": (tmp_path / "archive").as_uri(), "ETCD_BACKUP_RECIPIENT": public}
    for pod in pods[:3]:
        pod.stop()
        pod.start(**secret)
        pod.wait_ready()
    eventually(lambda: bool(client.put("greeting", "archived")))
    drill.wait_until_archived(secret["ETCD_BACKUP_URL"], client.get("greeting").header.revision)

    assert "--identity" in recover(pods, **secret).stderr
    (tmp_path / "key.txt").write_text(private)
    done = recover(pods, f"--identity={tmp_path / 'key.txt'}", **secret)
    assert done.returncode == 0, done.stderr
    assert len(list(pods[0].data.glob("data/member.before-*/wal"))) == 1

    join_restored_pod(pods, secret)
    assert len(client.member_list()) == 3
    assert client.get("greeting").value == b"archived"

    eventually(lambda: bool(client.put("greeting", "archived again")))
    drill.wait_until_archived(secret["ETCD_BACKUP_URL"], client.get("greeting").header.revision)
    done = recover(pods, f"--identity={tmp_path / 'key.txt'}", **secret)
    assert done.returncode == 0, done.stderr
    join_restored_pod(pods, secret)
    assert client.get("greeting").value == b"archived again"
    application.check()


def test_the_newest_claim_is_recovered(
    pods: list[Pod], client: Client, application: Application, tmp_path: Path
) -> None:
    pods[0].stop()
    missed = application.write()
    pods[1].lose_data()
    for _ in range(2):  # a repetition keeps the result
        done = recover(pods, "--recover")
        assert done.returncode == 0, done.stderr
    assert len(list(tmp_path.glob("etcd-*/data/member.before-*/wal"))) == 3
    for pod in pods[:3]:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")
    eventually(lambda: all(pod.probe("readinessProbe").status == 200 for pod in pods[:3]), 90)
    application.check()
    assert missed in application.stored()


def join_restored_pod(pods: list[Pod], secret: dict[str, str]) -> None:
    for pod in pods[:3]:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s", **secret)
    for pod in pods[:3]:
        pod.wait_ready()
