"""The conversion and the tools of deploy/kubeadm, on a node whose paths are moved."""

import itertools
import re
import signal
import subprocess
import sys
import textwrap
from typing import TYPE_CHECKING

import pytest

import etcdpy
from etcdpy.client import Client
from tests.deploy.manifests import DEPLOY
from tests.manual.chaining import find_fault
from tests.support.programs import clean_environment
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

PAGE = (DEPLOY / "kubeadm/README.md").read_text()
BLOCKS = [textwrap.dedent(block) for block in re.findall(r"```(?:ba)?sh\n([^`]+)", PAGE)]
CONVERT = "exec " + next(block for block in BLOCKS if "convert.sh import" in block)
BACK = "exec " + next(block for block in BLOCKS if "convert.sh export" in block)
# Each command counts as a step. At the step $AT, the command $TROUBLE runs before it.
# `mv` refuses the data directory itself, as it does a mount point.
NODE = """
steps=0
step() { steps=$((steps + 1)); [ $steps != $AT ] || eval "$TROUBLE"; }
ctr() {
  [ $4 != list ] || return 0
  step || return; [ $3 = run ] || return 0; while [ $1 != etcdutl ]; do shift; done; "$@"
}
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

pytestmark = [
    pytest.mark.land,
    pytest.mark.skipif(sys.platform != "linux", reason="the steps use GNU's mv and sed"),
]


class Node:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = root / "var/lib/etcd"
        self.manifest = root / "etc/kubernetes/manifests/etcd.yaml"
        (self.data / "lost+found").mkdir(parents=True)
        self.manifest.parent.mkdir(parents=True)
        self.manifest.write_text("image: etcd-image\n")

    def paste(self, commands: str, tool: str = "", at: int = 0, trouble: str = "") -> int:
        """Run commands. The script gets the stand-ins, and `tool`, which defines `etcdutl`."""
        script = NODE + tool + (DEPLOY / "kubeadm/convert.sh").read_text()
        (self.root / "deploy/kubeadm").mkdir(parents=True, exist_ok=True)
        (self.root / "deploy/kubeadm/convert.sh").write_text(self._moved(script))
        environment = clean_environment(
            HOME=str(self.root), IMAGE="etcdpy-image", ETCD_IMAGE="etcd-image", AT=str(at), TROUBLE=trouble
        )
        return subprocess.run(["sh", "-c", self._moved(commands)], cwd=self.root, env=environment).returncode

    def _moved(self, text: str) -> str:
        return re.sub("/var/lib|/etc/kubernetes", rf"{self.root}\g<0>", text)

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


@pytest.mark.release
@pytest.mark.parametrize(("trouble", "code"), [("false", 1), ("kill -9 $$", -signal.SIGKILL)])
def test_conversion_can_be_repeated_after_trouble_at_any_step(tmp_path, trouble, code):
    for at in itertools.count(1):
        node = Node(tmp_path / str(at))
        database = node.data / "member/db"
        database.parent.mkdir()
        database.write_text("bbolt 1")
        if (result := node.paste(CONVERT, FAKE_TOOL, at, trouble)) == 0:
            break
        assert result == code
        assert node.state() in (None, ("etcd-image", "bbolt 1"), ("etcdpy-image", "lmdb 1"))
        expected = "lmdb 1"
        if node.state() is not None:  # the member runs, and accepts a write
            database.write_text(database.read_text() + " 2")
            expected += " 2"
        assert node.paste(CONVERT, FAKE_TOOL) == 0
        assert node.state() == ("etcdpy-image", expected)
        assert len(list(node.data.glob("before-import-*/old/db"))) == 1
    assert at > 10
    node.paste(CONVERT, FAKE_TOOL)
    assert node.state() == ("etcdpy-image", "lmdb 1")
    assert list(node.data.parent.iterdir()) == [node.data]


def test_going_back_is_refused_while_a_conversion_has_moved_the_data(tmp_path):
    node = Node(tmp_path)
    (node.data / "unfinished-import/old").mkdir(parents=True)
    node.manifest.rename(tmp_path / "etc/kubernetes/etcd.yaml.stopped")
    assert node.paste(BACK, FAKE_TOOL) == 1
    assert not node.manifest.exists()


def test_images_on_the_node_need_no_registry(tmp_path):
    node = Node(tmp_path)
    (node.data / "member").mkdir()
    tool = """ctr() { case $* in
        *list*) echo etcdpy-image ;;
        *pull*) return 1 ;;
        *) mkdir -p /var/lib/etcd/unfinished-import/member ;;
    esac; }
    """
    assert node.paste(CONVERT, tool) == 0


def test_only_etcdpy_gets_its_own_flags(tmp_path):
    node = Node(tmp_path)
    (node.data / "member").mkdir()
    node.manifest.write_text(original := "  - etcd\n  - --name=a\nimage: etcd-image\n")
    tool = "etcdutl() { mkdir -p /var/lib/etcd/unfinished-$1/member; }\n"
    assert node.paste(CONVERT, tool) == 0
    assert node.manifest.read_text().startswith("  - etcd\n  - --compact-on-quota=true\n  - --name=a\n")
    node.manifest.write_text(node.manifest.read_text() + "  - --join=https://node2:2379\n")
    assert node.paste(BACK, tool) == 0
    assert node.manifest.read_text() == original


def test_a_log_on_another_disk_is_refused_before_the_member_stops(tmp_path):
    node = Node(tmp_path)
    (node.data / "member").mkdir()
    (node.data / "member/db").write_text("bbolt 1")
    (node.data / "member/wal").symlink_to(tmp_path)
    assert node.paste(CONVERT, FAKE_TOOL) == 1
    assert node.state() == ("etcd-image", "bbolt 1")


@pytest.mark.parametrize("command", ["import", "import ''", "export image ''", "back image image"])
def test_a_missing_image_is_refused_before_the_member_stops(tmp_path, command):
    node = Node(tmp_path)
    assert node.paste(f"sh deploy/kubeadm/convert.sh {command}") == 1
    assert node.manifest.exists()


@pytest.mark.parametrize(
    ("variables", "printed"),
    [
        ("IMAGE=image ENV_FILE='a b'", r"<--env-file=a b>.*<image><tool-\d*><etcdpyctl><get><c d>"),
        ("", "2379 get c d"),
    ],
)
def test_the_tools_run_from_the_image_or_else_from_the_node(tmp_path, variables, printed):
    (tmp_path / "tools.sh").write_text(
        (DEPLOY / "kubeadm/tools.sh").read_text().replace("/etc/", f"{tmp_path}/")
    )
    programs = """ctr() { printf '<%s>' "$@"; }; etcdpyctl() { echo $ETCDCTL_ENDPOINTS "$@"; }"""
    script = f"{programs}\n{variables}\n. ./tools.sh && etcdpyctl get 'c d'"
    assert re.search(printed, subprocess.check_output(["sh", "-c", script], cwd=tmp_path, text=True))


@pytest.mark.parametrize(("build", "code"), [("etcdpy-0.6.0", 0), ("d2809cf", 1)])
def test_check_fails_while_etcd_runs(tmp_path, build, code):
    check = next(block for block in BLOCKS if "--version" in block)
    healthy = f"members() {{ true; }}; kubectl() {{ echo Git SHA: {build}; }}\n"
    assert Node(tmp_path).paste(healthy + check) == code


@pytest.mark.release
def test_real_member_is_converted_and_goes_back(tmp_path, reference, candidate):
    node = Node(tmp_path)
    tool = f'etcdutl() {{ {sys.executable} -m etcdpy.commands.utl.main "$@"; }}\n'
    server = Server(reference, tmp_path, [f"--data-dir={node.data}"])
    for count, (kind, commands) in enumerate([(reference, ""), (candidate, CONVERT), (reference, BACK)], 1):
        assert node.paste(commands, tool) == 0
        server.kind = kind
        with server, Client(server.endpoint) as client:
            client.put(f"key{count}", "value")
            assert all(client.get(f"key{number + 1}").value == b"value" for number in range(count))
            server.stop()
        if commands:  # a second conversion is refused, and changes nothing
            assert node.paste(commands, tool) == 1
            assert ("etcdpy" in node.manifest.read_text()) == (commands == CONVERT)
