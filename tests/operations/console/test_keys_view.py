"""The view of keys: tree, search, values, history and changes."""

import re
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import prefix
from tests.commands.ctl.kube_objects import compressed, frame
from tests.operations.console.keys_view import open_key, row, start_editing, value
from tests.support.console import expect

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from playwright.sync_api import Page

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.release


def fill_tree(client: Client, directories: int, keys: int) -> None:
    for directory in range(directories):
        for key in range(keys):
            client.put(f"/app/{directory:03}/{key:03}", f"value {key}")


# Reading.


def test_tree_has_directories_with_counts_and_opens_them(console: Page, etcd_client: Client) -> None:
    fill_tree(etcd_client, 3, 4)
    etcd_client.put("plain", "not in a directory")
    console.reload()
    expect(row(console, "/app/")).to_contain_text("12")
    expect(row(console, "plain")).to_be_visible()
    row(console, "/app/").click()
    expect(row(console, "001/")).to_contain_text("4")
    row(console, "001/").click()
    row(console, "002").first.click()
    expect(console.get_by_role("heading", name="/app/001/002")).to_be_visible()
    expect(value(console)).to_have_text("value 2")
    # The address shows the same again.
    console.reload()
    expect(row(console, "001/")).to_have_attribute("aria-expanded", "true")
    expect(row(console, "002").first).to_have_attribute("aria-selected", "true")


def test_further_keys_are_loaded_while_scrolling(console: Page, etcd_client: Client) -> None:
    for number in range(1000):
        etcd_client.put(f"k/{number:04}", "")
    console.reload()
    row(console, "k/").click()
    expect(row(console, "0000")).to_be_visible()
    for _ in range(20):
        console.keyboard.press("End")
        if row(console, "0999").count():
            break
        expect(row(console, "Loading")).to_have_count(0)
    expect(row(console, "0999")).to_be_visible()
    # Only the rows in view are elements.
    assert console.get_by_role("treeitem").count() < 100


def test_filter_by_prefix_and_another_separator(console: Page, etcd_client: Client) -> None:
    for key in ("a.b.1", "a.b.2", "a.c", "other", b"\xff\x00binary"):
        etcd_client.put(key, "")
    console.get_by_label("Prefix").fill("a.")
    console.get_by_label("Separator").fill(".")
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_role("treeitem")).to_have_count(2)
    expect(row(console, "b.")).to_contain_text("2")
    # Without a separator there are no directories.
    console.get_by_label("Prefix").fill("")
    console.get_by_label("Separator").fill("")
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_role("treeitem")).to_have_text(
        ["a.b.1", "a.b.2", "a.c", "other", r"\xff\x00binary"]
    )
    console.get_by_label("Prefix").fill(r"\xff")
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_role("treeitem")).to_have_text([r"\x00binary"])


def test_search_in_keys_and_values(console: Page, etcd_client: Client) -> None:
    for number in range(300):
        etcd_client.put(f"/{number}", "Straße" if number == 250 else "-")
    console.get_by_label("Contains").fill("25")
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_text("13 found, searched 300 of 300 keys")).to_be_visible()
    console.get_by_label("Contains").fill("straß")
    console.get_by_label("also in values").check()
    console.get_by_role("button", name="Show").click()
    console.get_by_role("option", name="/250").click()
    expect(value(console)).to_have_text("Straße")


def test_searched_text_may_contain_any_byte(console: Page, etcd_client: Client) -> None:
    etcd_client.put(b"\xff/grass", "grün")
    console.get_by_label("Prefix").fill(r"\xff/")
    console.get_by_label("Contains").fill("Ü")
    console.get_by_label("also in values").check()
    console.get_by_role("button", name="Show").click()
    console.get_by_role("option", name=r"\xff/grass").click()
    expect(value(console)).to_have_text("grün")


def test_text_is_found_in_a_binary_value(console: Page, etcd_client: Client) -> None:
    etcd_client.put("record", b"\xff\x08" + "Müller".encode())
    open_key(console, "&search=m%C3%BCller&values=on")
    expect(console.get_by_role("option", name="record")).to_be_visible()


def protobuf(number: int, *parts: bytes) -> bytes:
    data = b"".join(parts)
    assert len(data) < 128
    return bytes([number << 3 | 2, len(data)]) + data


POD = (
    b"k8s\0"
    + protobuf(1, protobuf(1, b"v1"), protobuf(2, b"Pod"))
    + protobuf(
        2, protobuf(1, protobuf(1, b"web-1"), protobuf(3, b"shop")), protobuf(2, protobuf(10, b"node-7"))
    )
)


@pytest.mark.parametrize(
    ("data", "shown", "formats"),
    [
        (
            b'{"port": 12345678901234567890, "tls": true}',
            '{\n  "port": 12345678901234567890,',
            {"YAML": "tls: true"},
        ),
        (b"plain text", "plain text", {"Hex": "70 6c 61 69 6e", "JSON": "The value is not JSON."}),
        (b"\x00\xff", "00000000  00 ff", {"Text": "The value is not Text."}),
        (POD, "kind: Pod", {"Kubernetes": "name: web-1\n  namespace: shop"}),
        (compressed(POD), "kind: Pod", {"Kubernetes": "name: web-1\n  namespace: shop"}),
        (frame(b'{"kind": "Widget"}', algorithm=0), '"kind": "Widget"', {"YAML": "kind: Widget"}),
    ],
)
def test_formats_of_values(
    console: Page, etcd_client: Client, data: bytes, shown: str, formats: dict[str, str]
) -> None:
    etcd_client.put("k", data)
    open_key(console, "k")
    expect(value(console)).to_contain_text(shown)
    for name, text in formats.items():
        console.get_by_label("Format").select_option(name)
        expect(console.get_by_role("region", name="Selected key")).to_contain_text(text)


def test_copy_and_download(
    new_page: Callable[..., Page], etcd: Etcd, etcd_client: Client, tmp_path: Path
) -> None:
    etcd_client.put("/dir/file.bin", b"\x00\xffdata")
    etcd_client.put("text", "grüße")
    page = new_page(permissions=["clipboard-read", "clipboard-write"])
    page.goto(f"{etcd.url}/console/#/keys?key=/dir/file.bin")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download", exact=True).click()
    assert download.value.suggested_filename == "file.bin"
    download.value.save_as(tmp_path / "file")
    assert (tmp_path / "file").read_bytes() == b"\x00\xffdata"
    open_key(page, "text")
    expect(value(page)).to_have_text("grüße")
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_text("Copied.")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == "grüße"


# History.


def test_versions_are_compared_and_restored(console: Page, etcd_client: Client) -> None:
    revisions = [etcd_client.put("k", f"same\nversion {number}\n").header.revision for number in range(3)]
    open_key(console, "k")
    history = console.get_by_role("region", name="History")
    expect(history.get_by_role("listitem")).to_have_count(3)
    expect(history.get_by_role("listitem").first).to_contain_text(f"Revision {revisions[2]}")
    history.get_by_role("button", name=f"Compare with revision {revisions[0]}").click()
    difference = console.get_by_role("region", name="Difference").get_by_role("row")
    expect(difference.nth(2)).to_have_text("±version 0version 2")
    restore = console.get_by_role("button", name="Restore this version")
    expect(restore).to_be_hidden()
    start_editing(console)
    restore.click()
    console.get_by_role("button", name="Save").click()
    expect(value(console)).to_contain_text("version 0")
    assert etcd_client.get("k").value == b"same\nversion 0\n"


def test_formatting_does_not_hide_a_difference(console: Page, etcd_client: Client) -> None:
    revision = etcd_client.put("k", '{"a":1}').header.revision
    etcd_client.put("k", '{ "a": 1 }')
    open_key(console, f"k&compare={revision}")
    expect(console.get_by_role("region", name="Difference")).to_contain_text('{"a":1}{ "a": 1 }')


def test_deleted_key_is_restored(console: Page, etcd_client: Client) -> None:
    revision = etcd_client.put("k", "before").header.revision
    etcd_client.delete("k")
    open_key(console, "k")
    expect(console.get_by_text("The key does not exist")).to_be_visible()
    start_editing(console)
    console.get_by_role("button", name=f"Compare with revision {revision}").click()
    console.get_by_role("button", name="Restore this version").click()
    console.get_by_role("button", name="Save").click()
    expect(value(console)).to_have_text("before")
    expect(row(console, "k")).to_be_visible()


def test_versions_before_a_deletion_can_be_compared(console: Page, etcd_client: Client) -> None:
    """A key that is created again has its version numbers twice."""
    revision = etcd_client.put("k", "before").header.revision
    etcd_client.delete("k")
    etcd_client.put("k", "after")
    open_key(console, "k")
    console.get_by_role("button", name=f"Compare with revision {revision}").click()
    expect(console.get_by_role("region", name="Difference")).to_contain_text("beforeafter")
    versions = console.get_by_role("region", name="History").get_by_role("listitem")
    expect(versions.filter(has_text="shown above")).to_contain_text(f"Revision {revision + 2}")
    open_key(console, f"k&revision={revision}")
    expect(versions.filter(has_text="shown above")).to_contain_text(f"Revision {revision}")


def test_a_version_keeps_its_revision_after_a_compaction(console: Page, etcd_client: Client) -> None:
    written = etcd_client.put("k", "before").header.revision
    compacted = etcd_client.put("other", "").header.revision
    etcd_client.put("k", "after")
    etcd_client.compact(compacted)
    open_key(console, "k")
    oldest = console.get_by_role("region", name="History").get_by_role("listitem").nth(1)
    expect(oldest).to_contain_text(f"Revision {written}")
    oldest.get_by_role("button", name=f"Compare with revision {written}").click()
    difference = console.get_by_role("region", name="Difference")
    expect(difference).to_contain_text(f"Revision {written}")
    expect(difference).to_contain_text("beforeafter")
    oldest.get_by_role("link", name=f"Keys at revision {compacted}").click()
    expect(value(console)).to_have_text("before")


def test_a_comparison_is_scrolled_into_view(console: Page, etcd_client: Client) -> None:
    revisions = [etcd_client.put("k", "line\n" * 100 + str(number)).header.revision for number in range(40)]
    console.set_viewport_size({"width": 1000, "height": 500})
    open_key(console, "k")
    console.get_by_role("button", name=f"Compare with revision {revisions[0]}", exact=True).click()
    expect(console.get_by_role("region", name="Difference")).to_be_in_viewport(ratio=0.9)


def test_a_revision_is_any_whole_number(console: Page, etcd_client: Client) -> None:
    for number in range(2, 12):
        etcd_client.put(f"k{number}", "")
    console.get_by_label("As of revision").fill("1e1")
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_text("9 keys")).to_be_visible()
    open_key(console, "k2&revision=1.5")
    expect(console.get_by_role("alert")).to_contain_text("revision must be a whole number")


def test_whole_tree_as_of_a_revision(console: Page, etcd_client: Client) -> None:
    etcd_client.put("a/1", "old")
    revision = etcd_client.put("a/2", "old").header.revision
    etcd_client.put("a/1", "new")
    etcd_client.delete("a/2")
    console.get_by_label("As of revision").fill(str(revision))
    console.get_by_role("button", name="Show").click()
    expect(row(console, "a/")).to_contain_text("2")
    row(console, "a/").click()
    row(console, "1").click()
    expect(value(console)).to_have_text("old")
    start_editing(console)
    expect(console.get_by_role("button", name=re.compile("Edit|Delete|New key"))).to_have_count(0)
    console.get_by_role("button", name="Back to the current state").click()
    expect(row(console, "a/")).to_contain_text("1")
    etcd_client.compact(revision + 1)
    console.get_by_label("As of revision").fill(str(revision))
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_role("alert").first).to_contain_text("the history has been compacted")


# Changes.


def test_nothing_can_be_changed_before_edit_mode(console: Page, etcd_client: Client) -> None:
    etcd_client.put("a/k", "value")
    open_key(console, "a/k")
    expect(value(console)).to_be_visible()
    changes = console.get_by_role("button", name=re.compile("Edit|Delete|New key|Restore"))
    expect(changes).to_have_count(0)
    console.get_by_role("tree").press("Delete")
    expect(console.get_by_role("dialog")).to_have_count(0)
    start_editing(console)
    expect(changes.first).to_be_visible()


def test_edit_mode_is_off_after_going_back(console: Page, etcd: Etcd) -> None:
    start_editing(console)
    console.goto(f"{etcd.url}/version")
    console.go_back()
    expect(console.get_by_text("The store is empty.")).to_be_visible()
    expect(console.get_by_role("switch", name="Edit")).not_to_be_checked()


def test_edit_fails_if_the_key_has_changed(console: Page, etcd_client: Client) -> None:
    etcd_client.put("k", "first")
    open_key(console, "k")
    start_editing(console)
    console.get_by_role("button", name="Edit", exact=True).click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_label("Value").fill("mine")
    dialog.get_by_role("button", name="Review").click()
    expect(dialog.get_by_role("region", name="Difference")).to_contain_text("first")
    etcd_client.put("k", "theirs")
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("alert").first).to_have_text(
        "The key has changed meanwhile. Nothing was saved."
    )
    assert etcd_client.get("k").value == b"theirs"
    expect(dialog.get_by_role("region", name="Difference")).to_contain_text("theirs")
    dialog.get_by_role("button", name="Overwrite").click()
    expect(value(console)).to_have_text("mine")
    assert etcd_client.get("k").value == b"mine"


@pytest.mark.parametrize("opener", ["Edit", "New key"])
def test_typed_value_survives_a_cancelled_review(console: Page, etcd_client: Client, opener: str) -> None:
    etcd_client.put("k", "first")
    open_key(console, "k")
    start_editing(console)
    console.get_by_role("button", name=opener, exact=True).click()
    dialog = console.get_by_role("dialog")
    if opener == "New key":
        dialog.get_by_label("Key", exact=True).fill("new")
    dialog.get_by_label("Value").fill("with a tpyo")
    dialog.get_by_role("button", name="Review").click()
    console.get_by_role("dialog", name="Save").get_by_role("button", name="Cancel").click()
    expect(dialog.get_by_label("Value")).to_have_value("with a tpyo")
    dialog.get_by_label("Value").fill("corrected")
    dialog.get_by_role("button", name="Review").click()
    dialog.get_by_role("button", name="Save").click()
    expect(value(console)).to_have_text("corrected")
    assert console.evaluate("document.activeElement.closest('main') !== null")


def test_binary_value_is_edited_as_digits_and_keeps_its_lease(console: Page, etcd_client: Client) -> None:
    lease = etcd_client.lease(600)
    etcd_client.put("k", b"\x00\xff", lease=lease)
    open_key(console, "k")
    start_editing(console)
    console.get_by_role("button", name="Edit", exact=True).click()
    console.get_by_label("Value as hex digits").fill("0")
    console.get_by_role("button", name="Review").click()
    expect(console.get_by_role("alert")).to_have_text("Enter two hex digits for each byte.")
    console.get_by_label("Value as hex digits").fill("00 fe 0a")
    console.get_by_role("button", name="Review").click()
    console.get_by_role("button", name="Save").click()
    expect(value(console)).to_contain_text("00 fe 0a")
    found = etcd_client.get("k").kvs[0]
    assert (found.value, found.lease) == (b"\x00\xfe\n", lease.id)


def test_key_is_created_and_deleted(console: Page, etcd_client: Client) -> None:
    start_editing(console)
    console.get_by_role("button", name="New key").click()
    console.get_by_label("Key", exact=True).fill(r"new/\x01key")
    console.get_by_role("dialog").get_by_label("Value").fill("created")
    console.get_by_role("button", name="Review").click()
    console.get_by_role("button", name="Save").click()
    expect(value(console)).to_have_text("created")
    assert etcd_client.get(b"new/\x01key").value == b"created"
    console.get_by_role("region", name="Selected key").get_by_role("button", name="Delete").click()
    console.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(console.get_by_text("The store is empty.")).to_be_visible()
    assert not etcd_client.get(b"new/\x01key").kvs


def test_empty_store_says_how_to_add_a_key(console: Page) -> None:
    expect(console.get_by_text("switch on Edit and choose New key, or run etcdpyctl put")).to_be_visible()
    console.get_by_label("Prefix").fill("/app/")
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_text("There are no such keys.")).to_be_visible()


def test_new_key_gets_a_lease_with_its_ttl(console: Page, etcd_client: Client) -> None:
    start_editing(console)
    console.get_by_role("button", name="New key").click()
    console.get_by_label("Key", exact=True).fill("flag")
    console.get_by_role("dialog").get_by_label("Value").fill("ours")
    console.get_by_label("TTL in seconds").fill("600")
    console.get_by_role("button", name="Review").click()
    expect(console.get_by_text("The key will be deleted after 600 seconds.")).to_be_visible()
    etcd_client.put("flag", "theirs")
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_text("The key has changed meanwhile.")).to_be_visible()
    assert not etcd_client.leases()
    console.get_by_role("button", name="Overwrite").click()
    expect(value(console)).to_have_text("ours")
    (saved,) = etcd_client.get("flag").kvs
    assert etcd_client.time_to_live(saved.lease).granted_ttl == 600


def test_directory_is_deleted_after_typing_its_name(console: Page, etcd_client: Client) -> None:
    fill_tree(etcd_client, 2, 3)
    etcd_client.put("/apple", "stays")
    console.reload()
    start_editing(console)
    row(console, "/app/").hover()
    console.get_by_role("button", name="Delete /app/").click()
    dialog = console.get_by_role("dialog", name="Delete 6 keys?")
    dialog.get_by_label("Type /app/ to confirm").fill("/app")
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog.get_by_role("alert")).to_have_text("The text differs.")
    assert len(etcd_client.get(prefix("/app/")).kvs) == 6
    dialog.get_by_label("Type /app/ to confirm").fill("/app/")
    dialog.get_by_role("button", name="Delete").click()
    expect(console.get_by_text("Deleted 6 keys.")).to_be_visible()
    expect(console.get_by_role("treeitem")).to_have_text(["/apple"])


def test_keyboard_alone_is_enough(console: Page, etcd_client: Client) -> None:
    fill_tree(etcd_client, 1, 2)
    console.reload()
    expect(row(console, "/app/")).to_be_visible()
    press = console.keyboard.press
    for _ in range(30):
        press("Tab")
        if console.evaluate("document.activeElement.role") == "tree":
            break
    for key in ("ArrowRight", "ArrowDown", "ArrowRight", "ArrowDown", "ArrowDown", "Enter"):
        press(key)
        expect(row(console, "Loading")).to_have_count(0)
    expect(value(console)).to_have_text("value 1")
    press("ArrowLeft")
    press("ArrowLeft")
    expect(row(console, "000/")).to_have_attribute("aria-expanded", "false")


def test_keyboard_skips_the_header(console: Page) -> None:
    expect(console.get_by_text("The store is empty.")).to_be_visible()
    address = console.url
    for key in ("Tab", "Enter", "Tab"):
        console.keyboard.press(key)
    assert console.url == address
    expect(console.get_by_label("Prefix")).to_be_focused()


def test_enter_selects_nothing_in_an_empty_list(console: Page) -> None:
    expect(console.get_by_text("The store is empty.")).to_be_visible()
    console.get_by_role("tree").press("Enter")
    expect(console.get_by_text("Select a key")).to_be_visible()


# Failures.


def test_stopped_member_is_reported_and_can_be_tried_again(
    console: Page, etcd: Etcd, etcd_client: Client
) -> None:
    etcd_client.put("k", "v")
    expect(console.get_by_role("tree")).to_be_visible()
    etcd.kill()
    console.get_by_role("button", name="Show").click()
    expect(console.get_by_role("alert")).to_contain_text("The member does not respond.")
    etcd.start()
    console.get_by_role("button", name="Try again").click()
    expect(row(console, "k")).to_be_visible()


def test_typed_text_is_discarded_only_after_a_question(console: Page, etcd_client: Client) -> None:
    etcd_client.put("key", "old\r\n")
    open_key(console, "key")
    start_editing(console)
    area = console.get_by_role("dialog").get_by_label("Value")
    discard = console.get_by_role("button", name="Discard")
    may_leave = "() => window.dispatchEvent(new Event('beforeunload', {cancelable: true}))"
    for name in ("Edit", "New key"):
        opening = console.get_by_role("button", name=name, exact=True)
        opening.click()
        area.press("Escape")  # nothing was typed
        expect(console.locator("dialog")).to_have_count(0)
        opening.click()
        area.fill("typed")
        for _ in range(2):
            area.press("Escape")
            discard.press("Escape")
            expect(area).to_have_value("typed")
        assert not console.evaluate(may_leave)
        console.get_by_role("button", name="Cancel").click()
        discard.click()
        expect(console.locator("dialog")).to_have_count(0)
        assert console.evaluate(may_leave)


@pytest.mark.parametrize("is_prefix", [True, False])
def test_a_deleted_value_leaves_the_screen(console: Page, etcd_client: Client, is_prefix: bool) -> None:
    etcd_client.put("/app/key", "old")
    open_key(console, "/app/key&prefix=/app/")
    start_editing(console)
    expect(value(console)).to_have_text("old")
    if is_prefix:
        expect(console.get_by_role("treeitem")).to_have_text(["key"])
        console.get_by_role("button", name="Delete this prefix").click()
        console.get_by_label("Type /app/ to confirm").fill("/app/")
    else:
        etcd_client.delete("/app/key")
        console.get_by_role("button", name="Delete", exact=True).click()
    console.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(console.get_by_label("Selected key")).to_contain_text("The key does not exist")
    expect(value(console)).to_have_count(0)
