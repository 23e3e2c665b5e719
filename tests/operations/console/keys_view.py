"""Finds and opens keys in the console's view of keys."""

from __future__ import annotations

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
