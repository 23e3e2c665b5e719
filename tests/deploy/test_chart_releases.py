"""Releases on a real API server, under the restricted Pod Security level. Their pods are created, not run."""

import itertools
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from deploy.restore import recover
from deploy.restore.recover import make_job
from tests.deploy.chart import ALL_VALUES, CHART, IMAGE, HelmFailed, helm, helm_program, only, render
from tests.deploy.control_plane import call, path_with_programs, running_control_plane
from tests.deploy.manifests import DEPLOY
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]
NUMBERS = itertools.count()


class Namespace:
    """A new namespace, whose name looks like a number and has the greatest length."""

    def __init__(self, url, directory):
        self.name = f"{next(NUMBERS):063}"
        self.url = f"{url}/api/v1/namespaces/{self.name}"
        self.kubeconfig = directory / "kubeconfig"
        self.kubectl("create", "namespace", self.name)
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        self.kubectl("label", "namespace", self.name, *levels)

    def kubectl(self, *arguments, stdin=""):
        command = ["kubectl", f"--kubeconfig={self.kubeconfig}", "-n", self.name, "--warnings-as-errors"]
        subprocess.run([*command, *arguments], input=stdin, text=True, check=True)

    def helm(self, *arguments):
        return helm("-n", self.name, *arguments, kubeconfig=self.kubeconfig)

    def apply(self, values="", *flags, release="etcd"):
        return self.helm("upgrade", "--install", release, CHART, IMAGE, f"--set={values}", *flags)

    def refuses(self, values, message):
        with pytest.raises(HelmFailed, match=message):
            self.apply(values)

    def list(self, resource):
        return {one["metadata"]["name"]: one for one in call(f"{self.url}/{resource}")["items"]}

    def certificates(self):
        return {name: one["data"] for name, one in self.list("secrets").items() if "tls.crt" in one["data"]}

    def wait_for_pods(self, count):
        eventually(lambda: len(self.list("pods")) == count, 90)


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    directory = tmp_path_factory.mktemp("api")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", path_with_programs())
        patch.setenv("KUBECACHEDIR", str(directory / "cache"))
        with running_control_plane(directory, controllers="statefulset,garbagecollector") as url:
            yield url, directory


@pytest.fixture
def space(api):
    return Namespace(*api)


def test_two_releases_are_installed_upgraded_rolled_back_and_uninstalled(space):
    releases = ["1." + "0" * 50 + end for end in "12"]
    for release in releases:
        space.apply(release=release)
    space.wait_for_pods(6)
    certificates, claims = space.certificates(), space.list("persistentvolumeclaims")
    assert (len(certificates), len(claims)) == (8, 6)
    for release in releases:
        space.apply("settings.ETCD_QUOTA_BACKEND_BYTES=8589934592", release=release)
        space.apply("image.tag=2", "--reuse-values", release=release)
        assert '"8589934592"' in space.helm("get", "manifest", release)
        assert space.certificates() == certificates
        space.helm("rollback", release, "1")
        assert space.certificates() == certificates
    for release, left in zip(releases, (3, 0), strict=True):
        space.helm("uninstall", release)
        space.wait_for_pods(left)
    kept = {name: data for name, data in certificates.items() if name.endswith("-ca")}
    assert (space.certificates(), space.list("persistentvolumeclaims")) == (kept, claims)
    space.apply(release=releases[0])
    assert {name: space.certificates()[name] for name in kept} == kept


def test_resize_needs_a_confirmation_also_after_an_uninstall(space):
    space.apply()
    space.refuses("replicaCount=5", "the cluster has 3 members")
    space.apply("replicaCount=5,confirmedMembers=5")
    space.wait_for_pods(5)
    space.refuses("", "the cluster has 5 members")
    with pytest.raises(HelmFailed, match="confirmedMembers is 5"):
        space.apply("replicaCount=1", "--reuse-values")
    call(f"{space.url}/pods/etcd-4/status", {"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    space.refuses("confirmedMembers=3", "etcd-4, which is still a member")
    space.helm("uninstall", "etcd")
    space.refuses("", "the cluster has 5 members")
    space.kubectl("delete", "configmap", "etcd-members")
    space.refuses("", "the claim data-etcd-0 exists")
    space.apply("replicaCount=5,confirmedMembers=5")


def test_the_folder_of_the_archive_is_created_only_for_a_new_url(space):
    def has_job(folder):
        space.apply(f"backup.existingClaim=archive,backup.url=file:///backup/{folder}", "--no-hooks")
        return "kind: Job" in space.helm("get", "hooks", "etcd")

    assert [has_job(folder) for folder in ("a", "a", "b", "")] == [True, False, True, False]


def test_only_a_running_cluster_shrinks(space):
    space.apply()
    space.helm("uninstall", "etcd")
    space.wait_for_pods(0)
    space.refuses("replicaCount=1,confirmedMembers=1", "from 3 to 1 members while etcd-0 is not ready")
    space.apply()
    space.wait_for_pods(3)
    call(f"{space.url}/pods/etcd-0/status", {"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    space.apply("replicaCount=1,confirmedMembers=1")


def test_resize_works_after_a_recovery(space, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", str(space.kubeconfig))
    space.apply()
    options = recover.parse_arguments(["-n", space.name, "etcd"])
    recovery = recover.Recovery(options, recover.Namespace(options), "")
    recovery._stop_pods()
    recovery._start_pods({"target": "etcd-0", "has_quorum": False})
    space.wait_for_pods(3)
    space.apply("replicaCount=5,confirmedMembers=5")
    space.wait_for_pods(5)


def test_script_resizes_after_scaling_by_hand(space, tmp_path):
    space.apply()
    # A recovery that has refused leaves the pods stopped, and the operator scales them up.
    space.kubectl("patch", "statefulset", "etcd", '--patch={"spec":{"replicas":0}}')
    space.kubectl("scale", "statefulset", "etcd", "--replicas=3")
    # No pod becomes ready here, so the script is stopped where it would wait for them.
    wrapper = f'#!/bin/sh\n[ "$3" != rollout ] || exit 7\nexec {shutil.which("kubectl")} "$@"\n'
    (tmp_path / "kubectl").write_text(wrapper)
    (tmp_path / "kubectl").chmod(0o755)
    path = os.pathsep.join([str(tmp_path), str(Path(helm_program()).parent), os.environ["PATH"]])
    command = ["sh", DEPLOY / "roll.sh", space.name, "etcd", "--set=replicaCount=5,confirmedMembers=5"]
    variables = os.environ | {"PATH": path, "KUBECONFIG": str(space.kubeconfig)}
    assert subprocess.run(command, env=variables, check=False).returncode == 7
    space.wait_for_pods(5)


def test_upgrade_is_refused_during_a_recovery(space):
    space.apply()
    space.kubectl("create", "configmap", "etcd-recovery", "--from-literal=phase=set-aside")
    space.refuses("", "during a recovery")
    space.kubectl("delete", "configmap", "etcd-recovery")
    space.apply()


def test_harmful_upgrades_are_refused_and_their_remedies_work(space):
    space.apply()
    certificates = space.certificates()
    space.refuses("fullnameOverride=other", "would start an empty cluster")
    space.refuses("tls.existingSecret=other", "cannot change tls")
    with pytest.raises(HelmFailed, match="unknown flag"):
        space.apply("", "--api-versions=etcdpy/plain")

    space.kubectl("delete", "secret", "etcd-ca")
    space.refuses("", "etcd-ca is missing")
    space.helm("rollback", "etcd", "1")

    space.refuses("persistence.size=16Gi", "cannot change persistence")
    space.kubectl("delete", "statefulset", "etcd", "--cascade=orphan")
    space.apply("persistence.size=16Gi")
    assert space.certificates() == certificates

    space.kubectl("annotate", "statefulset", "etcd", "etcdpy/chart-")
    space.refuses("", "from another chart")


def test_the_chart_does_not_replace_its_parent(space, tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/etcdpy")
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    (tmp_path / "values.yaml").write_text("etcdpy: {image: {repository: x}, fullnameOverride: etcd}")
    for _ in range(2):
        space.helm("upgrade", "--install", "etcd", tmp_path)
    space.refuses("", "has etcdpy as a subchart")


def test_certificates_are_renewed_only_when_asked_or_needed(space):
    space.apply()
    for values, renewed in [
        ("tls.renewal=1798797600", {"etcd-member", "etcd-client", "etcd-app-cert"}),
        ("image.tag=2", set()),
        ("clusterDomain=example.test", {"etcd-member"}),
    ]:
        old = space.certificates()
        space.apply(values, "--reuse-values")
        assert {name for name, data in space.certificates().items() if data != old[name]} == renewed


def test_optional_parts_and_jobs_are_accepted(space):
    space.apply(
        "tls.certManager.enabled=false,podMonitor.enabled=false,prometheusRule.enabled=false", ALL_VALUES
    )
    space.wait_for_pods(3)
    members = only(render(ALL_VALUES, release="a" * 53), "StatefulSet")
    step = make_job(members, f"{members['metadata']['name']}-0", {"step": "set-aside", "words": []})
    space.kubectl("create", "-f", "-", stdin=json.dumps(step))
