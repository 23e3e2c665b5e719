"""The API server and StatefulSet controller of Kubernetes, without a kubelet."""

import contextlib
import json
import os
import subprocess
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


PROGRAMS = {
    "kube-apiserver": "kubernetes-server",
    "kube-controller-manager": "kubernetes-server",
    "kubeadm": "kubernetes-server",
    "kubectl": "kubernetes-client",
}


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
    try:
        with build_opener(ProxyHandler({})).open(request, timeout=30) as response:
            return json.load(response)
    except HTTPError as error:
        with error:
            raise AssertionError(error.read().decode()) from None
