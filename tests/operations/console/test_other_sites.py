"""What a page of another site, or injected markup, can do in a real browser."""

import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

import pytest

from tests.support.console import expect
from tests.support.scrape import fetch

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from playwright.sync_api import Browser, Page, Route

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.release

# Browsers send such a request without asking the server first.
PUT_KEY = """async (url) => {
  await fetch(url + "/v3/kv/put", {method: "POST", mode: "no-cors", body: JSON.stringify({key: btoa("k")})});
}"""
READ_FROM_CACHE = """async (url) => {
  await new Promise((resolve) => Object.assign(new Image(), {onerror: resolve, src: url}));
  await fetch(url, {mode: "no-cors"});
  return fetch(url, {cache: "force-cache"}).then((response) => response.text(), () => "blocked");
}"""
PROXIED_ORIGIN = {"origin": "http://console.example"}
ADD_FRAME = """(src) => new Promise((resolve) => {
  document.body.append(Object.assign(document.createElement("iframe"), {src, onload: () => resolve()}));
})"""


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A page that may log errors, because the browser logs what it blocks."""
    with browser.new_context() as context:
        yield context.new_page()


@pytest.fixture
def other_site(tmp_path: Path) -> Iterator[str]:
    """The address of a web page that has nothing to do with the member."""
    with ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)
    ) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://other.example:{server.server_port}/"
        server.shutdown()


@pytest.mark.parametrize("is_allowed", [False, pytest.param(True, marks=pytest.mark.etcd("--cors=*"))])
def test_another_site_writes_only_if_allowed(
    page: Page, other_site: str, etcd: Etcd, etcd_client: Client, is_allowed: bool
) -> None:
    page.goto(other_site)
    page.evaluate(PUT_KEY, etcd.url)
    assert bool(etcd_client.get("k").kvs) is is_allowed


def test_another_site_cannot_frame_the_console(page: Page, other_site: str, etcd: Etcd) -> None:
    page.goto(other_site)
    with page.expect_console_message(lambda message: "frame-ancestors 'none'" in message.text):
        page.evaluate(ADD_FRAME, f"{etcd.url}/console/")
    expect(page.frame_locator("iframe").get_by_role("switch", name="Edit")).to_have_count(0)


@pytest.mark.parametrize(
    "is_allowed",
    [False, pytest.param(True, marks=pytest.mark.etcd("--host-whitelist=other.example,127.0.0.1"))],
)
def test_a_rebound_name_works_only_if_allowed(
    page: Page, etcd: Etcd, etcd_client: Client, is_allowed: bool
) -> None:
    url = f"http://other.example:{etcd.port}"
    page.goto(url)
    expect(
        page.get_by_text("The store is empty." if is_allowed else "may not use this server")
    ).to_be_visible()
    page.evaluate(PUT_KEY, url)
    assert bool(etcd_client.get("k").kvs) is is_allowed


@pytest.mark.parametrize(
    "is_allowed", [False, pytest.param(True, marks=pytest.mark.etcd("--cors=http://console.example:80"))]
)
def test_the_console_behind_a_reverse_proxy(page: Page, etcd: Etcd, is_allowed: bool) -> None:
    def forward(route: Route) -> None:
        url = route.request.url.replace("http://console.example", etcd.url)
        route.fulfill(response=route.fetch(url=url, headers=route.request.headers | PROXIED_ORIGIN))

    page.route("**/*", forward)
    page.goto("http://console.example/console/#/leases")
    expect(
        page.get_by_text("no leases" if is_allowed else "--cors=http://console.example:80")
    ).to_be_visible()
    page.unroute_all(behavior="ignoreErrors")


@pytest.mark.etcd("--enable-v2")
def test_another_site_cannot_read_v2_keys(page: Page, other_site: str, etcd: Etcd) -> None:
    assert fetch(etcd.endpoint, "/v2/keys/k?value=hidden", "PUT").status == 201
    page.goto(other_site)
    assert page.evaluate(READ_FROM_CACHE, f"{etcd.url}/v2/keys/k") == "blocked"
    page.goto(f"http://other.example:{etcd.port}/health")  # a rebound name
    assert "may not use this server" in page.evaluate("fetch('/v2/keys/k').then((page) => page.text())")


@pytest.mark.parametrize(
    "injection", ["document.body.innerHTML = '<b>'", "document.createElement('script').text = 'alert(1)'"]
)
def test_the_browser_refuses_to_turn_text_into_code(page: Page, etcd: Etcd, injection: str) -> None:
    page.goto(etcd.url)
    assert "requires 'Trusted" in page.evaluate(f"try {{ {injection} }} catch (error) {{ error.message }}")
