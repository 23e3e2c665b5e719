"""What the tests of the web console share: users, how they sign in, and Playwright's assertions."""

import json
from typing import TYPE_CHECKING, Any

from etcdpy.client import prefix
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from http.client import HTTPConnection

    from playwright.sync_api import Locator, Page

    from etcdpy.client import Client

PASSWORD = "secret"


def expect(part: Page | Locator) -> Any:
    """Return Playwright's assertions. Playwright is imported here, because some tests do not need it."""
    from playwright import sync_api

    return sync_api.expect(part)


def enable_auth(client: Client) -> None:
    """Enable authentication for root, and for alice, who may read keys that start with `/allowed/`."""
    for user, role in (("root", "root"), ("alice", "reader")):
        client.role_add(role)
        client.user_add(user, PASSWORD)
        client.user_grant_role(user, role)
    client.role_grant_permission("reader", "read", prefix("/allowed/"))
    client.auth_enable()


def read_token(connection: HTTPConnection, user: str) -> str:
    """Return a token for the JSON gateway."""
    connection.request("POST", "/v3/auth/authenticate", json.dumps({"name": user, "password": PASSWORD}))
    token = json.loads(connection.getresponse().read())["token"]
    connection.close()
    return str(token)


def sign_in(page: Page, user: str, password: str = PASSWORD) -> None:
    """Fill in the dialog that the page shows."""
    dialog = page.get_by_role("dialog", name="Sign in")
    dialog.get_by_label("User name").fill(user)
    dialog.get_by_label("Password").fill(password)
    dialog.get_by_role("button", name="Sign in").click()


def run_clock_until_visible(part: Locator) -> None:
    """Advance the page's clock until an element is visible. Requests can time out meanwhile."""
    eventually(lambda: part.page.clock.fast_forward(3000) or part.is_visible())
