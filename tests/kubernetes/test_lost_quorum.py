"""The API server and the controller manager keep running through the steps of disaster-recovery.md."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.client import prefix
from tests.deploy.control_plane import path_with_programs, running_control_plane
from tests.node.rig import blocks
from tests.operations.backup.drill import wait_until_archived
from tests.support.application import Application
from tests.support.programs import clean_environment
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.explore, pytest.mark.timeout(900)]
SECONDS_MAX = 120
CONTROLLERS = "deployment,replicaset,garbagecollector"


@pytest.mark.parametrize("has_archive", [False, True], ids=["survivor", "archive"])
def test_kubernetes_works_after_a_lagging_survivor_is_recovered(
    candidate, tmp_path, monkeypatch, has_archive
):
    def kubectl(words):
        command = ["kubectl", "--kubeconfig=kubeconfig", "--cache-dir=cache", "--request-timeout=20s"]
        return subprocess.check_output([*command, *words.split()], cwd=tmp_path, text=True)

    def listed(words):
        return {one["metadata"]["name"] for one in json.loads(kubectl(words))["items"]}

    def stored(resource):
        found = application.client.get(prefix(f"/registry/{resource}/default/"))
        return {one.key.decode().rpartition("/")[2] for one in found}

    def deploy(name):
        def has_pods():
            if name not in stored("deployments"):
                kubectl(f"create deployment {name} --image=web --replicas=3")
            return len(listed(f"get pods --selector=app={name} -o json")) == 3

        eventually(has_pods, SECONDS_MAX)

    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{path_with_programs()}")
    url = (tmp_path / "archive").as_uri()
    with (
        MixedCluster(tmp_path, [candidate] * 3, [f"--backup-url={url}"] * has_archive) as cluster,
        Application(cluster.endpoints) as application,
        running_control_plane(tmp_path, ",".join(one.url for one in cluster.members), CONTROLLERS),
        contextlib.ExitStack() as stack,
    ):
        survivor, *lost = cluster.members
        deploy("early")
        cluster.check_equal_data(revisions=1)
        cluster.stop_member(survivor)
        # More revisions are lost than Kubernetes would use again by itself in two minutes.
        for _ in range(300):
            eventually(lambda: application.client.put("filler", ""))
        deploy("missed")
        if has_archive:
            wait_until_archived(url, application.client.get("filler").header.revision)
        cluster.kill_all()
        for member in lost:
            shutil.rmtree(tmp_path / member.name)

        follow_the_page(cluster, stack, has_archive=has_archive)
        deploy("new")
        expected = {"early", "new", *["missed"] * has_archive}
        assert listed("get deployments -o json") == stored("deployments") == expected
        # A controller that lists pods again before ReplicaSets replaces the pods of a ReplicaSet that was
        # lost. The garbage collector then deletes them.
        eventually(lambda: len(stored("pods")) == 3 * len(expected), SECONDS_MAX)
        assert listed("get pods -o json") == stored("pods")
        # With this version, the API server responds from its cache.
        assert listed("get --raw /api/v1/namespaces/default/pods?resourceVersion=0") == stored("pods")
        assert {pod.partition("-")[0] for pod in stored("pods")} == expected
        application.check()
        eventually(lambda: [one.is_learner for one in application.client.member_list()] == [False] * 3, 120)


def follow_the_page(cluster, stack, *, has_archive):
    """Run the page's commands with the cluster's own paths and URLs. The members run until `stack` closes."""
    build = blocks("docs/operate/disaster-recovery.md", "Recover the cluster")[1].replace(" m2.json", "")
    sources = "ARCHIVE=file://$PWD/archive\n" if has_archive else "ARCHIVE=\n"
    start = blocks("docs/operate/cluster.md", "Start a member")[0].partition("\n")[2].strip()

    def run(block):
        for number, member in enumerate(cluster.members, 1):
            block = block.replace(f"http://10.0.0.{number}:2379", member.url)
            block = block.replace(f"http://10.0.0.{number}:2380", member.peer_url)
        assert "10.0.0." not in block
        block = block.replace(".etcd", "").replace("etcdpy --", "exec etcdpy --")
        process = subprocess.Popen(["sh", "-c", block], cwd=cluster.directory, env=clean_environment())
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    assert run(sources + build).wait() == 0
    for number in (1, 2, 3):
        join = " --join=http://10.0.0.1:2379" if number > 1 else ""
        run(start.replace("$NAME", f"m{number}").replace("$HOST", f"10.0.0.{number}") + join)
