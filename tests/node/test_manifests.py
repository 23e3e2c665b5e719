"""The plain manifests replace those of the previous release, with the manual's commands."""

import pytest

from tests.node.rig import ETCDCTL, KUBECTL, STATUS, blocks
from tests.support.releases import PREVIOUS_RELEASE

pytestmark = [pytest.mark.explore, pytest.mark.timeout(2400), pytest.mark.usefixtures("namespace")]
# The chart's own certificates stand in for those of cert-manager.
PREPARE = """
CURRENT=$IMAGE:$(sed -n 's/^appVersion: //p' deploy/helm/etcdpy/Chart.yaml) &&
ctr -n k8s.io images pull $CURRENT >/dev/null &&
ctr -n k8s.io images tag --force $CURRENT docker.io/library/etcdpy:latest &&
helm template etcd deploy/helm/etcdpy -n etcd --show-only=templates/secrets.yaml \
    --set image.repository=etcdpy,confirmedMembers=3,tls.renderOnce=true | kubectl create -f-
"""


def test_manifest_is_rolled_out_over_that_of_a_release(node):
    (roll,) = blocks("deploy/README.md", "Roll out a change")
    node.paste(PREPARE)
    node.paste(f"kubectl apply -f {node.check_out(PREVIOUS_RELEASE)}/deploy/kubernetes/etcd.yaml && {STATUS}")
    node.paste(blocks("deploy/README.md", "Add or remove a pod")[0])
    with node.writing():
        node.paste(f"kubectl cordon node1 && {KUBECTL} delete pod etcd-0")
        try:
            pods = node.pod_uids()
            assert "etcd-0 is not ready" in node.paste(roll, 1)
            assert node.pod_uids() >= pods
        finally:
            node.paste("kubectl uncordon node1")
        node.repeat(f"{ETCDCTL} endpoint health --cluster")
        node.paste(roll)
    assert node.pod_uids().isdisjoint(pods)


def test_the_script_recovers_the_cluster(node):
    node.paste(PREPARE)
    node.paste(f"kubectl apply -f deploy/kubernetes/etcd.yaml && {STATUS}")
    stop = f"{KUBECTL} scale statefulset etcd --replicas=0 && "
    stop += f"{KUBECTL} wait --for=delete pod -l app=etcd --timeout=5m"
    with node.writing():
        node.paste(f"{stop} && python3 deploy/restore/recover.py -n etcd etcd")
