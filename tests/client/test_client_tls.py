"""TLS through both clients, on etcd and etcdpy: server verification, client certificates and their users."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client, NotSent, PermissionDenied, Tls, Unavailable, prefix
from tests.client.intermediaries import with_latency
from tests.client.tls_server import TlsServer, make_tls_server
from tests.support.pki import Authority
from tests.support.programs import BOTH_KINDS

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.client.conftest import Connect
    from tests.support.programs import Kind

pytestmark = pytest.mark.usefixtures("one_round")


@pytest.fixture(scope="module", params=BOTH_KINDS)
def tls_server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[TlsServer]:
    kind: Kind = request.getfixturevalue(request.param)
    secured = make_tls_server(kind, tmp_path_factory.mktemp(kind.name))
    with secured.server, with_latency([secured.server.client_port]):
        yield secured


@pytest.fixture(scope="module", params=BOTH_KINDS)
def mutual_tls_server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[TlsServer]:
    """A server with auth that requires client certificates. Their common name is the user."""
    kind: Kind = request.getfixturevalue(request.param)
    secured = make_tls_server(
        kind, tmp_path_factory.mktemp(kind.name), "--trusted-ca-file={ca}", "--client-cert-auth"
    )
    with (
        secured.server,
        with_latency([secured.server.client_port]),
        Client(secured.endpoint, tls=secured.tls("root")) as root,
    ):
        root.user_add("root", None)
        root.user_grant_role("root", "root")
        root.user_add("alice", None)
        root.user_add("bob", "secret")
        root.role_add("tenant")
        root.role_grant_permission("tenant", "readwrite", prefix("a/"))
        root.user_grant_role("alice", "tenant")
        root.auth_enable()
        yield secured


@pytest.mark.release
def test_server_with_a_certificate_of_the_ca_is_trusted(tls_server: TlsServer, connect: Connect) -> None:
    for tls in (tls_server.tls(), Tls(ca=tls_server.authority.ca.read_bytes()), tls_server.tls("anybody")):
        client = connect(tls_server.endpoint, tls=tls)
        assert client.put("k", "v").header.revision > 1
    without_scheme = connect(tls_server.server.endpoint, tls=tls_server.tls())
    assert without_scheme.get("k").value == b"v"
    streaming = connect(tls_server.endpoint, tls=tls_server.tls())
    assert sum(map(len, streaming.snapshot())) > 0


@pytest.mark.release
def test_server_with_a_certificate_of_another_ca_is_refused(
    tls_server: TlsServer, connect: Connect, tmp_path: Path
) -> None:
    other_authority = Authority(tmp_path)
    for tls in (Tls(ca=other_authority.ca), Tls(), None):
        client = connect(tls_server.endpoint, tls=tls)
        with pytest.raises(NotSent) as caught:
            client.put("k", "v")
        assert not caught.value.maybe_applied


def test_server_name_must_match_the_certificate(tls_server: TlsServer, connect: Connect) -> None:
    right = connect(tls_server.endpoint, tls=tls_server.tls(server_name="etcd.example"))
    right.put("k", "v")
    wrong = connect(tls_server.endpoint, tls=tls_server.tls(server_name="other.example"))
    with pytest.raises(NotSent):
        wrong.put("k", "v")


def test_verification_can_be_disabled(tls_server: TlsServer, connect: Connect) -> None:
    connect(tls_server.endpoint, tls=Tls(verify=False)).put("k", "v")
    unreachable = connect("https://127.0.0.1:1", tls=Tls(verify=False))
    with pytest.raises(NotSent, match="Connection refused"):
        unreachable.put("k", "v")


def test_client_without_tls_cannot_connect(tls_server: TlsServer, connect: Connect) -> None:
    client = connect(tls_server.server.endpoint)
    with pytest.raises(Unavailable):
        client.get("k")


def test_missing_ca_file_or_key_is_reported(tls_server: TlsServer, connect: Connect, tmp_path: Path) -> None:
    client = connect(tls_server.endpoint, tls=Tls(ca=tmp_path / "none.pem"))
    with pytest.raises(FileNotFoundError, match=r"none\.pem"):
        client.get("k")
    with pytest.raises(ValueError, match="a client certificate needs its key"):
        Tls(cert=b"-")


def test_common_name_of_the_certificate_is_the_user(mutual_tls_server: TlsServer, connect: Connect) -> None:
    alice = connect(mutual_tls_server.endpoint, tls=mutual_tls_server.tls("alice"))
    alice.put("a/1", "x")
    assert alice.get("a/1").value == b"x"
    with pytest.raises(PermissionDenied, match=r"^etcdserver: permission denied$"):
        alice.put("b/1", "x")
    root = connect(mutual_tls_server.endpoint, tls=mutual_tls_server.tls("root"))
    assert root.user_list() == ["alice", "bob", "root"]


def test_password_takes_precedence_over_the_certificate(
    mutual_tls_server: TlsServer, connect: Connect
) -> None:
    client = connect(
        mutual_tls_server.endpoint, tls=mutual_tls_server.tls("alice"), user="bob", password="secret"
    )
    with pytest.raises(PermissionDenied):
        client.put("a/1", "x")


def test_missing_or_untrusted_client_certificate_is_refused(
    mutual_tls_server: TlsServer, connect: Connect, tmp_path: Path
) -> None:
    certificate = Authority(tmp_path).client("root")
    untrusted = Tls(ca=mutual_tls_server.authority.ca, cert=certificate.cert, key=certificate.key)
    for tls in (mutual_tls_server.tls(), untrusted):
        client = connect(mutual_tls_server.endpoint, tls=tls)
        with pytest.raises(Unavailable):
            client.get("a/1")


def test_watch_lease_and_lock_work_with_a_certificate(mutual_tls_server: TlsServer) -> None:
    with (
        Client(mutual_tls_server.endpoint, tls=mutual_tls_server.tls("alice")) as client,
        client.watch(prefix("a/")) as watch,
        client.lease(60) as lease,
    ):
        client.put("a/1", "y", lease=lease)
        assert watch.next_batch(30).events[0].value == b"y"
        with client.lock("a/lock"):
            pass
