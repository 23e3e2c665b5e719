"""A real control plane: kube-apiserver, the scheduler, the controller manager, and kwok for the nodes."""

import http.client
import json
import shutil
import subprocess
import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.support.programs import clean_environment, conda_program, locked_cache
from tests.support.scrape import Scrape, parse

if TYPE_CHECKING:
    from collections.abc import Callable

    from benchmarks.cluster import SecureCluster

KWOK_VERSION = "v0.8.0"
STAGES = (
    "node/fast/node-initialize.yaml",
    "node/heartbeat-with-lease/node-heartbeat-with-lease.yaml",
    "pod/fast/pod-ready.yaml",
)
TOKEN, PORT = "benchmark", 6443
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
WAIT_S_MAX, POLL_S = 900, 0.5


def install() -> tuple[Path, Path]:
    """Return the directories of Kubernetes' programs, and of kwok with its stages. Install missing ones."""
    programs = Path(conda_program("kube-apiserver", "kubernetes-server")).parent
    with locked_cache("kwok.lock") as cache:
        kwok = cache / f"kwok-{KWOK_VERSION}"
        if not (kwok / "stages.yaml").exists():
            command = ["go", "install", f"sigs.k8s.io/kwok/cmd/kwok@{KWOK_VERSION}"]
            subprocess.run(command, env=clean_environment(GOBIN=str(kwok)), check=True)
            command = ["go", "mod", "download", "-json", f"sigs.k8s.io/kwok@{KWOK_VERSION}"]
            stages = Path(json.loads(subprocess.check_output(command))["Dir"], "kustomize", "stage")
            (kwok / "stages.yaml").write_text("\n---\n".join((stages / one).read_text() for one in STAGES))
    return programs, kwok


class ControlPlane:
    """The processes of Kubernetes on a cluster. They use fixed ports, so they need a network namespace."""

    def __init__(self, cluster: SecureCluster) -> None:
        self._cluster, self._directory = cluster, cluster.directory
        self._programs, self._kwok = install()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._serving = cluster.authority.server("apiserver")
        self._accounts = cluster.authority.rsa_server("accounts")
        self._tls = cluster.authority.trust()

    def start(self) -> None:
        server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": "ca.pem"}
        config = {
            "clusters": [{"name": "local", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        }
        (self._directory / "kubeconfig").write_text(json.dumps(config))
        (self._directory / "tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
        self.start_api_server()
        # The default of 20 requests a second would set the pace of a rollout.
        flags = ("--kubeconfig=kubeconfig", "--secure-port=0", "--kube-api-qps=100", "--kube-api-burst=100")
        # With the only API server down, they would lose their leases and exit.
        flags += ("--leader-elect-lease-duration=121s", "--leader-elect-renew-deadline=120s")
        self._launch(self._programs / "kube-scheduler", *flags)
        self._launch(self._programs / "kube-controller-manager", *flags, "--root-ca-file=ca.pem")
        shutil.copy(self._kwok / "stages.yaml", self._directory)
        self._launch(
            self._kwok / "kwok",
            *("--kubeconfig=kubeconfig", "-c", "stages.yaml", "--manage-all-nodes"),
            *("--node-lease-duration-seconds=40", "--cidr=10.0.0.0/16"),
        )
        self._wait(lambda: self._get("/api/v1/namespaces/default/serviceaccounts/default"))

    def start_api_server(self) -> None:
        """Start the API server, or kill and restart it, and wait until it is ready."""
        if old := self._processes.pop("kube-apiserver", None):
            old.kill()
            old.wait()
        client = self._cluster.authority.client("apiserver-etcd-client")
        self._launch(
            self._programs / "kube-apiserver",
            f"--etcd-servers={','.join(map(self._cluster.tls_url, self._cluster.members))}",
            *("--etcd-cafile=ca.pem", f"--etcd-certfile={client.cert}", f"--etcd-keyfile={client.key}"),
            *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={PORT}"),
            *(f"--tls-cert-file={self._serving.cert}", f"--tls-private-key-file={self._serving.key}"),
            *("--endpoint-reconciler-type=none", "--token-auth-file=tokens.csv"),
            f"--service-account-key-file={self._accounts.key}",
            f"--service-account-signing-key-file={self._accounts.key}",
            *("--service-account-issuer=https://127.0.0.1", "--service-cluster-ip-range=10.96.0.0/24"),
        )
        self._wait(lambda: self._request("GET", "/readyz"))

    def add_nodes(self, count: int) -> None:
        """Create nodes, and wait until pods can be scheduled on all of them."""
        for number in range(count):
            self._request("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{number}"}})
        self._wait(lambda: not any(one["spec"].get("taints") for one in self._get("/api/v1/nodes")["items"]))

    def roll_out(self, pods: int) -> None:
        """Create a Deployment, and wait until all its pods are ready."""
        labels = {"app": "web"}
        pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}
        spec = {"replicas": pods, "selector": {"matchLabels": labels}, "template": pod}
        self._request("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec})
        self._wait(lambda: self._get(f"{DEPLOYMENTS}/web")["status"].get("readyReplicas") == pods)

    def store_latencies(self) -> Scrape:
        """Return the API server's histogram of its requests to the store."""
        lines = self._request("GET", "/metrics").splitlines()
        return parse("\n".join(one for one in lines if one.startswith("etcd_request_duration_seconds")))

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def _launch(self, program: Path, *flags: str) -> None:
        environment = clean_environment(KWOK_WORKDIR=str(self._directory))
        with (self._directory / f"{program.name}.log").open("ab") as log:
            self._processes[program.name] = subprocess.Popen(
                [program, *flags], cwd=self._directory, env=environment, stdout=log, stderr=log
            )

    def _wait(self, condition: Callable[[], object]) -> None:
        """Poll rarely, because each request is load on the store."""
        deadline, seen = time.monotonic() + WAIT_S_MAX, None
        while time.monotonic() < deadline:
            for name, process in self._processes.items():
                if process.poll() is not None:
                    log = (self._directory / f"{name}.log").read_text()
                    raise RuntimeError(f"{name} has ended:\n{log[-2000:]}")
            try:
                if condition():
                    return
            except (OSError, http.client.HTTPException) as error:
                seen = error
            time.sleep(POLL_S)
        raise RuntimeError(f"Kubernetes has not finished within {WAIT_S_MAX} s; last error: {seen}")

    def _get(self, path: str) -> Any:
        return json.loads(self._request("GET", path))

    def _request(self, method: str, path: str, body: object = None) -> str:
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        with closing(http.client.HTTPSConnection("127.0.0.1", PORT, timeout=60, context=self._tls)) as api:
            api.request(method, path, None if body is None else json.dumps(body), headers)
            response = api.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise http.client.HTTPException(f"{method} {path}: {response.status} {text[:500]}")
        return text
