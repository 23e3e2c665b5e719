"""The conversion of deploy/kubeadm/README.md, pasted into a shell on a node whose paths are moved."""

import itertools
import re
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import etcdpy
from etcdpy.client import Client
from tests.deploy.manifests import DEPLOY
from tests.manual.chaining import find_fault
from tests.support.programs import clean_environment
from tests.support.server import Server

PAGE = (DEPLOY / "kubeadm/README.md").read_text()
BLOCKS = [textwrap.dedent(block) for block in re.findall(r"```(?:ba)?sh\n([^`]+)", PAGE)]
CONVERT = next(block for block in BLOCKS if "utl import" in block)
BACK = CONVERT.strip().rpartition("\n")[0] + "\n" + next(block for block in BLOCKS if "utl export" in block)
# Each command counts as a step. At the step $AT, the command $TROUBLE runs before it.
# `mv` refuses the data directory itself, as it does a mount point.
NODE = """
IMAGE=etcdpy-image ETCD_IMAGE=etcd-image
step() { steps=$((steps + 1)); [ $steps != $AT ] || eval "$TROUBLE"; }
ctr() { step || return; [ $3 = run ] || return 0; while [ $1 != etcdutl ]; do shift; done; "$@"; }
mv() { step && [ $1 != /var/lib/etcd ] && command mv "$@"; }
rm() { step && command rm "$@"; }
sed() { step && command sed "$@"; }
sync() { step; }
"""
FAKE_TOOL = """
etcdutl() {
  for flag; do case $flag in --data-dir=*) target=${flag#*=};; esac; done
  grep -q bbolt /var/lib/etcd/member/db && mkdir -p $target && step && mkdir $target/member &&
  command sed s/bbolt/lmdb/ /var/lib/etcd/member/db >$target/member/db
}
"""

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the steps use GNU's mv and sed")


class Node:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = root / "var/lib/etcd"
        self.manifest = root / "etc/kubernetes/manifests/etcd.yaml"
        (self.data / "lost+found").mkdir(parents=True)
        self.manifest.parent.mkdir(parents=True)
        self.manifest.write_text("image: etcd-image\n")

    def paste(self, commands: str, at: int = 0, trouble: str = "") -> int:
        script = re.sub("/var/lib|/etc/kubernetes", rf"{self.root}\g<0>", NODE + commands)
        environment = clean_environment(HOME=str(self.root), AT=str(at), TROUBLE=trouble)
        return subprocess.run(["sh", "-c", script], cwd=self.root, env=environment).returncode

    def state(self) -> tuple[str, str] | None:
        """Return the image and the data that the kubelet runs, or None if the member is stopped."""
        if not self.manifest.exists():
            return None
        return self.manifest.read_text().split()[1], (self.data / "member/db").read_text()


def test_each_release_has_a_tag_of_its_own():
    """A node pulls an image only if it lacks the tag."""
    text = PAGE + (DEPLOY / "kubeadm/etcd.yaml").read_text()
    assert set(re.findall(r"(?:/etcd:|imageTag: )(\d\S*)", text)) == {f"3.7.5-{etcdpy.__version__}"}


def test_blocks_stop_at_a_failure():
    assert [fault for block in BLOCKS if (fault := find_fault(block))] == []


@pytest.mark.parametrize(("trouble", "code"), [("false", 1), ("kill -9 $$", -signal.SIGKILL)])
def test_conversion_can_be_repeated_after_trouble_at_any_step(tmp_path, trouble, code):
    for at in itertools.count(1):
        node = Node(tmp_path / str(at))
        database = node.data / "member/db"
        database.parent.mkdir()
        database.write_text("bbolt 1")
        if (result := node.paste(FAKE_TOOL + CONVERT, at, trouble)) == 0:
            break
        assert result == code
        assert node.state() in (None, ("etcd-image", "bbolt 1"), ("etcdpy-image", "lmdb 1"))
        expected = "lmdb 1"
        if node.state() is not None:  # the member runs, and accepts a write
            database.write_text(database.read_text() + " 2")
            expected += " 2"
        assert node.paste(FAKE_TOOL + CONVERT) == 0
        assert node.state() == ("etcdpy-image", expected)
        assert len(list(node.data.glob("before-import-*/old/db"))) == 1
    assert at > 10
    node.paste(FAKE_TOOL + CONVERT)
    assert node.state() == ("etcdpy-image", "lmdb 1")
    assert list(node.data.parent.iterdir()) == [node.data]


def test_only_etcdpy_gets_its_own_flags(tmp_path):
    node = Node(tmp_path)
    (node.data / "member").mkdir()
    node.manifest.write_text(original := "  - etcd\n  - --name=a\nimage: etcd-image\n")
    tool = "etcdutl() { mkdir -p /var/lib/etcd/unfinished-$1/member; }\n"
    assert node.paste(tool + CONVERT) == 0
    assert node.manifest.read_text().startswith("  - etcd\n  - --compact-on-quota=true\n  - --name=a\n")
    node.manifest.write_text(node.manifest.read_text() + "  - --join=https://node2:2379\n")
    assert node.paste(tool + BACK) == 0
    assert node.manifest.read_text() == original


def test_a_log_on_another_disk_is_refused_before_the_member_stops(tmp_path):
    node = Node(tmp_path)
    (node.data / "member").mkdir()
    (node.data / "member/db").write_text("bbolt 1")
    (node.data / "member/wal").symlink_to(tmp_path)
    assert node.paste(FAKE_TOOL + CONVERT) == 1
    assert node.state() == ("etcd-image", "bbolt 1")


@pytest.mark.parametrize(("build", "code"), [("etcdpy-0.6.0", 0), ("d2809cf", 1)])
def test_check_fails_while_etcd_runs(tmp_path, build, code):
    check = next(block for block in BLOCKS if "--version" in block)
    healthy = f"members() {{ true; }}; kubectl() {{ echo Git SHA: {build}; }}\n"
    assert Node(tmp_path).paste(healthy + check) == code


@pytest.mark.cluster
def test_real_member_is_converted_and_goes_back(tmp_path, reference, candidate):
    node = Node(tmp_path)
    tool = f'etcdutl() {{ {sys.executable} -m etcdpy.commands.utl.main "$@"; }}\n'
    server = Server(reference, tmp_path, [f"--data-dir={node.data}"])
    for count, (kind, commands) in enumerate([(reference, ""), (candidate, CONVERT), (reference, BACK)], 1):
        assert node.paste(tool + commands) == 0
        server.kind = kind
        with server, Client(server.endpoint) as client:
            client.put(f"key{count}", "value")
            assert all(client.get(f"key{number + 1}").value == b"value" for number in range(count))
            server.stop()
        if commands:  # a second conversion is refused, and changes nothing
            assert node.paste(tool + commands) == 1
            assert ("etcdpy" in node.manifest.read_text()) == (commands == CONVERT)
