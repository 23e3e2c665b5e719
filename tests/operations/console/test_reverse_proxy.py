"""The console behind a reverse proxy that serves the member below a path."""

import asyncio
import json
from contextlib import closing, suppress

import pytest

from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.testing.ports import free_ports
from tests.operations.console.keys_view import review_edit, value
from tests.support.console import enable_auth, expect, sign_in
from tests.support.relay import HOST, Relay

pytestmark = [pytest.mark.release, pytest.mark.etcd("--bcrypt-cost=4")]


class PathProxy(Relay):
    """Removes `/etcd` from the path of each request, and has no other paths. It passes WebSockets on."""

    async def _pass_connection(self, reader, writer):
        with suppress(OSError, EOFError, asyncio.CancelledError), closing(writer):
            method, path, rest = (await reader.readuntil(b"\r\n\r\n")).split(b" ", 2)
            if not path.startswith(b"/etcd/"):
                writer.write(b"HTTP/1.0 404 Not Found\r\n\r\n")
                return
            # The next request needs a new connection, so that its path is changed too.
            head = b" ".join((method, path.removeprefix(b"/etcd"), rest.replace(b"keep-alive", b"close")))
            responses, target = await asyncio.open_connection(HOST, self.target_port)
            with closing(target):
                await asyncio.gather(
                    self._copy(head, reader, target, 0, bytes), self._copy(b"", responses, writer, 0, bytes)
                )


def test_keys_watches_and_snapshots_below_a_path(etcd, etcd_client, new_page, tmp_path, capsys):
    etcd_client.put("k", "old")
    enable_auth(etcd_client)
    with PathProxy(free_ports(1)[0], etcd.port) as proxy:
        page = new_page()
        for path in ("/etcd/", "/etcd/console"):
            page.goto(f"http://{proxy.endpoint}{path}")
            assert page.url == f"http://{proxy.endpoint}/etcd/console/"
        sign_in(page, "root")
        expect(page.get_by_role("treeitem", name="k")).to_be_visible()
        review_edit(page, "k", "new").get_by_role("button", name="Save").click()
        expect(value(page)).to_have_text("new")
        with page.expect_websocket(lambda socket: socket.url.endswith("/etcd/v3/watch")):
            page.evaluate("location.hash = '#/watch?revision=1'")
        expect(page.get_by_role("row")).to_contain_text(["new", "old"])

        page.get_by_role("link", name="Cluster").click()
        expect(page.get_by_role("heading", name="Activity of")).to_be_visible()
        page.evaluate("window.showSaveFilePicker = undefined")
        page.get_by_role("button", name="Download a snapshot").click()
        with page.expect_download() as started:
            page.get_by_role("dialog").get_by_role("button", name="Download").click()
        started.value.save_as(tmp_path / "snapshot.db")
        page.close()
    etcdpyutl(["snapshot", "status", str(tmp_path / "snapshot.db"), "-w", "json"])
    assert json.loads(capsys.readouterr().out)["revision"] == 3


def test_the_error_page_of_a_proxy_is_not_shown_as_source(console):
    page = "<html><body><h1>413 Request Entity Too Large</h1></body></html>"
    console.route(
        "**/v3/auth/status", lambda route: route.fulfill(status=413, content_type="text/html", body=page)
    )
    console.get_by_role("link", name="Users").click()
    expect(console.get_by_role("alert")).to_contain_text("The server or its proxy responded with status 413.")
