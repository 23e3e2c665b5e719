"""The view of events, which arrive while it is open."""

import re
import shutil
from typing import TYPE_CHECKING

import pytest

from etcdpy.testing.ports import free_ports
from tests.support.console import PASSWORD, enable_auth, expect, sign_in
from tests.support.relay import Relay

if TYPE_CHECKING:
    from collections.abc import Callable

    from playwright.sync_api import Page

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.release


def test_events_are_visible_on_a_narrow_screen_after_a_key(etcd: Etcd, new_page: Callable[..., Page]) -> None:
    page = new_page(viewport={"width": 400, "height": 800})
    page.goto(f"{etcd.url}/console/#/keys?key=a")
    expect(page.get_by_role("heading", name="a", exact=True)).to_be_visible()
    page.get_by_role("navigation").get_by_role("link", name="Watch").click()
    expect(page.get_by_text("Changes of keys appear here")).to_be_visible()


def test_events_appear_while_they_happen(console: Page, etcd_client: Client) -> None:
    sockets = []
    console.on("websocket", lambda socket: sockets.append(socket))
    console.get_by_role("navigation").get_by_role("link", name="Watch").click()
    # The view of keys has a field with the same label.
    expect(console.get_by_text("Watching from revision 2.")).to_be_visible()
    console.get_by_label("Prefix").fill("/a/")
    with console.expect_websocket():
        console.get_by_role("button", name="Watch").click()
    expect(console.get_by_role("status").get_by_text("Watching from revision 2.")).to_be_visible()
    etcd_client.put("/b/1", "outside of the prefix")
    etcd_client.put("/a/1", "first")
    etcd_client.delete("/a/1")
    rows = console.get_by_role("grid", name="Events").get_by_role("row")
    expect(rows).to_have_count(2)
    expect(rows.nth(0)).to_contain_text("DELETE")
    expect(rows.nth(1)).to_contain_text("first")

    console.get_by_role("button", name="Pause").click()
    etcd_client.put("/a/2", "x" * 5000)
    expect(console.get_by_text("paused, 1 more")).to_be_visible()
    expect(rows).to_have_count(2)
    console.get_by_role("button", name="Resume").click()
    expect(rows).to_have_count(3)
    console.get_by_label("Contains").fill("XXX")
    expect(rows).to_have_count(1)

    # Pressing the button ends the input. That changes the address, and the list is asked to draw again.
    rows.get_by_role("link", name="/a/2").hover()
    console.evaluate("addEventListener('hashchange', () => console.log('changed'))")
    with console.expect_console_message(lambda message: message.text == "changed"):
        console.mouse.down()
    # The watch ends with the view.
    with sockets[-1].expect_event("close"):
        console.mouse.up()
    expect(console.get_by_role("heading", name="/a/2")).to_be_visible()


def test_back_restores_the_filter(console: Page, etcd: Etcd, etcd_client: Client) -> None:
    for key in ("first", "second"):
        etcd_client.put(key, "")
    console.goto(f"{etcd.url}/console/#/watch?revision=1&search=first")
    names = console.get_by_role("grid").locator(".name")
    expect(names).to_have_text(["first"])
    console.get_by_label("Contains").fill("")
    console.get_by_label("Contains").blur()
    console.wait_for_url("**/watch?revision=1")
    console.go_back()
    expect(names).to_have_text(["first"])
    expect(console.get_by_label("Contains")).to_have_value("first")


def test_back_continues_the_watch(console: Page, etcd_client: Client) -> None:
    start = console.get_by_role("navigation").get_by_role("link", name="Watch")
    start.click()
    expect(console.get_by_text("Watching from revision 2.")).to_be_visible()
    etcd_client.put("before", "")
    console.get_by_role("link", name="before").click()
    expect(console.get_by_role("heading", name="before")).to_be_visible()
    etcd_client.put("meanwhile", "")
    console.go_back()
    names = console.get_by_role("grid").locator(".name")
    expect(names).to_have_text(["meanwhile", "before"])
    # A link starts a new watch.
    console.get_by_role("link", name="before").click()
    start.click()
    expect(console.get_by_text("Watching from revision 4.")).to_be_visible()
    expect(names).to_have_count(0)


def test_a_gap_after_a_compaction_is_marked(etcd: Etcd, etcd_client: Client, new_page) -> None:
    etcd_client.put("key", "before")
    with Relay(free_ports(1)[0], etcd.port) as relay:
        page = new_page()
        page.goto(f"http://{relay.endpoint}/console/#/watch?revision=2&search=key")
        rows = page.get_by_role("grid").get_by_role("row")
        expect(rows).to_have_count(1)
        relay.delay_s = lambda _: None
        relay.end_refused()
        expect(page.get_by_text("Trying again")).to_be_visible()
        for text in ("lost", "also lost", "after"):
            revision = etcd_client.put("key", text).header.revision
        etcd_client.compact(revision)
        relay.delay_s = lambda _: 0
        expect(rows).to_contain_text(["after", "revisions 3 to 4 are compacted", "before"])
        expect(page.get_by_text("2 of 2 events")).to_be_visible()
        page.close()


def test_history_is_replayed_and_survives_a_restart(console: Page, etcd: Etcd, etcd_client: Client) -> None:
    for number in range(2, 6):
        etcd_client.put("key", f"value {number}")
    etcd_client.compact(4)
    console.goto(f"{etcd.url}/console/#/watch?revision=2")
    expect(console.get_by_text("Watching from revision 4. Earlier events are compacted.")).to_be_visible()
    rows = console.get_by_role("grid").get_by_role("row")
    expect(rows).to_contain_text(["value 5", "value 4", "revisions 2 to 3 are compacted"])
    etcd.stop()
    expect(console.get_by_text("Trying again")).to_be_visible()
    etcd.start()
    etcd_client.put("key", "value 6")
    expect(rows).to_have_count(4)
    expect(rows.first).to_contain_text("value 6")


@pytest.mark.etcd("--bcrypt-cost=4")
def test_a_watch_needs_the_right_to_read(console: Page, etcd: Etcd, etcd_client: Client) -> None:
    enable_auth(etcd_client)
    console.goto(f"{etcd.url}/console/#/watch")
    sign_in(console, "alice")
    expect(console.get_by_role("note")).to_contain_text("do not give you access to all keys")
    console.get_by_label("Prefix").fill("/allowed/")
    console.get_by_role("button", name="Watch").click()
    expect(console.get_by_text("Watching from revision 2.")).to_be_visible()


def test_whole_values_are_searched_and_old_events_have_no_time(
    console: Page, etcd: Etcd, etcd_client: Client
) -> None:
    etcd_client.put("old", b"\xff" * 1000 + "Müller".encode())
    console.goto(f"{etcd.url}/console/#/watch?revision=1")
    rows = console.get_by_role("grid").get_by_role("row")
    expect(rows).to_have_count(1)
    etcd_client.put("new", "Meier")
    expect(rows.locator(".time")).to_have_text([re.compile(r"\d\d:\d\d:\d\d"), "earlier"])
    console.get_by_label("Contains").fill("MÜLLER")
    expect(rows.locator(".name")).to_have_text(["old"])
    console.goto(f"{etcd.url}/console/#/keys")  # while the filter has the focus
    expect(console.get_by_role("treeitem", name="old")).to_be_visible()


def test_a_watch_follows_a_store_that_starts_empty(console: Page, etcd: Etcd, etcd_client: Client) -> None:
    for _ in range(5):
        etcd_client.put("key", "before")
    console.goto(f"{etcd.url}/console/#/watch")
    expect(console.get_by_text("Watching from revision 7.")).to_be_visible()
    etcd.stop()
    shutil.rmtree(etcd.data_dir)
    etcd.start()
    etcd_client.put("key", "afterwards")
    expect(console.get_by_text("The store was replaced after revision 6.")).to_be_visible()
    expect(console.get_by_role("grid").get_by_role("row")).to_contain_text(["afterwards", "was replaced"])


def test_an_idle_watch_resumes_without_a_gap(etcd: Etcd, etcd_client: Client, new_page) -> None:
    page = new_page()
    page.clock.install()
    with page.expect_websocket() as opened:
        page.goto(f"{etcd.url}/console/#/watch?prefix=quiet")
    expect(page.get_by_text("Watching from revision 2.")).to_be_visible()
    for _ in range(3):
        revision = etcd_client.put("other", "").header.revision
    with opened.value.expect_event("framereceived"):
        page.clock.fast_forward(20_000)
    etcd_client.compact(revision)
    etcd.stop()
    etcd.start()
    expect(page.get_by_text(f"Watching from revision {revision + 1}.")).to_be_visible()
    expect(page.get_by_role("row")).to_have_count(0)


def test_watches_in_seven_tabs_leave_connections_free(console: Page, etcd: Etcd, etcd_client: Client) -> None:
    for _ in range(7):
        tab = console.context.new_page()
        tab.goto(f"{etcd.url}/console/#/watch")
        expect(tab.get_by_text("Watching from revision")).to_be_visible()
    etcd_client.put("key", "")
    console.reload()
    expect(console.get_by_role("treeitem", name="key")).to_be_visible()


# What a page sees if a reverse proxy refuses the upgrade. A real refusal would also log an error.
REFUSE_WEBSOCKETS = """window.WebSocket = class extends EventTarget {
  constructor() {
    super();
    setTimeout(() => this.dispatchEvent(new Event("close")));
  }
  close() {}
}"""


@pytest.mark.etcd("--bcrypt-cost=4")
def test_a_watch_works_without_websockets(new_page, etcd, etcd_client):
    enable_auth(etcd_client)
    page = new_page()
    page.add_init_script(REFUSE_WEBSOCKETS)
    page.goto(f"{etcd.url}/console/#/watch")
    sign_in(page, "root")
    expect(page.get_by_text("Watching from revision")).to_be_visible()
    etcd.stop()
    etcd.start()
    with etcd.client(user="root", password=PASSWORD) as root:
        root.user_change_password("root", PASSWORD)  # the token may have survived the restart
        root.put("key", "afterwards")
    sign_in(page, "root")
    expect(page.get_by_role("grid").get_by_role("row")).to_contain_text("afterwards")
    with page.expect_event("requestfailed", lambda request: request.url.endswith("/v3/watch")):
        page.get_by_role("button", name="Sign out root").click()
