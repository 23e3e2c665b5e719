"""axe-core finds no fault in any view, for example for people who use a screen reader."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.client import prefix
from tests.support.console import expect
from tests.support.npm import install_package

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from playwright.sync_api import Page

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.release

# Each view, and a text that it shows when it is complete.
VIEWS = {
    "#/keys": "2 keys",
    "#/keys?key=/a/b&compare=2": "Restore this version",
    "#/keys?search=b": "1 found",
    "#/keys?revision=1": "Back to the current state",
    "#/watch?revision=2": "3 events",
    "#/leases": "1 lease",
    "#/usage?prefix=/a/": "Most rewritten keys",
    "#/top": "Req/s",
    "#/cluster": "The cluster is healthy",
    "#/users": "Read keys that start with /a/",
    "#/users?user=alice": "Read keys that start with /a/",
    "#/users?role=reader": "keys that start with /a/",
}


@pytest.fixture(scope="module")
def axe(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install_package("axe-core@4", tmp_path_factory.mktemp("axe")) / "axe-core" / "axe.min.js"


@pytest.mark.parametrize(
    ("theme", "width"), [pytest.param("light", 1280, marks=pytest.mark.release), ("dark", 400)]
)
def test_views_have_no_known_fault(
    new_page: Callable[..., Page], etcd: Etcd, etcd_client: Client, axe: Path, theme: str, width: int
) -> None:
    for value in ("first", "second"):
        etcd_client.put("/a/b", value)
    etcd_client.put("/leased", "", lease=etcd_client.lease(600))
    etcd_client.role_add("reader")
    etcd_client.role_grant_permission("reader", "read", prefix("/a/"))
    etcd_client.user_add("alice", "secret")
    etcd_client.user_grant_role("alice", "reader")
    page = new_page(color_scheme=theme, viewport={"width": width, "height": 800}, bypass_csp=True)
    faults = []
    for address, text in VIEWS.items():
        page.goto(f"{etcd.url}/console/{address}")
        page.reload()
        page.get_by_role("switch", name="Edit").check()
        expect(page.get_by_text(text).first).to_be_visible()
        page.add_script_tag(path=axe)
        for fault in page.evaluate("axe.run()")["violations"]:
            faults += [f"{address}: {fault['help']}: {node['html']}" for node in fault["nodes"]]
        if page.evaluate("document.documentElement.scrollWidth > window.innerWidth"):
            faults.append(f"{address} is wider than the window")
    assert not faults, "\n".join(faults)
