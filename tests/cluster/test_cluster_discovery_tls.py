"""v3 discovery over TLS: which flags enable it, and when the registry's certificate is verified.

Each test also runs on etcd.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING
from uuid import uuid4

import pytest

from etcdpy.client import Client, Tls, prefix
from tests.support.pki import Authority
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


SKIP_VERIFY = "--discovery-insecure-skip-tls-verify"


@dataclass(frozen=True)
class Registry:
    """A server that requires client certificates. Its own certificate is valid only for `localhost`."""

    port: int
    authority: Authority
    client: Client

    def flags(self, token: str, endpoint: str) -> list[str]:
        """Prepare a cluster of one member, and return the flags of that member."""
        self.client.put(f"/_etcd/registry/{token}/_config/size", "1")
        identity = self.authority.client(token)
        return [
            "--initial-cluster=",
            f"--discovery-token={token}",
            f"--discovery-endpoints={endpoint}:{self.port}",
            f"--discovery-cert={identity.cert}",
            f"--discovery-key={identity.key}",
        ]

    def count_members(self, token: str) -> int:
        return self.client.get(prefix(f"/_etcd/registry/{token}/members/")).count


@pytest.fixture(scope="module", params=BOTH_KINDS)
def kind(request: pytest.FixtureRequest) -> Kind:
    found: Kind = request.getfixturevalue(request.param)
    return found


@pytest.fixture(scope="module")
def registry(kind: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    directory = tmp_path_factory.mktemp("registry")
    authority = Authority(directory / "pki")
    identity, operator = authority.server(hosts=["localhost"]), authority.client()
    server = Server(kind, directory)
    server.use_tls(*identity.server_flags, f"--trusted-ca-file={authority.ca}", "--client-cert-auth")
    tls = Tls(ca=authority.ca, cert=operator.cert, key=operator.key, server_name="localhost")
    with server, Client([server.endpoint], tls=tls) as client:
        yield Registry(server.client_port, authority, client)


@pytest.mark.parametrize("host", ["https://127.0.0.1", "127.0.0.1"])
def test_skip_verify_accepts_an_unknown_authority_and_a_wrong_name(
    kind: Kind, registry: Registry, tmp_path: Path, host: str
) -> None:
    token = uuid4().hex
    with Server(kind, tmp_path, [*registry.flags(token, host), SKIP_VERIFY]):
        assert registry.count_members(token) == 1


@pytest.mark.parametrize("flags", [[], [f"{SKIP_VERIFY}=false"]], ids=["default", "false"])
def test_certificate_is_verified_without_skip_verify(
    kind: Kind, registry: Registry, tmp_path: Path, flags: list[str]
) -> None:
    token = uuid4().hex
    member = Server(kind, tmp_path, [*registry.flags(token, "https://localhost"), *flags])
    member.ready_line = "unknown authority"
    with member:
        assert registry.count_members(token) == 0


def test_certificate_files_enable_tls_for_an_endpoint_without_a_scheme(
    kind: Kind, registry: Registry, tmp_path: Path
) -> None:
    token = uuid4().hex
    flags = [*registry.flags(token, "localhost"), f"--discovery-cacert={registry.authority.ca}"]
    with Server(kind, tmp_path, flags):
        assert registry.count_members(token) == 1


@pytest.mark.parametrize(("scheme", "has_tls"), [("", True), ("http://", False)])
def test_skip_verify_alone_enables_tls_unless_the_scheme_is_http(
    kind: Kind, tmp_path: Path, scheme: str, has_tls: bool
) -> None:
    registry = Server(kind, tmp_path / "registry")
    if has_tls:
        registry.use_tls("--auto-tls")
    flags = [
        "--initial-cluster=",
        "--discovery-token=t",
        f"--discovery-endpoints={scheme}{registry.endpoint}",
    ]
    with registry, Client([registry.endpoint], tls=Tls(verify=False) if has_tls else None) as client:
        client.put("/_etcd/registry/t/_config/size", "1")
        with Server(kind, tmp_path / "member", [*flags, SKIP_VERIFY]):
            assert client.get(prefix("/_etcd/registry/t/members/")).count == 1
