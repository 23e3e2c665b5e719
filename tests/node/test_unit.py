"""The unit under a real systemd, with the commands of production.md and upgrade.md in docs/operate."""

import re
import time

import pytest

from tests.manual.page import ROOT
from tests.node.rig import blocks
from tests.support.waiting import eventually

pytestmark = [pytest.mark.explore, pytest.mark.timeout(2400)]
INSTALL, _ = blocks("docs/operate/production.md", "Install")
UPGRADE_PAGE = (ROOT / "docs/operate/upgrade.md").read_text()
*_, CHECK, UPGRADE, _, GO_BACK, _ = re.findall(r"```sh\n([^`]+)", UPGRADE_PAGE)
(LOGROTATE,) = re.findall(r"```text\n(/var/log/etcdpy[^`]+)", (ROOT / "docs/operate/undo.md").read_text())
AUDIT_LOG = "/var/log/etcdpy/audit.log"
ARCHIVE = "file:///mnt/backup/etcdpy"


def test_service_survives_a_crash_a_rotation_and_a_recovery_by_root(node):
    def paste(commands):
        prefix = "cd /root; export PATH=$PATH:/usr/local/bin\n"
        return node.control("guest", "bash", "-c", prefix + commands)

    def repeat(commands):
        eventually(lambda: time.sleep(1) or paste(commands) is not None, 300)

    node.control("boot")
    repeat("systemctl is-active multi-user.target")
    paste("cp -r /src/{deploy,etcdpy,pyproject.toml,setup.py,README.md,LICENSE} .")
    paste(f"echo ETCD_AUDIT_LOG_PATH={AUDIT_LOG} >/etc/default/etcdpy")
    paste(INSTALL.replace("ETCDPY_PURE=0", "ETCDPY_PURE=1"))  # the node has no compiler
    paste("systemctl enable --now etcdpy && etcdpyctl put greeting hello")

    assert "is valid" in paste(CHECK.replace("ETCDPY_PURE=0", "ETCDPY_PURE=1"))
    for commands in (UPGRADE, UPGRADE, GO_BACK, UPGRADE):
        paste(commands)
        assert "hello" in paste("etcdpyctl get greeting")

    paste(f"echo ETCD_BACKUP_URL={ARCHIVE} >>/etc/default/etcdpy && systemctl kill --signal=KILL etcdpy")
    repeat("etcdpyctl backup now")

    paste(f"echo '{LOGROTATE}' >/etc/logrotate.d/etcdpy && logrotate --force /etc/logrotate.d/etcdpy")
    paste("systemctl reload etcdpy && etcdpyctl put rotated yes")
    repeat(f"grep rotated {AUDIT_LOG} && test -s {AUDIT_LOG}.1")

    paste("systemctl stop etcdpy")
    paste(f"etcdpyutl recover /var/lib/etcdpy {ARCHIVE} --data-dir=/var/lib/etcdpy --in-place")
    assert "hello" in paste("systemctl start etcdpy && etcdpyctl get greeting && systemctl stop etcdpy")
