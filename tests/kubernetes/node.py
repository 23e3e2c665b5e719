"""A control-plane node in a directory, on which the blocks of the manual are pasted into a shell.

Its kubelet runs the static pods as processes, and its `ctr` runs the installed tools.
"""

import contextlib
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from etcdpy.client import Client, Tls
from etcdpy.testing.ports import free_ports, keep_reserved
from tests.deploy.control_plane import path_with_programs, running_control_plane
from tests.deploy.manifests import DEPLOY
from tests.manual.page import ROOT
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.waiting import eventually

PAGE = (ROOT / "docs/operate/undelete.md").read_text()
KUBEADM_PAGE = (ROOT / "deploy/kubeadm/README.md").read_text()
SECONDS_MAX = 600
CTR = """
ctr() (
  [ $3 = run ] || exit 0
  while [ $1 != $IMAGE ]; do case $1 in --env=*) export "${1#--env=}";; esac; shift; done
  shift 2
  exec "$@"
)
"""
# All default controllers and the default leader election. Only the rate of requests is raised.
CONTROLLER_MANAGER = [
    *("kube-controller-manager", "--kubeconfig=kubeconfig", "--secure-port=0"),
    *("--kube-api-qps=200", "--kube-api-burst=200"),
]


def blocks(heading, page=PAGE):
    section = page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n([^`]+)", section)]


def patiently(condition):
    """Wait for a condition that is costly to check."""
    eventually(lambda: threading.Event().wait(1) or condition(), SECONDS_MAX)


class Node(contextlib.ExitStack):
    """Has the files that kubeadm writes. Its pods run during a `with` block."""

    def __init__(self, root, kind, authority=None):
        super().__init__()
        self.root, self.kind = root, kind
        self.ports = dict(zip(("2379", "2380", "2381"), free_ports(3), strict=True))
        self.url, self.peer_url = (self.moved(f"https://192.0.2.11:{port}") for port in (2379, 2380))
        self.data = root / "var/lib/etcd"
        self.manifest = root / "etc/kubernetes/manifests/etcd.yaml"
        self.archive = (root / "mnt/etcd-backup/archive").as_uri()
        self._pods = {}
        self._ended = threading.Event()
        pki, patches = root / "etc/kubernetes/pki/etcd", root / "etc/kubernetes/patches"
        for directory in (self.data, self.manifest.parent, pki, patches, root / "mnt"):
            directory.mkdir(parents=True)
        authority = authority or Authority(root / "authority")
        shutil.copy(authority.ca, pki / "ca.crt")
        for name in ("server", "peer"):
            identity = authority.member(name, ("localhost", "127.0.0.1", "127.0.0.2"))
            identity.cert.rename(pki / f"{name}.crt")
            identity.key.rename(pki / f"{name}.key")
        self._tls = {"ca": pki / "ca.crt", "cert": pki / "peer.crt", "key": pki / "peer.key"}
        manifest = (DEPLOY / "kubeadm/etcd.yaml").read_text().replace("node1", root.name)
        if kind.name != "etcdpy":
            manifest = re.sub(r".*--compact-on-quota.*\n", "", manifest)
        self.manifest.write_text(self.moved(manifest))
        for patch in (DEPLOY / "kubeadm/patches").iterdir():
            (patches / patch.name).write_text(self.moved(patch.read_text()))

    def moved(self, text):
        """Return a text with this node's paths, address and ports."""
        text = re.sub("/var/lib/etcd|/etc/kubernetes|/mnt/", rf"{self.root}\g<0>", text)
        text = re.sub(r"(?<=:)(2379|2380|2381)\b", lambda port: str(self.ports[port[0]]), text)
        return text.replace("192.0.2.11", "127.0.0.2")

    def __enter__(self):
        path = f"{Path(sys.executable).parent}{os.pathsep}{path_with_programs()}"
        self.enter_context(pytest.MonkeyPatch.context()).setenv("PATH", path)
        self.enter_context(keep_reserved(list(self.ports.values())))
        kubelet = self.enter_context(ThreadPoolExecutor(1)).submit(self._run_pods)
        self.callback(kubelet.result)
        self.callback(self._ended.set)
        self.client = self.enter_context(Client(self.url, tls=Tls(**self._tls)))
        return self

    @contextlib.contextmanager
    def kubernetes(self, *flags):
        """Run an API server and a controller manager, and yield the API's URL. Only the latter restarts."""
        patiently(self.revision)
        flags += tuple(f"--etcd-{name}file={path}" for name, path in self._tls.items())
        flags += ("--service-cluster-ip-range=10.96.0.0/16",)
        with running_control_plane(self.root, self.url, "", flags) as url:
            shutil.copy(self.root / "kubeconfig", self.root / "etc/kubernetes/admin.conf")
            pod = self.root / "pod"
            pod.write_text(json.dumps({"spec": {"containers": [{"command": CONTROLLER_MANAGER}]}}))
            pod = pod.rename(self.manifest.with_name("kube-controller-manager.yaml"))
            yield url
            pod.unlink(missing_ok=True)

    def revision(self):
        return self.client.get("none").header.revision

    def pid(self, name):
        """Return the process id of a static pod, or None."""
        _, process = self._pods.get(name, (None, None))
        return process and process.pid

    def _run_pods(self):
        try:
            while not self._ended.wait(0.5):
                for name in ("etcd", "kube-controller-manager"):
                    self._update(name)
        finally:
            for _, process in self._pods.values():
                process.kill()
                process.wait()

    def _update(self, name):
        wanted = None
        with contextlib.suppress(FileNotFoundError):
            wanted = self.manifest.with_stem(name).read_text()
        running, process = self._pods.get(name, (None, None))
        if process and (running != wanted or process.poll() is not None):
            process.terminate()
            process.wait(SECONDS_MAX)
            del self._pods[name]
        elif wanted and not process:
            (container,) = yaml.safe_load(wanted)["spec"]["containers"]
            program, *flags = container["command"]
            command = [*(self.kind.command if program == "etcd" else [program]), *flags]
            variables = clean_environment(**{one["name"]: one["value"] for one in container.get("env", [])})
            with (self.root / f"{name}.log").open("a") as log:
                process = subprocess.Popen(command, cwd=self.root, env=variables, stdout=log, stderr=log)
            self._pods[name] = wanted, process

    def paste(self, commands, code=0, *, answer="", interrupt_if=None):
        """Run commands, check their exit code, and return their output. It is also added to `shell.log`.

        Args:
            answer: is typed on a terminal. Without one, there is no terminal.
            interrupt_if: a condition at which the commands get SIGINT.
        """
        (self.root / "deploy/kubeadm").mkdir(parents=True, exist_ok=True)
        (self.root / "deploy/kubeadm/tools.sh").write_text(
            self.moved((DEPLOY / "kubeadm/tools.sh").read_text())
        )
        script = self.moved(CTR + blocks("Get the tools", KUBEADM_PAGE)[0] + commands)
        assert "10.0.0." not in script
        with contextlib.ExitStack() as stack:
            keyboard, terminal = pty.openpty()
            stack.callback(os.close, keyboard)
            stack.callback(os.close, terminal)
            os.write(keyboard, f"{answer}\n".encode())
            shell = subprocess.Popen(
                ["bash", "-c", script],
                cwd=self.root,
                env=clean_environment(HOME=str(self.root), no_proxy="*"),
                stdin=terminal if answer else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )
            stack.enter_context(shell)
            stack.callback(lambda: shell.poll() is None and os.killpg(shell.pid, signal.SIGKILL))
            if interrupt_if:
                eventually(lambda: shell.poll() is not None or interrupt_if(), SECONDS_MAX)
                os.killpg(shell.pid, signal.SIGINT)
            output, _ = shell.communicate(timeout=SECONDS_MAX)
        with (self.root / "shell.log").open("a") as log:
            log.write(f"$ {commands.strip()}\n{output}[exit code {shell.returncode}]\n\n")
        assert shell.returncode == code, f"{commands}\n{output}"
        return output

    def repeat(self, commands):
        patiently(lambda: self.paste(commands) is not None)

    def turn_on_backup(self):
        patch, check = blocks("Turn on the backup", KUBEADM_PAGE)
        self.paste(patch)
        self.repeat(check)
