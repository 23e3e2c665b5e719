"""A change does only what its dialog has shown, and overwriting is an action of its own."""

import pytest

from etcdpy.client import Permission, prefix
from tests.operations.console.keys_view import open_key, review_edit, start_editing, value
from tests.support.console import expect

pytestmark = pytest.mark.release


def second_click(page, button):
    """Send the second click of a double click, which may land on any button of the next dialog."""
    expect(button).to_be_enabled()
    box = button.bounding_box()
    page.mouse.move(box["x"] + box["width"] / 2, box["y"] + box["height"] / 2)
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)


def test_a_double_click_neither_skips_the_review_nor_overwrites(console, etcd_client):
    etcd_client.put("k", "first")
    dialog = review_edit(console, "k", "mine")
    save = dialog.get_by_role("button", name="Save")
    second_click(console, save)
    expect(dialog.get_by_role("region", name="Difference")).to_contain_text("firstmine")
    etcd_client.put("k", "theirs")
    place_of_save = save.bounding_box()
    save.dblclick()
    overwrite = dialog.get_by_role("button", name="Overwrite")
    second_click(console, overwrite)
    expect(dialog.get_by_role("region", name="Difference")).to_contain_text("theirsmine")
    assert overwrite.bounding_box()["x"] + overwrite.bounding_box()["width"] < place_of_save["x"]
    assert etcd_client.get("k").value == b"theirs"
    # Overwriting is guarded too.
    etcd_client.put("k", "a third")
    overwrite.click()
    expect(dialog.get_by_role("region", name="Difference")).to_contain_text("a thirdmine")
    assert etcd_client.get("k").kv.version == 3


def test_a_prefix_is_deleted_only_as_it_was_counted(console, etcd_client):
    def confirm(title, written):
        dialog = console.get_by_role("dialog", name=title)
        dialog.get_by_label("to confirm").fill("/app/")
        for name in written:
            etcd_client.put(f"/app/{name}", "")
        dialog.get_by_role("button", name="Delete").click()

    for name in "ab":
        etcd_client.put(f"/app/{name}", "")
    open_key(console, "&prefix=/app/")
    expect(console.get_by_role("treeitem")).to_have_text(["a", "b"])
    start_editing(console)
    console.get_by_role("button", name="Delete this prefix").click()
    confirm("Delete 2 keys?", "cde")
    expect(console.get_by_role("alert")).to_contain_text("Nothing was deleted.")
    assert etcd_client.get(prefix("/app/")).count == 5
    console.get_by_label("Also delete keys that are written from now on").check()
    confirm("Delete 5 keys?", "f")
    expect(console.get_by_text("Deleted 6 keys.")).to_be_visible()


def test_a_prefix_without_a_list_has_its_keys_named(etcd, etcd_client, new_page):
    def hold_the_list(route):
        if route.request.post_data_json.get("limit") != 200:
            route.continue_()

    etcd_client.put("/app/unseen", "")
    page = new_page()
    page.route("**/v3/kv/range", hold_the_list)
    page.goto(f"{etcd.url}/console/#/keys?prefix=/app/")
    start_editing(page)
    page.get_by_role("button", name="Delete this prefix").click()
    dialog = page.get_by_role("dialog", name="Delete 1 key?")
    expect(dialog).to_be_visible()
    assert dialog.get_by_role("listitem").all_inner_texts() == ["/app/unseen"]
    expect(dialog.get_by_label("Delete them too")).to_have_attribute("required", "")


def test_a_lease_is_revoked_only_with_the_keys_that_were_shown(console, etcd, etcd_client):
    lease = etcd_client.lease(600)
    etcd_client.put("shown", "", lease=lease)
    console.goto(f"{etcd.url}/console/#/leases?id={lease.id}")
    start_editing(console)
    console.get_by_role("button", name="Revoke").click()
    dialog = console.get_by_role("dialog")
    expect(dialog).to_contain_text("This deletes 1 key.")
    etcd_client.put("later", "", lease=lease)
    dialog.get_by_role("button", name="Revoke").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was changed.")
    assert etcd_client.get(prefix("")).count == 2


def test_every_change_of_a_long_line_is_shown_or_announced(console, etcd_client):
    middle = "-" * 3000
    etcd_client.put("k", f"A{middle}B")
    dialog = review_edit(console, "k", f"X{middle}Y")
    expect(dialog.locator("mark")).to_have_text(["A", "B", "X", "Y"])
    etcd_client.put("k", "o" * 10_000 + "needle" + "o" * 10_000)
    dialog.get_by_role("button", name="Save").click()
    expect(dialog).to_contain_text("Some changed characters are not shown.")
    dialog.get_by_role("button", name="Show all changes").click()
    expect(dialog).to_contain_text("needle")


@pytest.mark.parametrize("way", ["save", "restore"])
def test_the_dialog_says_that_a_key_loses_its_lease(console, etcd_client, way):
    lease = etcd_client.lease(600)
    revision = etcd_client.put("k", "leased", lease=lease).header.revision
    dialog = console.get_by_role("dialog")
    if way == "save":
        expect(review_edit(console, "k", "edited")).to_contain_text(f"keeps the lease {lease.id:016x}")
        lease.revoke()
        dialog.get_by_role("button", name="Save").click()
        expect(dialog.get_by_role("button", name="Recreate")).to_be_visible()
    else:
        lease.revoke()
        open_key(console, f"k&compare={revision}")
        start_editing(console)
        console.get_by_role("button", name="Restore this version").click()
    expect(dialog).to_contain_text(
        f"had the lease {lease.id:016x}. It will have none, and will never expire."
    )


@pytest.mark.parametrize(("ttl", "text"), [("", "keeps the lease"), ("500", "It leaves its lease")])
def test_a_new_key_that_exists_is_an_overwrite(console, etcd_client, ttl, text):
    lease = etcd_client.lease(600)
    etcd_client.put("k", "leased", lease=lease)
    start_editing(console)
    console.get_by_role("button", name="New key").click()
    dialog = console.get_by_role("dialog")
    for label, typed in (("Key", "k"), ("Value", "new"), ("TTL in seconds", ttl)):
        dialog.get_by_label(label, exact=True).fill(typed)
    dialog.get_by_role("button", name="Review").click()
    expect(dialog.get_by_role("alert")).to_have_text("The key already exists.")
    expect(dialog).to_contain_text(f"{text} {lease.id:016x}")
    dialog.get_by_role("button", name="Overwrite").click()
    expect(value(console)).to_have_text("new")
    assert (etcd_client.get("k").kv.lease == lease.id) is (not ttl)


def test_a_grant_takes_no_access_away_without_asking(console, etcd, etcd_client):
    etcd_client.role_add("app")
    etcd_client.role_grant_permission("app", "readwrite", prefix("/a/"))
    console.goto(f"{etcd.url}/console/#/users?role=app")
    start_editing(console)
    console.get_by_role("button", name="Grant permission").click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_role("textbox").first.fill("/a/")
    dialog.get_by_role("button", name="Grant").click()
    expect(dialog).to_contain_text("has Read and write keys that start with /a/. It will have Read instead.")
    assert etcd_client.role_get("app") == [Permission("readwrite", prefix("/a/"))]
    dialog.get_by_role("button", name="Replace").click()
    expect(console.get_by_text("Granted the permission.")).to_be_visible()
    assert etcd_client.role_get("app") == [Permission("read", prefix("/a/"))]

    console.get_by_role("button", name="Delete role").click()
    expect(dialog).to_contain_text("Read keys that start with /a/")
    etcd_client.role_grant_permission("app", "read", "another")
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was changed.")
    assert etcd_client.role_list() == ["app"]
