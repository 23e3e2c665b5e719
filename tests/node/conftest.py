"""One real node for all tests of this directory. ETCDPY_NODE names the WORK of a node that is already up."""

import contextlib
import os
import platform
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.node.rig import Node
from tests.support.programs import built_programs
from tests.support.tiers import installed_program

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    is_linux_root = sys.platform == "linux" and os.geteuid() == 0
    if not is_linux_root or platform.freedesktop_os_release().get("VERSION_CODENAME") != "bookworm":
        pytest.skip("needs root on Debian 12")
    for program in ("micromamba", "cc", "ip", "iptables", "curl", "openssl"):
        installed_program(program)
    etcd = built_programs("3.6")
    with contextlib.ExitStack() as stack:
        if running := os.environ.get("ETCDPY_NODE"):
            node = Node(Path(running))
        else:
            node = Node(tmp_path_factory.mktemp("node"))
            node.control("fetch")
            stack.callback(node.control, "down")
            node.control("up")
        if not (node.files / "etcd").exists():
            shutil.copytree(etcd, node.files / "etcd")
        node.paste("ln -sf /src/deploy .")
        yield node


@pytest.fixture
def namespace(node: Node) -> None:
    """Make the namespace `etcd` anew, with the restricted Pod Security level."""
    node.repeat(  # an earlier test may have left the API server restarting
        "kubectl delete namespace etcd --ignore-not-found && kubectl create namespace etcd && "
        "kubectl label namespace etcd pod-security.kubernetes.io/enforce=restricted"
    )
