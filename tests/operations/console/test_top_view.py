"""The view of who causes the load, on all members."""

import pytest

from etcdpy.client import Client, prefix
from etcdpy.operations.top_report import MemberCount, format_report, report_json
from tests.support.console import expect

pytestmark = pytest.mark.release

ODD = "/<img src=x>/\x1b/"


def test_a_watcher_on_another_member_is_shown_as_text(etcd_cluster, new_page):
    first, second, third = etcd_cluster.members
    with Client(second.endpoint) as client, client.watch(prefix(ODD)):
        page = new_page()
        page.goto(f"{first.url}/console/#/top")
        prefixes = page.get_by_role("region", name="Prefixes")
        row = prefixes.get_by_role("row", name=r"/<img src=x>/\x1b/")
        expect(row.get_by_role("cell").nth(6)).to_have_text("1")
        page.get_by_label("Levels of a prefix").fill("1")
        page.get_by_role("button", name="Apply").click()
        expect(prefixes.get_by_role("link", name="/<img src=x>/", exact=True)).to_be_visible()
        etcd_cluster.kill(third)
        expect(page.get_by_text(f"Not counted: {third.name}: ")).to_be_visible()


def test_the_view_pauses_while_no_member_counts(etcd_cluster, new_page):
    page = new_page()
    page.add_init_script(
        """window.pauses = [];
        const start = window.setTimeout;
        window.setTimeout = (run, ms) => (pauses.push(ms), start(run, ms));"""
    )
    report = format_report(report_json([MemberCount(1, "a", "top is already running 8 times")], 10))
    page.route("**/console/top", lambda route: route.fulfill(json=report))
    page.goto(f"{etcd_cluster.members[0].url}/console/#/top")
    expect(page.get_by_text("Not counted: a: ")).to_be_visible()
    assert 2000 in page.evaluate("pauses")
