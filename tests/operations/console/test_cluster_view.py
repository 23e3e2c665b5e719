"""The view of the cluster: health, members and maintenance."""

import json
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.client import CompactedError, rpcs
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.proto import rpc_pb2 as pb
from tests.support.console import expect
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from playwright.sync_api import Page, Route

    from etcdpy.client import Client
    from etcdpy.testing.servers import Cluster, Etcd

pytestmark = pytest.mark.release

# Replaces the browser's dialog for a file, which tests cannot use. The file is in the browser's own storage.
CHOOSE_FILE = """() => {
  window.showSaveFilePicker = async ({suggestedName}) => {
    const directory = await navigator.storage.getDirectory();
    return directory.getFileHandle(suggestedName, {create: true});
  };
}"""
# Return the size of the only file, when it has been closed.
CHOSEN_FILE_SIZE = """async () => {
  const directory = await navigator.storage.getDirectory();
  for await (const handle of directory.values()) {
    return (await handle.getFile()).size;
  }
}"""


@pytest.fixture
def page(etcd: Etcd, etcd_client: Client, new_page: Callable[..., Page]) -> Page:
    """The view of one member with some versions of a key, in edit mode, on a narrow screen."""
    for value in "abcd":
        etcd_client.put("key", value)
    page = new_page(viewport={"width": 400, "height": 800})
    page.clock.install()
    page.goto(f"{etcd.url}/console/#/cluster")
    page.get_by_role("switch", name="Edit").check()
    return page


def confirm(page: Page, button: str, label: str) -> str:
    """Click a button, then that of its dialog. Return the text of the dialog."""
    page.get_by_role("button", name=button).click()
    dialog = page.get_by_role("dialog")
    text = dialog.inner_text()
    dialog.get_by_role("button", name=label).click()
    return text


def test_the_state_of_the_backup(candidate, tmp_path: Path, new_page: Callable[..., Page]) -> None:
    flags = (f"--backup-url={(tmp_path / 'archive').as_uri()}", "--backup-interval=100ms")
    with Server(candidate, tmp_path, flags) as server:
        page = new_page()
        page.goto(f"http://{server.endpoint}/console/#/cluster")
        expect(page.get_by_text("The backup reaches revision 1; no change is waiting.")).to_be_visible()
        page.close()


# On a busy machine, doctor finds the round trips too slow for the short timeout of the fixtures.
@pytest.mark.etcd("--heartbeat-interval=200", "--election-timeout=2000")
def test_members_of_a_cluster(etcd_cluster: Cluster, new_page: Callable[..., Page]) -> None:
    page = new_page()
    page.clock.install()
    leader, (first, second) = etcd_cluster.leader(), etcd_cluster.followers()
    page.goto(f"{first.url}/console/#/cluster")
    expect(page.get_by_role("heading", name="The cluster is healthy")).to_be_visible()
    expect(page.get_by_text("It keeps working if 1 more fails.")).to_be_visible()
    expect(page.get_by_role("row", name="Follower")).to_have_count(2)

    page.get_by_role("switch", name="Edit").check()
    confirm(page, f"Make leader: {second.name}", "Make leader")
    expect(page.get_by_role("row", name=second.name)).to_contain_text("Leader")
    assert etcd_cluster.leader() is second

    etcd_cluster.kill(leader)
    page.clock.fast_forward(3000)
    expect(page.get_by_role("row", name=leader.name)).to_contain_text("Connection refused")
    expect(page.get_by_text("2 of 3 voting members work. It stops working if one fails.")).to_be_visible()
    expect(page.get_by_role("heading", name="The cluster needs attention")).to_be_visible()
    expect(page.get_by_text(f"dead-member: {leader.name}")).to_contain_text("nothing listens")


def test_a_member_that_fails_and_returns(page: Page, etcd: Etcd) -> None:
    expect(page.get_by_role("heading", name="The cluster is healthy")).to_be_visible()
    etcd.kill()
    page.clock.fast_forward(3000)
    expect(page.get_by_role("heading", name="The state of the cluster cannot be read")).to_be_visible()
    etcd.start()
    page.clock.fast_forward(3000)
    expect(page.get_by_role("heading", name="The cluster is healthy")).to_be_visible()


def test_compaction_and_defragmentation(page: Page, etcd_client: Client) -> None:
    expect(page.get_by_text("It has one voting member.")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") == 400
    page.get_by_role("button", name="Compact the history").click()
    revision = page.get_by_label("Up to revision")
    expect(revision).to_have_value("5")
    revision.fill("4")
    page.get_by_role("button", name="Compact", exact=True).click()
    expect(page.get_by_text("The history begins at revision 4.")).to_be_visible()
    assert etcd_client.get("key", revision=4).value == b"c"
    with pytest.raises(CompactedError):
        etcd_client.get("key", revision=3)
    page.get_by_role("button", name="Compact the history").click()
    revision.fill("4")
    page.get_by_role("button", name="Compact", exact=True).click()
    expect(page.get_by_text("The history was already compacted up to revision 4")).to_be_visible()

    assert "kB are in use" in confirm(page, "Defragment", "Defragment")
    expect(page.get_by_text(" before, ")).to_contain_text("kB after.")


def test_charts_have_a_description(page: Page) -> None:
    page.route("**/console/activity", lambda route: route.fulfill(json={"samples": []}))
    page.clock.fast_forward(3000)
    expect(page.get_by_text("The charts appear when the member has run for 10 seconds.")).to_be_visible()
    latency = {"mean_latency_ms": None, "p99_latency_ms": None, "size_bytes": 2048, "in_use_bytes": 1024}
    samples = [
        {"unix_ms": 60_000 * minute, "reads_per_second": reads, "writes_per_second": 0, **latency}
        for minute, reads in enumerate((1, 20, 3))
    ]
    page.route("**/console/activity", lambda route: route.fulfill(json={"samples": samples}))
    page.clock.fast_forward(3000)
    chart = page.get_by_role("img", name="Requests per second since 2 min ago. Reads: now 3, highest 20.")
    expect(chart).to_be_visible()
    expect(page.get_by_role("img", name="Mean: now none, highest none.")).to_be_visible()


def test_an_alarm_is_explained_and_disarmed(page: Page, etcd_client: Client) -> None:
    member_id = etcd_client.member_list()[0].id
    etcd_client.call(
        rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=pb.NOSPACE)
    )
    page.clock.fast_forward(3000)
    expect(page.get_by_role("heading", name="The cluster has an alarm")).to_be_visible()
    assert "Free space" in confirm(page, "Disarm NOSPACE", "Disarm")
    expect(page.get_by_role("heading", name="The cluster is healthy")).to_be_visible()
    assert etcd_client.alarms() == []


def test_disarming_corrupt_needs_its_name_and_leaves_other_alarms(page, etcd_client):
    member_id = etcd_client.member_list()[0].id
    for alarm in (pb.NOSPACE, pb.CORRUPT):
        request = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=alarm)
        etcd_client.call(rpcs.ALARM, request)
    page.clock.fast_forward(3000)
    page.get_by_role("button", name="Disarm CORRUPT").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("finds no difference")
    dialog.get_by_label("Type CORRUPT to confirm").fill("yes")
    dialog.get_by_role("button", name="Disarm").click()
    expect(dialog.get_by_role("alert")).to_have_text("The text differs.")
    assert len(etcd_client.alarms()) == 2
    dialog.get_by_label("Type CORRUPT to confirm").fill("CORRUPT")
    dialog.get_by_role("button", name="Disarm").click()
    expect(page.get_by_text("Disarmed.", exact=True)).to_be_visible()
    left = etcd_client.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.GET)).alarms
    assert [one.alarm for one in left] == [pb.NOSPACE]


def test_a_snapshot_is_downloaded(page: Page, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page.evaluate("window.showSaveFilePicker = undefined")
    with page.expect_download() as started:
        confirm(page, "Download a snapshot", "Download")
    path = tmp_path / started.value.suggested_filename
    started.value.save_as(path)
    etcdpyutl(["snapshot", "status", str(path), "-w", "json"])
    status: dict[str, Any] = json.loads(capsys.readouterr().out)
    assert status["revision"] == 5

    page.evaluate(CHOOSE_FILE)
    confirm(page, "Download a snapshot", "Download")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert page.evaluate(CHOSEN_FILE_SIZE) == path.stat().st_size


def test_no_snapshot_is_downloaded_without_a_quorum(page: Page) -> None:
    def refuse_linearizable_reads(route: Route) -> None:
        if (route.request.post_data_json or {}).get("linearizable"):
            route.fulfill(status=503, json={"code": 14, "message": "etcdserver: request timed out"})
        else:
            route.continue_()

    page.route("**/v3/cluster/member/list", refuse_linearizable_reads)
    page.evaluate("window.showSaveFilePicker = undefined")
    confirm(page, "Download a snapshot", "Download")
    expect(page.get_by_role("dialog")).to_contain_text("--consistency=s")
