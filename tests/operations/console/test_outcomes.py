"""Each action ends in a true message: done, refused, or unknown."""

import pytest

from etcdpy.client import Client
from tests.operations.console.keys_view import open_key, review_edit, start_editing, value
from tests.support.console import PASSWORD, enable_auth, expect, sign_in
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.etcd("--bcrypt-cost=4")]


def intercept_changes(page, handle):
    """Pass the transactions that write to `handle(route)`."""

    def choose(route):
        if route.request.post_data_json.get("compare"):
            handle(route)
        else:
            route.continue_()

    page.route("**/v3/kv/txn", choose)


@pytest.mark.parametrize(("label", "message"), [("Save", "Saved."), ("Delete", "Deleted.")])
def test_cancel_does_not_deny_a_change_that_was_sent(console, etcd_client, label, message):
    etcd_client.put("k", "old")
    stalled = []
    intercept_changes(console, lambda route: stalled.append(route))
    if label == "Save":
        review_edit(console, "k", "new")
    else:
        open_key(console, "k")
        start_editing(console)
        console.get_by_role("button", name="Delete", exact=True).click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_role("button", name=label).click()
    dialog.get_by_role("button", name="Cancel").click()
    expect(console.get_by_role("alert")).to_contain_text("The change may still be applied.")
    expect(dialog).to_have_count(0)
    eventually(lambda: console.evaluate("0") or stalled)  # Playwright runs handlers only during a call
    stalled[0].continue_()
    expect(console.get_by_text(message, exact=True)).to_be_visible()
    expect(console.get_by_role("alert")).to_have_count(0)
    expect(console.get_by_label("Selected key")).to_contain_text(
        "new" if label == "Save" else "does not exist"
    )


@pytest.mark.parametrize("then", ["retry", "retry after another change", "cancel"])
def test_a_lost_response_is_an_unknown_result(console, etcd_client, then):
    def lose_response(route):
        route.fetch()
        route.abort()

    etcd_client.put("k", "old")
    intercept_changes(console, lose_response)
    dialog = review_edit(console, "k", "new")
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("alert")).to_contain_text("The result is unknown")
    console.unroute_all(behavior="wait")
    if then == "cancel":
        dialog.get_by_role("button", name="Cancel").click()
        console.get_by_role("dialog", name="Edit k").get_by_role("button", name="Cancel").click()
        expect(dialog).to_contain_text("may have been applied")
        dialog.get_by_role("button", name="Discard").click()
        expect(value(console)).to_have_text("new")
    elif then == "retry":
        dialog.get_by_role("button", name="Save").click()
        expect(console.get_by_text("The key already has this value.")).to_be_visible()
    else:
        etcd_client.put("k", "theirs")
        dialog.get_by_role("button", name="Save").click()
        expect(dialog.get_by_role("alert")).to_contain_text("Your earlier attempt may have been applied")


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (504, {"message": "The upstream server is timing out"}),
        (502, {"code": 502, "message": "Bad Gateway"}),
        (429, {"code": 8, "message": "etcdserver: mvcc: database space exceeded"}),
        (500, {"code": 15, "message": "etcdserver: the txn was applied at revision 3"}),
    ],
)
def test_an_error_that_can_follow_a_write_is_an_unknown_result(console, etcd_client, status, body):
    def fail_afterwards(route):
        route.fetch()
        route.fulfill(status=status, json=body)

    intercept_changes(console, fail_afterwards)
    start_editing(console)
    console.get_by_role("button", name="New key").click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_label("Key", exact=True).fill("k")
    dialog.get_by_label("TTL in seconds").fill("600")
    dialog.get_by_role("button", name="Review").click()
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("alert")).to_contain_text(body["message"])
    assert "The result is unknown" in dialog.get_by_role("alert").inner_text()
    assert etcd_client.get("k") is not None  # the page has not revoked its lease


def test_a_failed_read_before_a_change_is_a_refusal(console, etcd, etcd_client):
    etcd_client.lease(600, id=7)
    console.goto(f"{etcd.url}/console/#/leases?id=7")
    start_editing(console)
    console.get_by_role("button", name="Revoke").click()
    dialog = console.get_by_role("dialog")
    expect(dialog).to_be_visible()
    etcd.kill()
    dialog.get_by_role("button", name="Revoke").click()
    expect(dialog.get_by_role("alert")).to_have_text("The member does not respond. Nothing was changed.")


@pytest.mark.parametrize(("address", "label"), [("leases?id=7", "Revoke"), ("keys?prefix=a", "this prefix")])
def test_an_action_that_cannot_start_says_why(console, etcd, etcd_client, address, label):
    etcd_client.put("a", "", lease=etcd_client.lease(600, id=7))
    console.goto(f"{etcd.url}/console/#/{address}")
    start_editing(console)
    action = console.get_by_role("button", name=label)
    expect(action).to_be_visible()
    etcd.kill()
    action.click()
    expect(console.locator("#notices")).to_contain_text("The member does not respond.")


def test_a_user_opens_a_lease_without_the_right_to_list_all(etcd, etcd_client, new_page):
    etcd_client.put("/allowed/mine", "", lease=etcd_client.lease(600, id=0xA1))
    etcd_client.put("/other", "", lease=etcd_client.lease(600, id=0xB2))
    enable_auth(etcd_client)
    page = new_page()
    page.goto(f"{etcd.url}/console/#/keys?prefix=/allowed/&key=/allowed/mine")
    sign_in(page, "alice")
    page.get_by_role("link", name="00000000000000a1").click()
    detail = page.get_by_label("Selected lease")
    expect(detail.get_by_role("link", name="/allowed/mine")).to_be_visible()
    page.get_by_label("Lease ID").fill("b2")
    page.get_by_role("button", name="Open").click()
    expect(detail).to_contain_text("do not give you access to all keys of this lease")


def test_a_user_without_a_password_gets_none_and_locks_nobody_out(console, etcd, etcd_client):
    etcd_client.user_add("root", None)
    etcd_client.user_grant_role("root", "root")
    console.goto(f"{etcd.url}/console/#/users?user=root")
    start_editing(console)
    console.get_by_role("button", name="Change password").click()
    dialog = console.get_by_role("dialog")
    for label in ("New password", "Repeat the password"):
        dialog.get_by_label(label).fill(PASSWORD)
    dialog.get_by_role("button", name="Change").click()
    expect(dialog.get_by_role("alert")).to_contain_text("added without a password, and cannot get one")
    dialog.get_by_role("button", name="Cancel").click()
    console.get_by_role("link", name="All users and roles").click()
    expect(console.get_by_text("The user root has no password")).to_be_visible()
    expect(console.get_by_role("button", name="Enable authentication")).to_be_disabled()


def test_without_a_quorum_changes_and_logins_are_refused_with_the_cause(etcd_cluster, new_page):
    survivor, others = etcd_cluster.leader(), etcd_cluster.followers()
    with Client(survivor.url) as client:
        client.put("k", "old")
        enable_auth(client)
    page = new_page()
    page.goto(f"{survivor.url}/console/#/keys?key=k")
    sign_in(page, "root")
    dialog = review_edit(page, "k", "new")
    for member in others:
        etcd_cluster.kill(member)
    eventually(lambda: "etcd_server_has_leader 0" in fetch(survivor.endpoint, "/metrics").text)
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("alert")).to_contain_text("no quorum")
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was changed.")

    visitor = new_page()
    visitor.goto(survivor.url)
    prompt = visitor.get_by_role("dialog", name="Sign in")
    expect(prompt).to_contain_text("nobody can sign in without one")
    sign_in(visitor, "root")
    expect(prompt.get_by_role("alert")).to_contain_text("no quorum")
