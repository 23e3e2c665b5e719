"""The commands that `etcdpyctl kube` prints undo four mistakes that are made with kubectl and helm.

On etcdpy they read the history. On etcd it is compacted, after a snapshot was saved too late.
"""

import json
import re
import shlex
import tempfile
from pathlib import Path

import pytest

from tests.kubernetes import undeleting as steps
from tests.kubernetes.node import Node, patiently
from tests.kubernetes.shop import Namespace, Office, workload
from tests.support.programs import BOTH_KINDS, conda_program

pytestmark = [pytest.mark.explore, pytest.mark.timeout(1200)]
COMPARED = "deploy,rs,svc,sa,cm,clusterroles,clusterrolebindings,validatingwebhookconfigurations"
CLUSTER_SCOPED = """
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: NAME}
rules: [{apiGroups: [""], resources: [nodes], verbs: [list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: NAME}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: NAME}
subjects: [{kind: ServiceAccount, name: default, namespace: NAME}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: NAME}
webhooks:
- name: NAME.example.com
  clientConfig: {service: {name: NAME, namespace: NAME}}
  admissionReviewVersions: [v1]
  sideEffects: None
"""


def printed(output, words):
    """Return the last suggested command that has these words."""
    return re.findall(rf"(?m)^  (\S.*{words}.*)$", output)[-1]


class Administrator:
    """Makes mistakes on a node, while others work in the namespace `office`."""

    def __init__(self, node, api, *, is_late):
        self.node = node
        self.api = api
        self.is_late = is_late
        self.office = Office(api)

    def run(self, commands, code=0):
        helm = shlex.quote(conda_program("helm", "kubernetes-helm"))
        commands = commands.replace(str(self.node.root), "")  # `paste` moves the paths into the node again
        return self.node.paste(f'helm() {{ {helm} "$@"; }}\n{commands}', code, answer="y")

    def compact(self):
        self.node.client.put("tick", "")
        self.node.client.compact(self.node.revision())

    def list_after(self, mistake):
        """Make a mistake, and return the output of `kube deleted`."""
        self.compact()  # hides the deletions of earlier tests
        self.run(mistake)
        if self.is_late:
            self.run(steps.SAVE_SNAPSHOT)
            self.compact()
        output = self.run(f"etcdpyctl kube deleted {steps.FROM_SNAPSHOT if self.is_late else ''}")
        self.office.work()
        return output

    def write(self, preview):
        """Run the command that a preview prints, with one stop of the controller manager."""
        command = printed(self.run(preview), "kube undelete")
        self.run(steps.STOP)
        output = self.run(command)
        self.run(printed(output, "/etc/kubernetes"))
        self.office.wait_for_garbage_collector()
        return output

    def undo(self, space, mistake, pods):
        """Make a mistake and undo it, and return the output of the undelete."""
        patiently(lambda: len(space.listed("pods")) == pods)
        before = self.objects(space)
        preview = printed(self.list_after(mistake), "--revisions")
        patiently(lambda: not space.listed("pods"))
        output = self.write(preview)
        patiently(lambda: len(space.listed("pods")) == pods)
        assert self.objects(space) == before
        assert "Nothing to create" in self.run(preview)
        self.office.check()
        return output

    def objects(self, space):
        self.run(f"kubectl -n {space.name} get {COMPARED} -o json >objects.json")
        items = json.loads((self.node.root / "objects.json").read_text())["items"]
        fields = "kind", "spec", "data", "rules", "subjects", "webhooks"
        return {item["metadata"]["uid"]: [item.get(field) for field in fields] for item in items}


@pytest.fixture(scope="module", params=BOTH_KINDS)
def admin(request, tmp_path_factory):
    root = tmp_path_factory.mktemp("mistakes") / "node1"
    with (
        Node(root, request.getfixturevalue(request.param)) as node,
        node.kubernetes(steps.NO_COMPACTION) as api,
    ):
        administrator = Administrator(node, api, is_late=request.param == "reference")
        administrator.office.wait_for_garbage_collector()
        yield administrator


def test_helm_uninstall(admin):
    space = Namespace(admin.api, "web")
    admin.run("helm create web")
    (admin.node.root / "web/templates/cluster.yaml").write_text(CLUSTER_SCOPED.replace("NAME", "web"))
    upgrade = "helm upgrade web ./web -n web --set replicaCount="
    admin.run(f"helm install web ./web -n web && {upgrade}2")
    admin.run(f"{upgrade}-1", 1)
    output = admin.undo(space, "helm uninstall web -n web", pods=2)
    assert printed(output, "rollback") == "helm rollback web 2 -n web"
    admin.run(printed(output, "rollback"))
    admin.run(f"{upgrade}3")
    patiently(lambda: len(space.listed("pods")) == 3)


def test_kubectl_delete_with_a_file(admin):
    space = Namespace(admin.api, "cart")
    metadata = {"name": "cart"}
    documents = (
        {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": workload("cart")},
    )
    text = "\n---\n".join([CLUSTER_SCOPED.replace("NAME", "cart"), *map(json.dumps, documents)])
    (admin.node.root / "cart.yaml").write_text(text)
    admin.run("kubectl -n cart apply -f cart.yaml")
    space.create("configmaps", "not-in-the-file")
    assert "clusterrolebinding/cart" in admin.undo(space, "kubectl -n cart delete -f cart.yaml", pods=2)


def test_kubectl_delete_all(admin):
    space = Namespace(admin.api, "many")
    for number in range(12):
        space.create("deployments", f"web{number}", spec=workload(f"web{number}"))
    admin.undo(space, "kubectl -n many delete deploy --all", pods=24)


def create_used_claim(space, name, disk):
    """Create a pod with a claim, whose directory the controller manager deletes with the claim."""
    disk.mkdir()
    shared = {"accessModes": ["ReadWriteOnce"], "storageClassName": name}
    size = {"storage": "1Gi"}
    volume = {"capacity": size, "persistentVolumeReclaimPolicy": "Delete", "hostPath": {"path": str(disk)}}
    annotations = {"pv.kubernetes.io/provisioned-by": "kubernetes.io/host-path"}
    space.create("persistentvolumes", name, metadata={"annotations": annotations}, spec=shared | volume)
    space.create("persistentvolumeclaims", name, spec={"resources": {"requests": size}, **shared})
    patiently(lambda: space.listed("persistentvolumeclaims")[name]["status"]["phase"] == "Bound")
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
    pod = {"nodeName": "worker", "terminationGracePeriodSeconds": 0, "volumes": volumes}
    space.create("pods", name, spec=workload(name)["template"]["spec"] | pod)


@pytest.fixture
def disks():
    with tempfile.TemporaryDirectory(dir="/tmp") as name:  # Kubernetes deletes no other host path
        yield Path(name)


def test_kubectl_delete_of_a_claim_in_use(admin, disks):
    space = Namespace(admin.api, "db")
    space.create("nodes", "worker")
    for name in ("saved", "ignored"):
        create_used_claim(space, name, disks / name)
    before = space.listed("persistentvolumeclaims")["saved"]
    output = admin.list_after("kubectl -n db delete pvc saved --wait=false")
    admin.run(output.splitlines()[1])
    preview = printed(output, "--revisions")
    output = admin.run(preview, 1)
    if not admin.is_late:
        admin.run(printed(output, "--revert="))
    admin.run("kubectl -n db delete pods --all && kubectl -n db delete pvc ignored")
    patiently(lambda: not (disks / "ignored").exists())
    if admin.is_late:
        patiently(lambda: space.listed("persistentvolumes")["saved"]["status"]["phase"] == "Released")
        admin.write(preview)
    patiently(lambda: space.listed("persistentvolumes")["saved"]["status"]["phase"] == "Bound")
    metadata = space.listed("persistentvolumeclaims")["saved"]["metadata"]
    assert (metadata["uid"], metadata.get("deletionTimestamp")) == (before["metadata"]["uid"], None)
    assert (disks / "saved").exists()
    admin.office.check()


def test_kubectl_delete_of_an_encrypted_claim(candidate, disks, tmp_path):
    resources = "persistentvolumeclaims", "persistentvolumes"
    with (
        Node(tmp_path / "node1", candidate) as node,
        node.kubernetes(steps.NO_COMPACTION, steps.encryption_flag(node, "key", resources)) as api,
    ):
        admin = Administrator(node, api, is_late=False)
        space = Namespace(api, "db")
        space.create("nodes", "worker")
        for name in ("saved", "ignored"):
            create_used_claim(space, name, disks / name)
        admin.run(printed(admin.list_after("kubectl -n db delete pvc saved --wait=false"), "xargs"))
        volumes = space.listed("persistentvolumes")
        policies = {name: found["spec"]["persistentVolumeReclaimPolicy"] for name, found in volumes.items()}
        assert policies == {"saved": "Retain", "ignored": "Delete"}
        admin.run(printed(admin.run("etcdpyctl kube undelete pvc/saved -n db", 1), "--revert="))
        assert "deletionTimestamp" not in space.listed("persistentvolumeclaims")["saved"]["metadata"]
