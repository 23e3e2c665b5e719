"""Signing in and out, and what a person without a valid token sees."""

from typing import TYPE_CHECKING

import pytest

from tests.support.console import PASSWORD, enable_auth, expect, sign_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from playwright.sync_api import Page

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd
pytestmark = [pytest.mark.release, pytest.mark.etcd("--bcrypt-cost=4")]


@pytest.fixture
def signed_out(etcd: Etcd, etcd_client: Client, new_page: Callable[..., Page]) -> Page:
    """A page whose calls fail, for the tree, the key `/allowed/a` and its history."""
    etcd_client.put("/allowed/a", "value of a")
    etcd_client.put("/allowed/b", "value of b")
    enable_auth(etcd_client)
    page = new_page()
    page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/a")
    return page


def test_one_dialog_for_all_calls(signed_out: Page) -> None:
    page = signed_out
    dialog = page.get_by_role("dialog")
    sign_in(page, "alice", "wrong")
    expect(dialog.get_by_role("alert")).to_have_text(
        "etcdserver: authentication failed, invalid user ID or password"
    )
    sign_in(page, "alice")
    expect(page.get_by_label("Value", exact=True)).to_have_text("value of a")
    expect(page.get_by_role("treeitem", name="b")).to_be_visible()
    expect(dialog).to_have_count(0)
    kept = page.evaluate("[location.href, document.cookie, ...Object.values(localStorage), history.state]")
    assert PASSWORD not in str(kept)
    assert page.context.storage_state() == {"cookies": [], "origins": []}

    page.get_by_role("button", name="Sign out alice").click()
    expect(dialog).to_have_count(1)
    expect(page.get_by_text("value of a")).to_have_count(0)


def test_a_cancelled_dialog_opens_only_on_request(signed_out: Page) -> None:
    page = signed_out
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Cancel").click()
    refused = page.get_by_label("Selected key").get_by_role("alert")
    expect(refused).to_contain_text("You are not signed in.")
    with page.expect_response("**/v3/kv/range"):
        refused.get_by_role("button", name="Try again").click()
    expect(refused).to_contain_text("You are not signed in.")
    expect(dialog).to_have_count(0)
    page.get_by_role("banner").get_by_role("button", name="Sign in").click()
    sign_in(page, "alice")
    expect(page.get_by_label("Value", exact=True)).to_have_text("value of a")


def test_the_warning_of_a_lost_quorum_ends_with_it(signed_out: Page) -> None:
    page = signed_out
    refusal = {"code": 14, "message": "etcdserver: no leader"}
    page.route("**/v3/auth/status", lambda route: route.fulfill(status=503, json=refusal))
    page.reload()
    warning = page.get_by_text("This member has no quorum")
    expect(warning).to_be_visible()
    page.unroute("**/v3/auth/status")
    expect(warning).to_be_hidden()


def test_an_invalid_token_asks_again(signed_out: Page, etcd: Etcd) -> None:
    page = signed_out
    sign_in(page, "alice")
    expect(page.get_by_role("treeitem", name="b")).to_be_visible()
    with etcd.client(user="root", password=PASSWORD) as root:
        root.user_change_password("alice", "changed")
    page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/b")
    expect(page.get_by_role("dialog")).to_contain_text("You are no longer signed in.")
    sign_in(page, "alice", "changed")
    expect(page.get_by_label("Value", exact=True)).to_have_text("value of b")


def test_signing_in_slowly_is_not_a_timeout(signed_out: Page, etcd: Etcd) -> None:
    page = signed_out
    page.clock.install()
    page.goto(f"{etcd.url}/console/#/cluster")
    page.reload()
    expect(page.get_by_role("dialog")).to_be_visible()
    # The clock then stands still, so that no later refresh can replace an error.
    page.clock.pause_at(page.evaluate("Date.now() / 1000") + 60)
    sign_in(page, "root")
    expect(page.get_by_role("heading", name="The cluster is healthy")).to_be_visible()


def test_a_refused_person_sees_what_is_allowed(signed_out: Page, etcd: Etcd) -> None:
    page = signed_out
    page.goto(f"{etcd.url}/console/#/keys")
    sign_in(page, "alice")
    expect(page.get_by_role("note")).to_contain_text("Your roles do not give you access to all keys.")
    expect(page.get_by_role("alert")).to_have_count(0)
    page.get_by_role("link", name="keys that start with /allowed/").click()
    expect(page.get_by_role("treeitem", name="a")).to_be_visible()
    page.get_by_role("navigation").get_by_role("link", name="Watch").click()
    page.get_by_role("link", name="keys that start with /allowed/").click()
    expect(page.get_by_text("Watching from revision")).to_be_visible()
    page.get_by_role("link", name="Users").click()
    expect(page.get_by_role("region", name="Roles")).to_contain_text("Read keys that start with /allowed/")
    page.get_by_role("link", name="Keys").click()
    page.get_by_role("button", name="Sign in as somebody else").click()
    sign_in(page, "root")
    expect(page.get_by_role("treeitem", name="/allowed/")).to_be_visible()


def test_administration_is_offered_only_with_the_root_role(signed_out: Page) -> None:
    page = signed_out
    sign_in(page, "alice")
    page.get_by_role("switch", name="Edit").check()
    page.get_by_role("link", name="Users").click()
    expect(page.get_by_role("heading", name="User alice")).to_be_visible()
    expect(page.get_by_role("region", name="User alice").get_by_role("button")).to_have_count(0)
    page.get_by_role("link", name="Cluster").click()
    expect(page.get_by_role("heading", name="The cluster is")).to_be_visible()
    expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
    page.get_by_role("button", name="Sign out alice").click()
    sign_in(page, "root")
    expect(page.get_by_role("dialog")).to_have_count(0)
    page.get_by_role("switch", name="Edit").check()
    for name in ("Compact", "Defragment", "Download a snapshot"):
        expect(page.get_by_role("button", name=name)).to_be_visible()


def test_the_buttons_follow_the_roles_of_a_session(signed_out: Page, etcd: Etcd) -> None:
    page = signed_out
    page.clock.install()
    page.goto(f"{etcd.url}/console/#/cluster")
    page.reload()
    sign_in(page, "alice")
    expect(page.get_by_role("heading", name="The cluster is")).to_be_visible()
    page.get_by_role("switch", name="Edit").check()
    compact = page.get_by_role("button", name="Compact the history")
    expect(compact).to_have_count(0)
    with etcd.client(user="root", password=PASSWORD) as root:
        for change, count in ((root.user_grant_role, 1), (root.user_revoke_role, 0)):
            change("alice", "root")
            page.clock.fast_forward(5000)
            expect(compact).to_have_count(count)


@pytest.mark.parametrize(("address", "result"), [("usage", "Largest keys"), ("keys?search=b", "1 found")])
def test_a_refused_scan_has_links_to_what_is_allowed(
    signed_out: Page, etcd: Etcd, address: str, result: str
) -> None:
    page = signed_out
    page.goto(f"{etcd.url}/console/#/{address}")
    sign_in(page, "alice")
    page.get_by_role("link", name="keys that start with /allowed/").click()
    expect(page.get_by_text(result).first).to_be_visible()


def test_root_is_kept_with_a_reason(signed_out: Page, etcd: Etcd) -> None:
    page = signed_out
    page.goto(f"{etcd.url}/console/#/users?user=root")
    sign_in(page, "root")
    expect(page.get_by_role("heading", name="User root")).to_be_visible()
    page.get_by_role("switch", name="Edit").check()
    page.get_by_role("button", name="Delete user").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("alert")).to_contain_text("the user root must exist")
