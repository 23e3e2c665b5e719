"""No screen waits in silence, or shows what is no longer true."""

import pytest

from etcdpy.client import Client
from tests.operations.console.keys_view import open_key, row, start_editing, value
from tests.support.console import expect, run_clock_until_visible
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = pytest.mark.release
WAITING = "Waiting for the member to respond."


@pytest.fixture
def page(etcd, new_page):
    """A console with Playwright's clock."""
    page = new_page()
    page.clock.install()
    page.goto(f"{etcd.url}/console/")
    return page


def test_a_key_leaves_the_screen_before_the_next_arrives(page, etcd, etcd_client):
    for key in ("first", "second"):
        etcd_client.put(key, f"value of {key}")
    page.reload()
    start_editing(page)
    row(page, "first").click()
    expect(value(page)).to_have_text("value of first")
    etcd.pause()
    row(page, "second").click()
    detail = page.get_by_label("Selected key")
    expect(detail.get_by_role("heading")).to_have_text(["second"])
    expect(detail.get_by_role("button", name="Delete")).to_have_count(0)
    run_clock_until_visible(page.get_by_text(WAITING))
    etcd.resume()
    expect(value(page)).to_have_text("value of second")
    expect(page.get_by_text(WAITING)).to_have_count(0)


def test_every_view_says_that_it_waits(page, etcd):
    expect(page.get_by_text("The store is empty.")).to_be_visible()
    etcd.pause()
    for link in reversed(page.get_by_role("navigation").get_by_role("link").all()):
        link.click()
        expect(link).to_have_attribute("aria-current", "page")
        run_clock_until_visible(page.get_by_text(WAITING))
    etcd.resume()


def test_a_user_leaves_the_screen_before_the_next_page_arrives(page, etcd, etcd_client):
    etcd_client.user_add("alice", None)
    page.goto(f"{etcd.url}/console/#/users?user=alice")
    start_editing(page)
    expect(page.get_by_role("button", name="Delete user")).to_be_visible()
    page.route("**/v3/auth/status", lambda _: None)
    page.get_by_role("link", name="All users and roles").click()
    expect(page.get_by_role("main")).to_have_text("Loading…")


def test_a_watch_notices_a_member_that_hangs(page, etcd, etcd_client):
    page.get_by_role("navigation").get_by_role("link", name="Watch").click()
    expect(page.get_by_text("Watching from revision 2.")).to_be_visible()
    etcd.pause()
    run_clock_until_visible(page.get_by_text(WAITING))
    run_clock_until_visible(page.get_by_text("Trying again: The member does not respond."))
    etcd.resume()
    etcd_client.put("key", "afterwards")
    expect(page.get_by_role("grid").get_by_role("row")).to_contain_text("afterwards")


def test_top_resumes_after_a_restart(page, etcd):
    page.get_by_role("link", name="Top").click()
    members = page.get_by_role("region", name="Members")
    expect(members).to_be_visible()
    etcd.kill()
    run_clock_until_visible(page.get_by_text("The member does not respond."))
    expect(members).to_have_count(0)
    etcd.start()
    expect(members).to_be_visible()


def test_leases_name_a_lost_quorum(etcd_cluster, new_page):
    survivor = etcd_cluster.leader()
    with Client(survivor.url) as client:
        client.lease(600, id=7)
    page = new_page()
    page.goto(f"{survivor.url}/console/#/leases?id=7")
    start_editing(page)
    revoke = page.get_by_role("button", name="Revoke")
    expect(revoke).to_be_visible()
    for member in etcd_cluster.followers():
        etcd_cluster.kill(member)
    eventually(lambda: "etcd_server_has_leader 0" in fetch(survivor.endpoint, "/metrics").text)
    revoke.click()
    expect(page.locator("#notices")).to_contain_text("This member has no quorum")
    expect(page.get_by_role("main")).to_contain_text("This member has no quorum")


def test_a_value_that_is_saved_after_back_is_shown(page, etcd_client):
    revision = etcd_client.put("k", "oldest").header.revision
    etcd_client.put("k", "old")
    open_key(page, "k")
    start_editing(page)
    page.get_by_role("button", name=f"Compare with revision {revision}").click()
    expect(page.get_by_role("region", name="Difference")).to_be_visible()
    page.get_by_role("button", name="Edit", exact=True).click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Value").fill("new")
    page.go_back()
    dialog.get_by_role("button", name="Review").click()
    dialog.get_by_role("button", name="Save").click()
    expect(page.get_by_label("Selected key").get_by_label("Value")).to_have_text("new")
