"""The view of who causes the load, on all members."""

from etcdpy.client import Client, prefix
from tests.support.console import expect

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
