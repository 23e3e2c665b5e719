"""The chart's pods as processes, with its own certificates and etcd's etcdctl."""

import contextlib
import itertools
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest

from etcdpy.client import Client, Tls
from etcdpy.client.errors import EtcdError
from etcdpy.testing.cluster import Cluster
from tests.deploy.chart import CHART, container_of, only, render
from tests.deploy.pods import NEEDS_MOUNTS, NO_POD, prepared_pods, write_hosts, write_secret
from tests.operations.backup import drill
from tests.support.programs import reference_kind, reference_program
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), NEEDS_MOUNTS]
PASSWORD = "a'b\"$c:d"
TIMEOUTS = ("--dial-timeout=30s", "--command-timeout=30s")
AUTH = {"existingSecret": "root"}
KILLER = """
import os, sys
def kill(event, paths):
    if event == "os.rename" and str(paths[1]).endswith("recovery-in-progress.placing"):
        os._exit(9)
sys.addaudithook(kill)
"""


class Release:
    """The pods of a release, and the keys whose writes they have acknowledged."""

    def __init__(self, directory, stack, count, **values):
        self._directory = directory
        self._values = {"release": "1.a", "namespace": "42", "replicaCount": count, **values}
        rendered = render(**self._values)
        name = only(rendered, "StatefulSet")["metadata"]["name"]
        self.pods = stack.enter_context(prepared_pods(directory, count, name, container_of(rendered)))
        write_secret(directory / "pki", rendered["Secret", f"{name}-member"])
        (directory / "pki-root").mkdir()
        (directory / "pki-root/password").write_text(f"{PASSWORD}\n")
        self._files = [directory / "client" / one for one in ("ca.crt", "tls.crt", "tls.key")]
        self._login = [f"--user=root:{PASSWORD}"]
        if secret := rendered.get(("Secret", f"{name}-client")):
            write_secret(directory / "client", secret)
            self._login = [
                f"--{flag}={file}" for flag, file in zip(("cacert", "cert", "key"), self._files, strict=True)
            ]
        self.written = set()
        self._numbers = itertools.count()
        self.start(self.pods)

    def start(self, pods):
        write_hosts(self._directory, self.pods, NO_POD)
        for pod in pods:
            pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")
        for pod in pods:
            pod.wait_ready()
        write_hosts(self._directory, self.pods, self.pods[0].address)

    def stop(self):
        for pod in self.pods:
            pod.stop()

    def etcdctl(self, *arguments, url=""):
        flags = [f"--endpoints={url or self.pods[0].service_url}", *TIMEOUTS]
        return self.pods[0].run_beside(reference_program("etcdctl"), *flags, *self._login, *arguments)

    def changed(self, **values):
        return container_of(render(**self._values, **values))

    def recover(self, *flags):
        done = self.pods[0].recover(self.pods, *flags)
        assert done.returncode == 0, done.stdout + done.stderr

    @contextlib.contextmanager
    def writing(self):
        """Write during the block, and then until ten more writes are acknowledged."""
        ca, cert, key = self._files
        tls = Tls(ca=ca, cert=cert, key=key, server_name=urlsplit(self.pods[0].service_url).hostname)
        ended = threading.Event()

        def write():
            with Client([f"https://{pod.address}:2379" for pod in self.pods], tls=tls, timeout=5) as client:
                while not ended.wait(0.05):
                    name = f"key{next(self._numbers)}"
                    with contextlib.suppress(EtcdError):
                        client.put(name, "value")
                        self.written.add(name)

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
                wanted = len(self.written) + 10
                eventually(lambda: len(self.written) >= wanted, 90)
            finally:
                ended.set()
                writer.result()

    def check(self):
        assert self.etcdctl("member", "list").count(", false\n") == len(self.pods)
        for pod in self.pods:
            keys = self.etcdctl(
                "get", "key", "--prefix", "--keys-only", url=pod.peer_url.replace(":2380", ":2379")
            )
            assert self.written <= set(keys.split())


@pytest.fixture
def install(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda count, **values: Release(tmp_path, stack, count, **values)


@pytest.mark.parametrize(("count", "auth"), [(3, AUTH), (5, {})])
def test_no_write_is_lost_with_a_volume_an_upgrade_or_the_quorum(install, tmp_path, count, auth):
    release = install(count, auth=auth)
    pods = release.pods
    with release.writing():
        eventually(lambda: release.written)
        pods[-1].lose_data()
        release.start(pods[-1:])
        for pod in reversed(pods):
            pod.terminate()
            pod.use(release.changed(settings={"ETCD_QUOTA_BACKEND_BYTES": 8589934592}))
            release.start([pod])
    release.check()

    assert "stop the member first" in pods[0].recover(pods, "--recover").stderr

    lost = pods[: count // 2 + 1]
    offsets = {pod: len(pod.log()) for pod in lost}
    for pod in lost:
        pod.lose_data()
    for pod in lost:
        pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")
    # The line is repeated after 30 s, which is time enough to form a cluster.
    eventually(lambda: all(pod.log()[at:].count("has no quorum") > 1 for pod, at in offsets.items()), 120)
    assert not any((pod.data / "data/member/wal").exists() for pod in lost)

    release.stop()
    release.recover("--recover")
    assert len(list(tmp_path.glob("*/data/member.before-*/wal"))) == count - len(lost)
    with release.writing():
        release.start(pods)
    release.check()


@pytest.mark.parametrize(("count", "has_tls"), [(1, True), (3, False)])
def test_notes_and_probes_work_with_a_root_password(install, count, has_tls):
    release = install(count, auth=AUTH, tls={"client": has_tls}, auditLog={"enabled": True})
    first, last = release.pods[0], release.pods[-1]
    assert "Status: true" in release.etcdctl("auth", "status")
    release.etcdctl("put", "greeting", "hello")
    eventually(lambda: "greeting" in first.log())
    assert [first.probe(name).status for name in ("startupProbe", "livenessProbe")] == [200, 200]

    # Helm 3 prints notes only with an API server.
    (line,) = re.findall(r"exec .* -- (sh .*)", (CHART / "templates/NOTES.txt").read_text())
    listed = subprocess.check_output(["sh", "-c", f"{first.exec_prefix()} {line}"], text=True)
    assert listed.count(", started, ") == count

    if count > 1:
        last.lose_data()
    last.stop()
    release.start([last])
    assert "hello" in release.etcdctl("get", "greeting")


def test_snapshot_of_etcd_moves_keys_and_users(install, tmp_path):
    release = install(3, auth=AUTH)
    first = release.pods[0]
    with Cluster(tmp_path / "old", size=1, command=reference_kind().command) as old:
        etcdctl = [reference_program("etcdctl"), f"--endpoints={old.endpoints[0]}", *TIMEOUTS]
        for arguments in ("put key old", "user add app:app", f"user add root:{PASSWORD}", "auth enable"):
            first.run_beside(*etcdctl, *arguments.split())
        first.run_beside(*etcdctl, f"--user=root:{PASSWORD}", "snapshot", "save", str(first.data / "old.db"))
    release.written.add("key")
    release.stop()
    release.recover(f"--snapshot={first.data / 'old.db'}")
    release.start(release.pods)
    release.check()
    assert release.etcdctl("user", "list").split() == ["app", "root"]


def test_the_installation_creates_a_folder_in_the_claim_of_the_backup(install, tmp_path):
    backup = {"url": "file:///backup/of%20us/etcd", "existingClaim": "archive"}
    command = container_of(render(backup=backup), "Job")["command"]
    subprocess.run([part.replace("/backup/", f"{tmp_path}/backup/") for part in command], check=True)
    release = install(1, backup=backup)
    release.etcdctl("put", "key", "archived")
    drill.wait_until_archived((tmp_path / "backup/of us/etcd").as_uri(), 2)


@pytest.mark.parametrize("flags", [["--recover"], []])
def test_single_member_returns_from_its_backup(install, tmp_path, flags):
    release = install(1, backup={"url": "file:///backup", "existingClaim": "archive"})
    (pod,) = release.pods
    release.etcdctl("put", "key", "archived")
    release.written.add("key")
    drill.wait_until_archived((tmp_path / "backup").as_uri(), 2)
    assert pod.recover([pod], *flags).returncode == 1  # the member is running
    pod.lose_data()
    release.recover(*flags)
    release.start([pod])
    release.check()


@pytest.mark.parametrize("flags", [["--recover"], []])
def test_an_interrupted_recovery_starts_no_empty_cluster(install, tmp_path, flags):
    release = install(1, backup={"url": "file:///backup", "existingClaim": "archive"})
    (pod,) = release.pods
    release.etcdctl("put", "key", "value")
    release.written.add("key")
    drill.wait_until_archived((tmp_path / "backup").as_uri(), 2)
    release.stop()
    # The recovery is killed when it has moved the old data away.
    (tmp_path / "sitecustomize.py").write_text(KILLER)
    assert pod.recover([pod], *flags, PYTHONPATH=str(tmp_path)).returncode

    pod.start()
    assert "run: the script" in pod.wait()

    release.recover(*flags)
    assert len(list(pod.data.glob("data/member.before-*/wal"))) == 1
    release.start([pod])
    release.check()
