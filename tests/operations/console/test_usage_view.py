"""The view of what fills the database: bars that are opened prefix by prefix."""

import pytest

from tests.support.console import enable_auth, expect, sign_in

pytestmark = pytest.mark.release


def test_prefixes_are_opened_down_to_a_key(console, etcd_client):
    for _ in range(3):
        etcd_client.put("/registry/leases/node", bytes(1000))
    etcd_client.put("/registry/pods/a", bytes(1000))
    etcd_client.put("user:1", "")
    console.get_by_role("link", name="Usage").click()
    prefixes = console.get_by_role("region", name="Prefixes")
    expect(prefixes.get_by_role("row", name="Other keys")).to_be_visible()
    prefixes.get_by_role("link", name="/registry/").click()
    leases = prefixes.get_by_role("row", name="/registry/leases/")
    expect(leases.get_by_role("cell").nth(4)).to_have_text("3")
    live, history = (leases.locator(part).bounding_box()["width"] for part in (".live", ".old"))
    assert round(history / live) == 2
    keys = console.get_by_role("link", name="Show these keys")
    expect(keys).to_have_attribute("href", "#/keys?prefix=/registry/")

    console.get_by_role("link", name="All keys").click()
    expect(prefixes.get_by_role("row", name="Other keys")).to_be_visible()
    console.get_by_label("Separator").fill(":")
    console.get_by_role("button", name="Scan").click()
    prefixes.get_by_role("link", name="user:").click()
    console.get_by_role("link", name="user:1").click()
    expect(console.get_by_role("region", name="Selected key")).to_contain_text("user:1")


def test_a_team_sees_its_prefix_without_the_database(etcd, etcd_client, new_page):
    etcd_client.put("/allowed/a/key", "1")
    enable_auth(etcd_client)
    page = new_page()
    page.goto(f"{etcd.url}/console/#/usage")
    sign_in(page, "alice")
    expect(page.get_by_role("note")).to_contain_text("access to all keys")
    page.get_by_label("Prefix", exact=True).fill("/allowed/")
    page.get_by_role("button", name="Scan").click()
    expect(
        page.get_by_role("region", name="Prefixes").get_by_role("link", name="/allowed/a/")
    ).to_be_visible()
    expect(page.get_by_text("The database has")).to_have_count(0)
