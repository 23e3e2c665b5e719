"""Pastes the commands of the pages into a shell on the real node of node.sh."""

import os
import re
import subprocess
import textwrap
import time
from pathlib import Path
from typing import TYPE_CHECKING

from tests.manual.page import ROOT
from tests.support.waiting import eventually
from tests.support.writer import Writer

if TYPE_CHECKING:
    from collections.abc import Iterator

SECONDS_MAX = 900
KUBECTL = "kubectl -n etcd"
STATUS = f"{KUBECTL} rollout status statefulset etcd --timeout=10m"
# etcd's own client, as root through the Service. `Node.fetch_root_certificate` writes its files.
ETCDCTL = (
    "etcdctl --endpoints=https://etcd-client.etcd.svc:2379 "
    "--cacert=root/ca.crt --cert=root/tls.crt --key=root/tls.key"
)


def delete_pods(pods: str) -> str:
    """Return commands that delete pods, and wait until they are gone.

    kubectl 1.34 can take a pod's successor for the pod itself, and wait for ever (Kubernetes issue 135562).
    """
    is_terminating = f"{KUBECTL} get pods -o jsonpath='{{..deletionTimestamp}}' | grep -q ."
    return f"{KUBECTL} delete pods --wait=false {pods} && while {is_terminating}; do sleep 0.5; done"


def blocks(page: str, heading: str) -> list[str]:
    """Return the shell blocks of a section."""
    section = (ROOT / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [textwrap.dedent(block).strip() + "\n" for block in re.findall(r"```(?:ba)?sh\n([^`]+)", section)]


class Node:
    """A node, which sees the directory `files` as /files. All commands are logged in its `shell.log`."""

    def __init__(self, files: Path) -> None:
        self.files = files

    def control(self, *words: str, code: int | None = 0) -> str:
        """Run node.sh, check its exit code unless `code` is None, and return its output."""
        started = time.monotonic()
        done = subprocess.run(
            ["bash", Path(__file__).with_name("node.sh"), *words],
            env=os.environ | {"WORK": str(self.files), "SRC": str(ROOT)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS_MAX,
        )
        report = f"$ {words[-1].strip()}\n{done.stdout}[exit code {done.returncode}]"
        with (self.files / "shell.log").open("a") as log:
            log.write(f"{report} {time.strftime('%X')}, after {time.monotonic() - started:.0f} s\n\n")
        assert code in (None, done.returncode), report
        return done.stdout

    def paste(self, commands: str, code: int | None = 0) -> str:
        """Run commands in a writable directory that has `deploy`, with etcd's programs on the PATH."""
        shell = 'cd /root && PATH=/files/etcd:$PATH && eval "$0"'
        return self.control("run", "bash", "-c", shell, commands, code=code)

    def repeat(self, commands: str) -> None:
        """Paste commands until they succeed."""
        eventually(lambda: time.sleep(3) or self.paste(commands) is not None, SECONDS_MAX / 2)

    def check_out(self, commit: str) -> str:
        """Return the node's path of an earlier commit's files."""
        (self.files / commit).mkdir(exist_ok=True)
        archive = subprocess.check_output(["git", "archive", commit, ":!tests"], cwd=ROOT)
        subprocess.run(["tar", "-x"], cwd=self.files / commit, input=archive, check=True)
        return f"/files/{commit}"

    def fetch_root_certificate(self) -> None:
        for name in ("ca.crt", "tls.crt", "tls.key"):
            template = '{{index .data "' + name + '" | base64decode}}'
            self.paste(
                f"mkdir -p root && {KUBECTL} get secret etcd-client -o go-template='{template}' >root/{name}"
            )

    def pod_uids(self) -> set[str]:
        return set(
            self.paste(f"{KUBECTL} get pods -l app=etcd -o jsonpath='{{.items[*].metadata.uid}}'").split()
        )

    def lose_volumes(self, *numbers: int) -> None:
        claims = " ".join(f"data-etcd-{number}" for number in numbers)
        pods = claims.replace("data-", "")
        self.paste(f"{KUBECTL} delete pvc --wait=false {claims} && {delete_pods(pods)}")

    def writing(self) -> Writer:
        self.fetch_root_certificate()
        return Writer(self.paste, ETCDCTL, self._ask_pods)

    def _ask_pods(self, arguments: str) -> Iterator[str]:
        for number in range(len(self.pod_uids())):
            etcdctl = ETCDCTL.replace("etcd-client.", f"etcd-{number}.etcd.")
            self.repeat(f"{etcdctl} {arguments} >/files/answer")
            yield (self.files / "answer").read_text()
