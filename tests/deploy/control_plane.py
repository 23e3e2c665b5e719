"""The API server and StatefulSet controller of Kubernetes, with a kubelet that runs pods as processes."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

from etcdpy.testing.ports import free_ports
from tests.support.pki import Authority
from tests.support.programs import conda_program, etcdpy_command
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from tests.deploy.pods import Pod

PROGRAMS = {
    "kube-apiserver": "kubernetes-server",
    "kube-controller-manager": "kubernetes-server",
    "kubeadm": "kubernetes-server",
    "kubectl": "kubernetes-client",
}
POLL_SECONDS = 0.3


def path_with_programs() -> str:
    """Install the programs that are missing, and return a PATH that has them."""
    directories = [str(Path(conda_program(*one)).parent) for one in PROGRAMS.items()]
    return os.pathsep.join([os.environ["PATH"], *directories])


@contextlib.contextmanager
def running_control_plane(
    directory: Path, store: str = "", controllers: str = "statefulset", flags: Sequence[str] = ()
) -> Iterator[str]:
    """Write `directory/kubeconfig`, and yield a URL at which the API needs no credentials.

    Args:
        store: the client URLs of a running cluster. By default, a member is started.
        controllers: if empty, no controller manager is started.
        flags: further flags of the API server.
    """
    client, peer, secure, proxy = free_ports(4)
    authority = Authority(directory / "control-plane")
    identity = authority.member()
    (directory / "tokens").write_text("token,admin,1,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{secure}", "certificate-authority": str(authority.ca)}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": "token"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").write_text(json.dumps(kubeconfig))
    url = f"http://127.0.0.1:{proxy}"
    with contextlib.ExitStack() as stack:

        def start(*command: str) -> None:
            log = stack.enter_context((directory / "control-plane.log").open("a"))
            process = stack.enter_context(subprocess.Popen(command, cwd=directory, stdout=log, stderr=log))
            stack.callback(process.kill)

        if not store:
            store = f"http://127.0.0.1:{client}"
            start(
                *etcdpy_command(),
                f"--listen-client-urls={store}",
                f"--advertise-client-urls={store}",
                f"--listen-peer-urls=http://127.0.0.1:{peer}",
            )
        start(
            *("kube-apiserver", f"--etcd-servers={store}", "--token-auth-file=tokens"),
            *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={secure}"),
            *(f"--tls-cert-file={identity.cert}", f"--tls-private-key-file={identity.key}"),
            f"--service-account-key-file={identity.cert}",
            f"--service-account-signing-key-file={identity.key}",
            *("--service-account-issuer=https://localhost", "--disable-admission-plugins=ServiceAccount"),
            "--endpoint-reconciler-type=none",
            *flags,
        )
        start("kubectl", "--kubeconfig=kubeconfig", "proxy", f"--port={proxy}")
        eventually(lambda: call(f"{url}/api/v1/namespaces/default"), 300)
        if controllers:
            start(
                *("kube-controller-manager", "--kubeconfig=kubeconfig", f"--controllers={controllers}"),
                *("--leader-elect=false", "--secure-port=0"),
            )
        yield url


def call(url: str, body: object = None, method: str = "PATCH") -> Any:
    """Read an object, or send `body`."""
    request = Request(url)
    if body is not None:
        form = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        request = Request(url, json.dumps(body).encode(), {"Content-Type": form}, method=method)
    with build_opener(ProxyHandler({})).open(request, timeout=30) as response:
        return json.load(response)


def shell_functions(pods: list[Pod]) -> str:
    """Return replacements for `kubectl exec`, which needs a real kubelet, and for the wait for DNS caches."""
    cases = "".join(f'exec/{pod.name}) shift 5; {pod.exec_prefix()} "$@" ;; ' for pod in pods)
    return f'kubectl() {{ case $3/$4 in {cases}*) command kubectl "$@"; esac; }}; sleep() {{ :; }}\n'


class Kubelet:
    """Starts a process for each new pod during a `with` block, and reports whether it is ready.

    Attributes:
        uids: of the pods that it has started, by name.
        unready_max: the most pods that were not ready at one time. A test may reset it.
    """

    def __init__(self, url: str, pods: list[Pod]) -> None:
        self._url = f"{url}/api/v1/namespaces/etcd/pods"
        self._pods = {pod.name: pod for pod in pods}
        self._ended = threading.Event()
        self._pool = ThreadPoolExecutor(1)
        self.uids: dict[str, str] = {}
        self.unready_max = 0

    def __enter__(self) -> Kubelet:
        self._run = self._pool.submit(self._follow)
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._pool.shutdown()
        self._run.result()

    def _follow(self) -> None:
        while not self._ended.wait(POLL_SECONDS):
            found = call(self._url)["items"]
            for name in self.uids.keys() - {one["metadata"]["name"] for one in found}:
                self._pods[name].stop()
            ready = [self._update(one) for one in found]
            self.unready_max = max(self.unready_max, len(self.uids) - sum(ready))

    def _update(self, found: Any) -> bool:
        name, uid = found["metadata"]["name"], found["metadata"]["uid"]
        pod = self._pods[name]
        if self.uids.get(name) != uid:
            pod.stop()
            pod.use(found["spec"]["containers"][0])
            pod.start(ETCDCTL_COMMAND_TIMEOUT="1s")
            self.uids[name] = uid
        try:
            # Like a kubelet, it does not act on one failure, which an election can cause.
            is_ready = any(pod.probe("readinessProbe").status == 200 for _ in range(3))
        except OSError:
            is_ready = False
        conditions = found["status"].get("conditions", [])
        if [one["status"] for one in conditions] != [str(is_ready)]:
            now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            patch = {"metadata": {"uid": uid}, "status": {"phase": "Running", "conditions": [condition]}}
            try:
                call(f"{self._url}/{name}/status", patch)
            except HTTPError as error:  # the pod has been deleted
                error.close()
        return is_ready
