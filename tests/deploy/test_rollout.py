"""The manifest replaces that of a release, with the manual's commands and Kubernetes' controller."""

from __future__ import annotations

import re
import subprocess

import pytest

from tests.deploy.control_plane import Kubelet, path_with_programs, running_control_plane, shell_functions
from tests.deploy.manifests import DEPLOY
from tests.deploy.pods import NEEDS_MOUNTS, prepared_pods

pytestmark = [pytest.mark.slow, pytest.mark.cluster, NEEDS_MOUNTS]
ROOT = DEPLOY.parent
ETCDCTL = "kubectl -n etcd exec etcd-0 -- etcdctl"
STATUS = "kubectl -n etcd rollout status statefulset etcd --timeout=5m"


def blocks(page):
    """Return the blocks of an operating page that name this file as their test."""
    return re.findall(r"test_rollout.py -->\n```sh\n([^`]+)", (ROOT / f"docs/operate/{page}.md").read_text())


@pytest.mark.timeout(900)
def test_manifest_is_rolled_out_over_that_of_a_release(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", path_with_programs())
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path / "cache"))
    with (
        running_control_plane(tmp_path) as url,
        prepared_pods(tmp_path) as pods,
        Kubelet(url, pods) as kubelet,
    ):

        def run(commands, code=0):
            script = shell_functions(pods) + commands
            done = subprocess.run(
                ["sh", "-ec", script], cwd=ROOT, capture_output=True, text=True, check=False
            )
            assert done.returncode == code, f"{commands}: {done.stdout}{done.stderr}"
            return done.stdout + done.stderr

        run("kubectl create ns etcd; git show c9dae859:deploy/kubernetes/etcd.yaml | kubectl apply -f -")
        run(STATUS)
        for arguments in ("put a hello", "user add root:secret", "user grant-role root root", "auth enable"):
            run(f"{ETCDCTL} {arguments}")
        old = dict(kubelet.uids)
        run(*blocks("grow"))

        hold, change, roll = blocks("upgrade")
        pods[0].stop()
        output = run(hold + change + roll, code=1)
        assert "statefulset.apps/etcd configured" in output
        assert "etcd-0 is not ready" in output
        assert kubelet.uids == old

        pods[0].start()
        run(STATUS)
        kubelet.unready_max = 0
        run(hold + roll)
        assert kubelet.uids.items().isdisjoint(old.items())
        assert run("kubectl -n etcd get pods -o yaml").count("name: ETCD_JOIN_OPTIONAL_URLS") == 3

        # The last step has left no partition, so a plain rollout reaches all pods.
        rolled = dict(kubelet.uids)
        run(f"kubectl -n etcd rollout restart statefulset etcd; {STATUS}")
        assert kubelet.uids.items().isdisjoint(rolled.items())
        assert kubelet.unready_max == 1
        assert "hello" in run(f"{ETCDCTL} --user=root:secret get a")

        drills = (ROOT / "docs/operate/drills.md").read_text()
        (delete,) = re.findall(r"kubectl .* delete pvc [^&\n]*", drills)
        assert run(f"{delete} --dry-run=server -o name").split() == [
            f"persistentvolumeclaim/data-etcd-{number}" for number in (1, 2)
        ]
