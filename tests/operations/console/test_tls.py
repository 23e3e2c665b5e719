"""The console over https, with HTTP/2 and client certificates, also on three members with one down."""

import hashlib
import http.client
import json
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.client import Client, Tls
from etcdpy.testing.cluster import Cluster, ClusterMember
from tests.operations.console.keys_view import review_edit
from tests.support.console import enable_auth, expect, read_token, sign_in
from tests.support.pki import Authority
from tests.support.programs import candidate_kind
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from playwright.sync_api import Page

    from tests.support.pki import Identity

pytestmark = pytest.mark.release


IGNORED_NAME = "CommonName of client sending a request against gateway will be ignored"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def url(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a server that requires client certificates. Authentication is enabled."""
    server = Server(candidate_kind("etcdpy"), tmp_path_factory.mktemp("server"))
    url = server.use_tls(
        f"--trusted-ca-file={authority.ca}",
        "--client-cert-auth",
        "--bcrypt-cost=4",
        *authority.member("root").server_flags,
    )
    somebody = authority.client("somebody")
    with server, Client(url, tls=Tls(ca=authority.ca, cert=somebody.cert, key=somebody.key)) as client:
        client.put("/allowed/a", "value of a")
        enable_auth(client)
        yield url


def open_console(url: str, identity: Identity, new_page: Callable[..., Page]) -> Page:
    certificate = {"origin": url, "certPath": identity.cert, "keyPath": identity.key}
    page = new_page(client_certificates=[certificate])
    page.goto(f"{url}/console/#/keys?key=/allowed/a")
    return page


def test_client_certificate(url: str, authority: Authority, new_page: Callable[..., Page]) -> None:
    page = open_console(url, authority.client("", hosts=["browser.example"]), new_page)
    sign_in(page, "alice")
    expect(page.get_by_label("Value", exact=True)).to_have_text("value of a")
    protocols = page.evaluate("performance.getEntriesByType('resource').map((one) => one.nextHopProtocol)")
    assert set(protocols) == {"h2"}
    page.goto(f"{url}/console/#/watch?prefix=/allowed/&revision=1")
    expect(page.get_by_role("row")).to_contain_text("value of a")
    page.get_by_role("button", name="Sign out alice").click()
    expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()
    assert "value of a" not in page.content()


class TlsCluster(Cluster):
    """Members whose client ports have TLS. Connections without it, as this class needs them, are possible."""

    def _arguments(self, member: ClusterMember) -> list[str]:
        return [
            *super()._arguments(member),
            f"--listen-client-urls={member.url},https://{member.endpoint}",
            f"--advertise-client-urls=https://{member.endpoint}",
        ]


def test_every_view_works_with_a_member_down(
    authority: Authority, new_page: Callable[..., Page], tmp_path: Path
) -> None:
    flags = [f"--trusted-ca-file={authority.ca}", "--bcrypt-cost=4", *authority.member().server_flags]
    with TlsCluster(tmp_path, flags=flags) as cluster:
        cluster.kill(cluster.leader())
        member = cluster.leader()
        with Client(member.endpoint) as client:
            client.put("/allowed/a", "value of a", lease=client.lease(600))
            enable_auth(client)
        browser = authority.client("", hosts=["browser.example"])
        page = open_console(f"https://{member.endpoint}", browser, new_page)
        sign_in(page, "root")
        expect(page.get_by_label("Value", exact=True)).to_have_text("value of a")
        for view, text in (
            ("Watch", "Watching from revision"),
            ("Leases", "1 lease"),
            ("Cluster", "2 of 3 voting members work."),
            ("Users", "Authentication is enabled"),
        ):
            page.get_by_role("navigation").get_by_role("link", name=view).click()
            expect(page.get_by_text(text)).to_be_visible()
        expect(page.get_by_role("alert")).to_have_count(0)
        review_edit(page, "/allowed/a", "changed").get_by_role("button", name="Save").click()
        expect(page.get_by_text("Saved.")).to_be_visible()
        page.get_by_role("link", name="Cluster").click()
        page.evaluate("window.showSaveFilePicker = undefined")
        expect(page.get_by_role("heading", name="Activity of")).to_be_visible()
        page.get_by_role("button", name="Download a snapshot").click()
        with page.expect_download() as started:
            page.get_by_role("dialog").get_by_role("button", name="Download").click()
        snapshot = started.value.path().read_bytes()
        assert hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:]


def test_client_certificate_with_a_common_name(
    url: str, authority: Authority, new_page: Callable[..., Page]
) -> None:
    page = open_console(url, authority.client("browser"), new_page)
    expect(page.get_by_label("Selected key").get_by_role("alert")).to_contain_text(IGNORED_NAME)


def test_calls_to_members_ignore_the_name_in_their_certificate(url: str, authority: Authority) -> None:
    """The certificate of the member has the name of a user, who must not become the caller."""
    context = authority.trust(authority.client("", hosts=["browser.example"]))
    address = url.removeprefix("https://")

    def post(path: str, body: object, token: str = "") -> dict[str, Any]:
        connection = http.client.HTTPSConnection(address, context=context, timeout=60)
        headers = {"Authorization": token} if token else {}
        connection.request("POST", path, json.dumps(body), headers)
        response: dict[str, Any] = json.loads(connection.getresponse().read())
        connection.close()
        return response

    token = read_token(http.client.HTTPSConnection(address, context=context, timeout=60), "alice")
    (member,) = post("/v3/cluster/member/list", {}, token)["members"]
    path = f"/console/members/{member['ID']}/maintenance/"
    assert post(path + "status", {}, token)["leader"] == member["ID"]
    assert post(path + "status", {})["message"] == "etcdserver: user name is empty"
    assert post(path + "defragment", {}, token)["message"] == "etcdserver: permission denied"
