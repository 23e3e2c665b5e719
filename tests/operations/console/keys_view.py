"""Finds and opens keys in the console's view of keys."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page


def row(page: Page, name: str) -> Locator:
    return page.get_by_role("treeitem", name=name)


def value(page: Page) -> Locator:
    return page.get_by_label("Value", exact=True)


def open_key(page: Page, key: str) -> None:
    page.goto(f"{page.url.partition('#')[0]}#/keys?key={key}")


def start_editing(page: Page) -> None:
    page.get_by_role("switch", name="Edit").check()


def review_edit(page: Page, key: str, text: str) -> Locator:
    """Open a key in edit mode and type a value. Return the dialog, which then asks whether to save it."""
    open_key(page, key)
    start_editing(page)
    page.get_by_role("button", name="Edit", exact=True).click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Value", exact=True).fill(text)
    dialog.get_by_role("button", name="Review").click()
    page.get_by_role("dialog", name="Save").wait_for()
    return dialog
