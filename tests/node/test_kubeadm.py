"""The commands of kubeadm's page, on the store of the node's own control plane."""

import pytest

from tests.node.rig import blocks

pytestmark = [pytest.mark.explore, pytest.mark.timeout(2400), pytest.mark.usefixtures("namespace")]
PAGE = "deploy/kubeadm/README.md"
MARK = "kubectl -n etcd create configmap"


def with_registry(block):
    return block.replace("registry.example.com", "localhost:5000")


def test_member_goes_back_to_etcd_and_is_converted(node):
    save, convert, check = blocks(PAGE, "Replace etcd in a running cluster")
    export, check_export = blocks(PAGE, "Go back to etcd")
    tools = with_registry(*blocks(PAGE, "Get the tools")) + "ETCD_IMAGE=localhost:5000/etcd:3.6\n"
    node.paste(
        tools + r"printf 'FROM python:3.15-slim\nCOPY . /usr/local/bin' | "
        "docker build -qt $ETCD_IMAGE -f- /files/etcd && docker push -q $ETCD_IMAGE"
    )
    for name, change, is_done in (("first", export, check_export), ("second", convert, check)):
        node.repeat(f"{MARK} {name}")
        node.repeat(tools + save)
        node.paste(tools + is_done, 1)
        node.paste(tools + change)
        node.repeat(tools + is_done)
    node.paste("kubectl -n etcd get configmap first second")


def test_member_is_upgraded_to_another_tag(node):
    tools = with_registry(*blocks(PAGE, "Get the tools"))
    upgrade, check = blocks(PAGE, "Upgrade etcdpy")
    node.paste(tools + "docker tag $IMAGE $IMAGE.1 && docker push -q $IMAGE.1")
    newer = tools.replace("\nURL=", ".1\nURL=")
    node.repeat(f"{MARK} upgraded")
    for variables in (newer, tools):
        node.paste(variables + check, 1)
        node.paste(variables + upgrade)
        node.repeat(variables + check)
    node.repeat("kubectl -n etcd get configmap upgraded")


def test_control_plane_returns_from_its_backup(node):
    tools = with_registry(*blocks(PAGE, "Get the tools"))
    patch, check_backup = blocks(PAGE, "Turn on the backup")
    stop, sources, recover, _, start, check = blocks(PAGE, "Disaster recovery")
    node.paste("mkdir -p /mnt/etcd-backup && cp -r deploy/kubeadm/patches /etc/kubernetes")
    node.paste(tools + patch)
    node.repeat(tools + check_backup)
    node.repeat(f"{MARK} archived")
    node.repeat(tools + "etcdpyctl backup now")

    node.repeat(tools + stop)
    node.paste("flock /var/lib/etcd/member/lock rm -r /var/lib/etcd/member")
    node.paste(tools + sources.replace("/var/lib/etcd ", "") + recover + start)
    node.repeat(tools + check)
    # The API server has a connection for each resource, and each reconnects in its own time. If its health
    # check has failed for too long meanwhile, the kubelet restarts it.
    node.repeat("kubectl -n etcd get configmap archived && kubectl -n etcd delete serviceaccount default")
    node.repeat("kubectl -n etcd get serviceaccount default")  # the controllers see new changes
