"""Endpoints of running servers, and a function that runs a client's session against one."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.pki import Authority
from tests.support.programs import Kind, clean_environment
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from tests.support.pki import Identity

SESSIONS = Path(__file__).parent / "sessions"
SESSION_SECONDS_MAX = 120.0


@dataclass(frozen=True)
class Endpoint:
    """Address and certificates of a running server."""

    port: int
    ca: Path | None = None
    client: Identity | None = None
    host: str = "127.0.0.1"

    @property
    def uses_tls(self) -> bool:
        return self.ca is not None

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"{'https' if self.uses_tls else 'http'}://{self.address}"

    @property
    def certificate_flags(self) -> list[str]:
        """The client's certificate files as flags for etcdctl and curl."""
        if self.client is None:
            return []
        return ["--cacert", str(self.ca), "--cert", str(self.client.cert), "--key", str(self.client.key)]

    def as_json(self) -> str:
        """Return the address and the certificate files as the argument of a session."""
        fields: dict[str, object] = {"host": self.host, "port": self.port}
        if self.client is not None:
            fields |= {"ca": str(self.ca), "cert": str(self.client.cert), "key": str(self.client.key)}
        return json.dumps(fields)


@contextmanager
def running_server(
    kind: Kind, directory: Path, *, tls: bool, client_certificates: bool = False
) -> Iterator[Endpoint]:
    """Run a server; yield its endpoint. With `client_certificates` it refuses clients without one."""
    server = Server(kind, directory)
    endpoint = Endpoint(server.client_port)
    if tls:
        authority = Authority(directory / "pki")
        identity = authority.server()
        client = authority.client("root") if client_certificates else None
        endpoint = Endpoint(server.client_port, authority.ca, client)
        server.flags = (
            f"--listen-client-urls={endpoint.url}",
            f"--advertise-client-urls={endpoint.url}",
            *identity.server_flags,
        )
        if client_certificates:
            server.flags += (f"--trusted-ca-file={authority.ca}", "--client-cert-auth")
    with server:
        yield endpoint


def run_session(endpoint: Endpoint, command: Sequence[str], **environment: str) -> list[str]:
    """Run a session in a new process; return the names of its completed steps.

    Client libraries register their own copies of etcd's protobuf messages. Two of them in one process would
    conflict.
    """
    done = subprocess.run(
        [*command, endpoint.as_json()],
        env=clean_environment(**environment),
        capture_output=True,
        text=True,
        timeout=SESSION_SECONDS_MAX,
        check=False,
    )
    steps = [line.removeprefix("done: ") for line in done.stdout.splitlines() if line.startswith("done: ")]
    assert done.returncode == 0, f"after {steps[-1:]}:\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
    return steps


def run_python_session(endpoint: Endpoint, name: str) -> list[str]:
    """Run a session written in Python."""
    root = str(Path(__file__).resolve().parents[2])
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), root]))
    return run_session(endpoint, [sys.executable, "-W", "ignore", str(SESSIONS / name)], PYTHONPATH=path)
