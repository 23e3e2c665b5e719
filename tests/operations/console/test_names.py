"""Names are shown and sent exactly, with their spaces."""

import pytest

from tests.operations.console.keys_view import start_editing
from tests.support.console import expect

pytestmark = pytest.mark.release


def test_roles_that_differ_in_spaces_are_told_apart(console, etcd, etcd_client):
    labels = {"ops": "ops", "ops ": r"ops\x20", " root": r"\x20root", "a  b": r"a\x20\x20b", "a b": "a b"}
    for role in labels:
        etcd_client.role_add(role)
    etcd_client.user_add("alice ", None)
    console.get_by_role("link", name="Users").click()
    console.get_by_role("link", name=r"alice\x20").click()
    expect(console.get_by_role("heading", name=r"User alice\x20")).to_be_visible()
    start_editing(console)
    granted = ["ops ", " root", "a  b"]
    for role in granted:
        console.get_by_role("button", name="Grant role").click()
        console.get_by_role("dialog").get_by_role("combobox").select_option(label=labels[role])
        console.get_by_role("dialog").get_by_role("button", name="Grant").click()
        expect(console.get_by_role("link", name=labels[role], exact=True)).to_be_visible()
    assert etcd_client.user_get("alice ") == sorted(granted)


def test_keys_that_differ_in_spaces_are_told_apart(console, etcd_client):
    for key in (" a", "a", "a ", "a  b", "a b", "a\N{NO-BREAK SPACE}b"):
        etcd_client.put(key, "")
    console.reload()
    rows = console.get_by_role("treeitem")
    expect(rows).to_have_text([r"\x20a", "a", r"a\x20", r"a\x20\x20b", "a b", r"a\xc2\xa0b"])
    console.get_by_label("Prefix").fill("a ")
    console.get_by_role("button", name="Show").click()
    start_editing(console)
    expect(console.get_by_label("Prefix")).to_have_value(r"a\x20")
    expect(rows).to_have_count(3)
    console.get_by_role("button", name="Delete this prefix").click()
    console.get_by_label(r"Type a\x20 to confirm").fill("a ")
    console.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(console.get_by_text("Deleted 3 keys.")).to_be_visible()
