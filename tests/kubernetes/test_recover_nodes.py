"""Three nodes turn on the backup, lose their data and recover, by the steps for kubeadm."""

import contextlib
import re
import shutil
import subprocess

import pytest
import yaml

from tests.deploy.control_plane import path_with_programs
from tests.deploy.manifests import DEPLOY
from tests.kubernetes.node import Node, patiently
from tests.kubernetes.shop import Shop
from tests.node.rig import blocks
from tests.operations.backup.drill import wait_until_archived
from tests.support.pki import Authority
from tests.support.programs import clean_environment

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]
STOP, SOURCES, RECOVER, JOIN, START, CHECK = blocks("deploy/kubeadm/README.md", "Disaster recovery")
# With a version, a socket and an address, kubeadm looks nothing up.
INIT = """kubernetesVersion: {version}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: 192.0.2.11}}
patches: {{directory: patches}}
nodeRegistration: {{name: node1, criSocket: "unix://{directory}/none"}}
"""


def test_kubeadm_writes_the_manifest_that_the_nodes_use(tmp_path):
    def run(*command):
        variables = clean_environment(
            PATH=path_with_programs(),
            KUBEADM_INIT_DRYRUN_DIR=str(tmp_path),
            KUBECONFIG=str(tmp_path / "none"),
        )
        return subprocess.check_output(command, cwd=DEPLOY / "kubeadm", env=variables, text=True)

    (settings,) = re.findall(r"```yaml\n([^`]+)", (DEPLOY / "kubeadm/README.md").read_text())
    config = tmp_path / "config"
    config.write_text(
        settings + INIT.format(version=run("kubeadm", "version", "-oshort"), directory=tmp_path)
    )
    run("kubeadm", "init", "phase", "etcd", "local", "--dry-run", f"--config={config}")
    (manifest,) = tmp_path.rglob("etcd.yaml")
    patched = run(
        "kubectl", "patch", "--local", "-fetcd.yaml", "--patch-file=patches/etcd-backup.yaml", "-oyaml"
    )
    written, expected = (
        yaml.safe_load(text)["spec"]["containers"][0] for text in (manifest.read_text(), patched)
    )
    assert sorted(written["command"]) == sorted(expected["command"])
    for field in ("image", "env", "volumeMounts"):
        assert written[field] == expected[field]


def test_kubernetes_works_after_two_nodes_and_then_all_have_lost_their_data(candidate, tmp_path):
    with three_nodes(candidate, tmp_path) as nodes, nodes[1].kubernetes() as api:
        node, others = nodes[1], nodes[::2]
        shops = [Shop(api, "first", 1)]
        for one in others:
            lose_data(one)
        recover(node, others, SOURCES)
        shops.append(Shop(api, "second", 1))

        wait_until_archived(node.archive, node.revision())
        for lost in nodes:
            lose_data(lost)
        # The kubelet starts the member again, which must not bootstrap an empty cluster.
        logged = len((node.root / "etcd.log").read_text())
        node.paste("mv $STOPPED/etcd.yaml $MANIFESTS")
        patiently(lambda: "etcdpyutl recover" in (node.root / "etcd.log").read_text()[logged:])
        assert not (node.data / "member/wal").exists()
        recover(node, others, SOURCES.replace("/var/lib/etcd ", ""))
        shops.append(Shop(api, "third", 1))
        shops[0].wait_for_garbage_collector()
        for shop in shops:
            shop.check()


@contextlib.contextmanager
def three_nodes(kind, directory):
    """As after `kubeadm upgrade`, each manifest lists only its own member, and has no `--join`."""
    authority, shared = Authority(directory / "authority"), directory / "shared"
    shared.mkdir()
    nodes = [Node(directory / f"node{number}", kind, authority) for number in (1, 2, 3)]
    with contextlib.ExitStack() as stack:
        for node in nodes:
            (node.root / "mnt/etcd-backup").symlink_to(shared)
            manifest = node.manifest.read_text()
            if node is not nodes[0]:
                node.manifest.write_text(re.sub("--initial-cluster=.*", f"--join={nodes[0].url}", manifest))
            stack.enter_context(node)
            patiently(node.revision)
            (node.root / "upgraded").write_text(manifest)
        for node in nodes:
            (node.root / "upgraded").rename(node.manifest)
            node.turn_on_backup()
        yield nodes


def lose_data(node):
    node.repeat(STOP)
    patiently(lambda: not node.pid("etcd"))
    shutil.rmtree(node.data / "member")


def recover(node, others, sources):
    for one in (node, *others):
        one.repeat(STOP)
    node.paste(sources + RECOVER)
    join = JOIN.replace("https://10.0.0.1:2379", node.url)
    for one in others:
        one.paste(join)
    for stopped in (node, *others):
        stopped.paste(START)
    patiently(lambda: [one.is_learner for one in node.client.member_list()] == [False] * 3)
    patiently(lambda: node.paste(CHECK).count("is healthy") == 3)
    # Pasted again, the steps take no data from a running member.
    node.paste(sources + RECOVER, 2)
    others[0].paste(join, 2)
    assert all((one.data / "member").is_dir() for one in (node, *others))
