"""The view of users: enabling authentication, users without password, and the ranges of permissions."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.client import KeyRange, Permission
from tests.support.console import PASSWORD, expect, sign_in

if TYPE_CHECKING:
    from playwright.sync_api import Page

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd
pytestmark = [pytest.mark.release, pytest.mark.etcd("--bcrypt-cost=4")]


@pytest.fixture
def users(console: Page) -> Page:
    """The view of users in edit mode."""
    console.get_by_role("link", name="Users").click()
    console.get_by_label("Edit").check()
    return console


def test_authentication_is_enabled_step_by_step(users: Page, etcd: Etcd) -> None:
    page, dialog = users, users.get_by_role("dialog")
    enable = page.get_by_role("button", name="Enable authentication")
    expect(page.get_by_text("Add a user root first.")).to_be_visible()
    expect(enable).to_be_disabled()
    page.get_by_role("button", name="Add user").click()
    dialog.get_by_label("User name").fill("root")
    dialog.get_by_label("New password").fill(PASSWORD)
    dialog.get_by_label("Repeat the password").fill("other")
    dialog.get_by_role("button", name="Add").click()
    expect(dialog.get_by_role("alert")).to_have_text("The passwords differ.")
    dialog.get_by_label("Repeat the password").fill(PASSWORD)
    dialog.get_by_role("button", name="Add").click()
    page.get_by_role("button", name="Grant role").click()
    dialog.get_by_role("combobox").select_option("root")
    dialog.get_by_role("button", name="Grant").click()
    expect(page.get_by_role("region", name="Roles")).to_contain_text("Read and write all keys")
    page.get_by_role("link", name="All users and roles").click()
    page.get_by_role("button", name="Add user").click()
    dialog.get_by_label("User name").fill("backup")
    dialog.get_by_label("No password").check()
    dialog.get_by_role("button", name="Add").click()
    page.get_by_role("link", name="All users and roles").click()
    enable.click()
    dialog.get_by_label("Password of root").fill("forgotten")
    dialog.get_by_role("button", name="Enable").click()
    expect(dialog.get_by_role("alert")).to_contain_text("This is not the password of root.")
    dialog.get_by_label("Password of root").fill(PASSWORD)
    dialog.get_by_role("button", name="Enable").click()
    page.get_by_role("button", name="Sign out root").click()
    sign_in(page, "backup")
    expect(dialog.get_by_role("alert")).to_contain_text("password was given for no password user")
    sign_in(page, "root")
    expect(page.get_by_role("heading", name="Authentication is enabled")).to_be_visible()

    page.get_by_label("Edit").check()
    page.get_by_role("button", name="Disable authentication").click()
    dialog.get_by_label("Type disable to confirm").fill("disable")
    dialog.get_by_role("button", name="Disable").click()
    expect(page.get_by_role("heading", name="Authentication is disabled")).to_be_visible()
    expect(page.get_by_role("button", name="Sign out")).to_have_count(0)


def test_permissions_of_a_new_role(users: Page, etcd_client: Client) -> None:
    page, dialog = users, users.get_by_role("dialog")
    page.get_by_role("button", name="Add role").click()
    dialog.get_by_label("Role name").fill("büro")
    dialog.get_by_role("button", name="Add").click()
    rows = page.get_by_role("region", name="Permissions").get_by_role("row")
    granted = (
        ("Read", "Keys that start with a prefix", "/a/", "", "keys that start with /a/"),
        ("Write", "One key", r"b\xff", "", r"the key b\xff"),
        ("Read and write", "Keys from one to another", "c", "d1", "keys from c up to, but without, d1"),
        ("Read", "Keys from one to another", "x", "", "keys from x to the last key"),
    )
    for access, kind, first, end, description in granted:
        page.get_by_role("button", name="Grant permission").click()
        dialog.get_by_role("combobox", name="Access").select_option(access)
        dialog.get_by_role("combobox", name="Keys").select_option(kind)
        dialog.get_by_role("textbox").first.fill(first)
        if end:
            dialog.get_by_label("End").fill(end)
        dialog.get_by_role("button", name="Grant").click()
        expect(rows.filter(has_text=description)).to_contain_text(access)
    page.get_by_role("button", name="Grant permission").click()
    dialog.get_by_role("combobox", name="Keys").select_option("Keys from one to another")
    dialog.get_by_label("First key").fill("z")
    dialog.get_by_label("End").fill("a")
    dialog.get_by_role("button", name="Grant").click()
    expect(dialog.get_by_role("alert")).to_contain_text("The end must come after the first key")
    dialog.get_by_role("button", name="Cancel").click()
    rows.filter(has_text="/a/").get_by_role("button", name="Revoke").click()
    dialog.get_by_role("button", name="Revoke").click()
    expect(rows.filter(has_text="/a/")).to_have_count(0)
    assert etcd_client.role_get("büro") == [
        Permission("write", b"b\xff"),
        Permission("readwrite", KeyRange(b"c", b"d1")),
        Permission("read", KeyRange(b"x", b"\0")),
    ]
