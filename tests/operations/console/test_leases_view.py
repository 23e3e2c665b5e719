"""The view of leases: times that count down, keys, and changes in edit mode."""

import re
from typing import TYPE_CHECKING

import pytest

from tests.support.console import expect

if TYPE_CHECKING:
    from playwright.sync_api import Page, Route

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.release


def test_a_lease_shows_its_keys_and_is_revoked(console: Page, etcd_client: Client) -> None:
    lease = etcd_client.lease(500)
    etcd_client.put("/session/1", "of a client", lease=lease)
    console.get_by_role("link", name="Leases").click()
    row = console.get_by_role("row", name=f"{lease.id:016x}")
    expect(row).to_contain_text("500 s")
    remaining = row.get_by_role("gridcell").nth(2)
    expect(remaining).not_to_have_text(remaining.text_content())
    expect(remaining).to_have_text(re.compile(r"^4\d\d s$"))
    row.click()
    expect(console.get_by_role("link", name="/session/1")).to_be_visible()
    revoke = console.get_by_role("button", name="Revoke")
    expect(revoke).to_be_hidden()

    console.get_by_role("switch", name="Edit").check()
    revoke.click()
    dialog = console.get_by_role("dialog")
    expect(dialog).to_contain_text("This deletes 1 key.")
    dialog.get_by_role("button", name="Revoke").click()
    expect(console.get_by_text("has expired or was revoked")).to_be_visible()
    assert etcd_client.get("/session/1").count == 0
    expect(console.get_by_text("A lease is a time limit for keys")).to_be_visible()

    console.get_by_role("button", name="New lease").click()
    console.get_by_label("Seconds until it expires").fill("100")
    console.get_by_role("button", name="Create").click()
    expect(console.get_by_role("row")).to_contain_text("100 s")
    expect(console.get_by_text("No key has this lease")).to_be_visible()


def test_a_revoked_lease_leaves_the_screen_before_it_is_read_again(
    console: Page, etcd_client: Client
) -> None:
    def revoke(route: Route) -> None:
        console.route("**/timetolive", lambda _: None)
        route.continue_()

    etcd_client.put("/session", "", lease=etcd_client.lease(500, id=7))
    console.route("**/lease/revoke", revoke)
    console.get_by_role("link", name="Leases").click()
    console.get_by_role("row").click()
    console.get_by_role("switch", name="Edit").check()
    console.get_by_role("button", name="Revoke").click()
    console.get_by_role("dialog").get_by_role("button", name="Revoke").click()
    expect(console.get_by_text("Revoked.", exact=True)).to_be_visible()
    detail = console.get_by_label("Selected lease").inner_text()
    assert "Loading…" in detail
    assert "/session" not in detail


def test_only_the_leases_in_view_are_read(console: Page, etcd_client: Client) -> None:
    for _ in range(100):
        etcd_client.lease(1000)
    reads = set()
    console.on(
        "request", lambda request: reads.add(request.post_data) if "timetolive" in request.url else None
    )
    console.get_by_role("link", name="Leases").click()
    expect(console.get_by_text("100 leases")).to_be_visible()
    expect(console.get_by_text("…")).to_have_count(3 * 10)  # the rows drawn below those in view
    assert len(reads) < 50


def test_a_lease_is_opened_by_its_hex_name(console: Page, etcd: Etcd, etcd_client: Client) -> None:
    etcd_client.put("/session", "", lease=etcd_client.lease(500, id=0x7AB))
    for name, text in (("7ab", "/session"), ("xyz", "This is no lease ID."), ("7ac", "has expired")):
        console.goto(f"{etcd.url}/console/#/leases?id={name}")
        expect(console.get_by_label("Selected lease")).to_contain_text(text)


def test_a_lease_is_opened_by_its_decimal_id(console: Page, etcd_client: Client) -> None:
    ids = (100, 7587883541234567890)
    for lease_id in ids:
        etcd_client.put(f"/{lease_id}", "", lease=etcd_client.lease(500, id=lease_id))
    console.get_by_role("link", name="Leases").click()
    expect(console.get_by_text("2 leases")).to_be_visible()
    for lease_id in ids:
        console.get_by_label("Lease ID").fill(str(lease_id))
        console.get_by_role("button", name="Open").click()
        expect(console.get_by_role("link", name=f"/{lease_id}")).to_be_visible()


def test_a_short_lease_that_lives_never_shows_zero(console: Page, etcd_client: Client) -> None:
    etcd_client.lease(500)
    console.route("**/timetolive", lambda route: route.fulfill(json={"grantedTTL": "2"}))
    console.get_by_role("link", name="Leases").click()
    expect(console.get_by_role("gridcell").nth(2)).to_have_text("< 1 s")
