"""The console shows and copies what is stored, does what its dialogs say, and marks what may be stale.

These are the short tests of the views. They share a file, because each file starts a browser.
"""

import json
import re

import pytest

from etcdpy.client import Permission, prefix
from tests.operations.console.keys_view import open_key, row, start_editing, value
from tests.support.console import expect

pytestmark = pytest.mark.land
CLIPBOARD = ["clipboard-read", "clipboard-write"]
TIMED_OUT = {"code": 14, "message": "etcdserver: request timed out"}


# Values.


HOSTILE = "<script>document.title = 'hacked'</script><img src=x onerror=\"document.title = 'hacked'\">"


def test_keys_and_values_are_never_markup(console, etcd_client):
    link = "javascript:document.title='hacked'"
    for key in (HOSTILE, link):
        etcd_client.put(key, HOSTILE)
        etcd_client.put(key, json.dumps({HOSTILE: link}))
    console.get_by_label("Separator").fill("")
    console.get_by_role("button", name="Show").click()
    for key in (HOSTILE, link):
        row(console, key).click()
        expect(console.get_by_role("heading", name=key)).to_be_visible()
        expect(value(console)).to_contain_text(link)
        for name in ("YAML", "Text"):
            console.get_by_label("Format").select_option(name)
        console.get_by_role("button", name=re.compile("Compare")).click()
        expect(console.get_by_role("region", name="Difference")).to_contain_text(HOSTILE)
    assert "hacked" not in console.title()
    assert console.locator("main script, main img, a[href^=javascript]").count() == 0


def test_invisible_bytes_of_a_value_are_shown(console, etcd_client):
    cases = [
        ("ad\0min", r"ad\x00min", 1),
        (r"ad\x00min", r"ad\x00min", 0),
        ("a\N{RIGHT-TO-LEFT OVERRIDE}b \n\tc\n", "a\\xe2\\x80\\xaeb\\x20\n\tc\\x0a", 3),
        ('\ufeff{"a": 1,\r\n"b": 2}', '\\xef\\xbb\\xbf{"a": 1,\\x0d\n"b": 2}', 2),
        (r'{"a":9007199254740993,"\u0061":1.0}', '{\n  "a": 9007199254740993,\n  "\\u0061": 1.0\n}', 0),
    ]
    for number, (stored, shown, escapes) in enumerate(cases):
        etcd_client.put(f"k{number}", stored)
        open_key(console, f"k{number}")
        expect(console.get_by_role("heading", name=f"k{number}")).to_be_visible()
        assert value(console).text_content() == shown
        assert value(console).locator(".escape").count() == escapes

    etcd_client.put("edited", "\ufeffad\N{ZERO WIDTH SPACE}min \\x41\r\n")
    open_key(console, "edited")
    expect(console.get_by_role("heading", name="edited")).to_be_visible()
    start_editing(console)
    console.get_by_role("button", name="Edit", exact=True).click()
    area = console.get_by_role("dialog").get_by_label("Value")
    assert area.input_value() == "\\xef\\xbb\\xbfad\\xe2\\x80\\x8bmin \\x5cx41\n"
    area.fill(area.input_value().replace(r"\xe2\x80\x8b", ""))
    console.get_by_role("button", name="Review").click()
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_text("Saved.")).to_be_visible()
    assert etcd_client.get("edited").value == "\ufeffadmin \\x41\r\n".encode()


def test_every_difference_is_shown_and_the_stored_text_is_copied(etcd, etcd_client, new_page):
    stored = '\ufeff{"n": 1,\r\n"same": "\N{ZERO WIDTH SPACE}"}'
    revision = etcd_client.put("k", stored).header.revision
    etcd_client.put("k", '{"n": 2,\n"same": "\N{ZERO WIDTH SPACE}"}')
    etcd_client.put("nul", "ad\0min")
    page = new_page(permissions=CLIPBOARD)
    page.goto(f"{etcd.url}/console/#/keys?key=k&compare={revision}")
    difference = page.get_by_role("region", name="Difference")
    for text in (r'\xef\xbb\xbf{"n": 1,\x0d', r'"same": "\xe2\x80\x8b"'):
        expect(difference).to_contain_text(text)
    page.get_by_label("Compare as").select_option("JSON")
    expect(page.get_by_text("This format can hide differences.")).to_be_visible()

    open_key(page, f"k&revision={revision}")
    expect(value(page)).to_contain_text('"n": 1')
    page.get_by_label("Format").select_option("JSON")
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_text("Copied.")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == stored
    # Without TLS, a remote page has only the older way to copy.
    page.evaluate("navigator.clipboard.writeText('').then(() => (navigator.clipboard.writeText = null))")
    page.get_by_role("button", name="Copy").click()
    assert page.evaluate("navigator.clipboard.readText()") == stored

    open_key(page, "nul")
    expect(value(page)).to_contain_text("min")
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_role("alert")).to_contain_text("Nothing was copied")


# Changes.


def test_a_prefix_is_deleted_only_as_it_was_listed(etcd, etcd_client, new_page):
    for name in "ab":
        etcd_client.put(f"/app/{name}", "")
    page = new_page()
    page.goto(f"{etcd.url}/console/#/keys?prefix=/app/")
    expect(page.get_by_role("treeitem")).to_have_text(["a", "b"])
    etcd_client.delete("/app/b")
    etcd_client.put("/app/unseen", "")
    start_editing(page)
    page.get_by_role("button", name="Delete this prefix").click()
    dialog = page.get_by_role("dialog", name="Delete 2 keys?")
    expect(dialog.get_by_role("listitem")).to_have_text(["/app/unseen"])
    dialog.get_by_label("to confirm").fill("/app/")
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog.get_by_label("Delete them too")).to_be_focused()  # the browser has refused to submit
    assert etcd_client.get(prefix("/app/")).count == 2
    dialog.get_by_label("Delete them too").check()
    dialog.get_by_role("button", name="Delete").click()
    expect(page.get_by_text("Deleted 2 keys.")).to_be_visible()


def test_a_role_gets_the_access_that_the_dialog_names(etcd, etcd_client, new_page):
    etcd_client.role_add("app")
    others = [("write", prefix("/")), ("read", b"/a/")]
    for access, keys in (*others, ("write", prefix("/a/"))):
        etcd_client.role_grant_permission("app", access, keys)
    page = new_page()
    page.goto(f"{etcd.url}/console/#/users?role=app")
    start_editing(page)
    page.get_by_role("button", name="Grant permission").click()
    page.get_by_role("textbox").first.fill("/a/")
    page.get_by_role("button", name="Grant", exact=True).click()
    expect(page.get_by_role("dialog", name="Replace")).to_contain_text("It will have Read instead.")
    page.get_by_role("button", name="Replace").click()
    expect(page.get_by_text("Another permission still lets the role write")).to_be_visible()
    assert etcd_client.role_get("app") == [Permission(*row) for row in (*others, ("read", prefix("/a/")))]


def test_no_role_is_preselected_and_a_deletion_names_its_users(etcd, etcd_client, new_page):
    etcd_client.role_add("app")
    for user in ("alice", "bob", "carol"):
        etcd_client.user_add(user, None)
    for user in ("alice", "carol"):
        etcd_client.user_grant_role(user, "app")
    page = new_page()
    page.goto(f"{etcd.url}/console/#/users?user=alice")
    start_editing(page)
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Grant role").click()
    assert dialog.get_by_role("combobox").input_value() == ""
    dialog.get_by_role("button", name="Grant").click()
    dialog.get_by_role("button", name="Cancel").click()
    page.get_by_role("link", name="app").click()
    page.get_by_role("button", name="Delete role").click()
    expect(dialog).to_contain_text("These users have it: alice, carol.")
    assert etcd_client.user_get("alice") == ["app"]


# Stale and missing data.


def test_views_are_marked_as_stale_until_a_quorum_responds(etcd, etcd_client, new_page):
    def stall(route):
        is_local = "serializable" in route.request.post_data
        route.continue_() if is_local or has_quorum else route.fulfill(status=503, json=TIMED_OUT)

    has_quorum = False
    page = new_page()
    page.clock.install()
    page.route(re.compile("/v3/(kv/|cluster/member/list)"), stall)
    for view, subject in (("usage", "sizes"), ("leases", "leases"), ("keys", "keys")):
        page.goto(f"{etcd.url}/console/#/{view}")
        notice = page.get_by_text(f"No quorum has confirmed these {subject}.")
        expect(notice).to_be_visible()
    expect(page.get_by_text("The store is empty.")).to_be_visible()
    etcd_client.put("missed", "")
    has_quorum = True
    page.clock.fast_forward(2000)
    expect(row(page, "missed")).to_be_visible()
    expect(notice).to_be_hidden()


def test_a_compaction_is_explained_in_the_history_and_in_an_empty_watch(etcd, etcd_client, new_page):
    etcd_client.put("k", "first")
    revision = etcd_client.put("k", "with a space ").header.revision
    page = new_page()
    page.goto(f"{etcd.url}/console/#/keys?key=k")
    compare = page.get_by_role("button", name="Compare with")
    expect(compare).to_be_visible()
    etcd_client.compact(revision)
    compare.click()
    expect(page.get_by_role("alert")).to_contain_text("This revision is no longer available")
    page.goto(f"{etcd.url}/console/#/watch?revision=1")
    expect(page.get_by_role("row")).to_contain_text([r"with a space\x20", "revisions 1 to 2 are compacted"])


def test_all_tabs_fit_on_a_phone(console):
    console.set_viewport_size({"width": 320, "height": 640})
    expect(console.get_by_role("link", name="Users")).to_be_in_viewport(ratio=1)
