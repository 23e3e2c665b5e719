"""The console gives the advice of `etcdpyctl`, and its commands can be pasted."""

import json
import shlex
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from etcdpy.client import EtcdError, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.console.keys_view import start_editing
from tests.support.console import PASSWORD, enable_auth, expect, sign_in

pytestmark = pytest.mark.release


def run_line(line):
    """Run a command line of `etcdpyctl`, and return its output."""
    program, *words = shlex.split(line)
    command = [Path(sys.executable).with_name(program), *words]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout


def raise_alarm(client):
    member_id = client.member_list()[0].id
    request = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=pb.NOSPACE)
    client.call(rpcs.ALARM, request)


@pytest.mark.etcd("--quota-backend-bytes=4000000")
@pytest.mark.parametrize(("name", "label"), [("events", "events"), ("a  `b`", r"a  \x60b\x60")])
def test_usage_names_the_same_prefix_to_delete(console, etcd, etcd_client, name, label):
    etcd_client.put("/registry/pods/a", "precious")
    with suppress(EtcdError):
        for number in range(100):
            etcd_client.put(f"/registry/{name}/{number}", bytes(100_000))
    report = json.loads(run_line(f"etcdpyctl --endpoints={etcd.url} usage -w json"))
    (text,) = (step["text"] for step in report["advice"] if step["action"] == "raise-quota")
    assert f" /registry/{label}/ (" in text
    console.get_by_role("link", name="Usage").click()
    assert console.get_by_role("listitem").filter(has_text="The largest prefix").inner_text() == text
    expect(console.get_by_role("region", name="Prefixes").get_by_role("link")).to_have_text(["/registry/"])


@pytest.mark.etcd("--bcrypt-cost=4")
@pytest.mark.parametrize(
    ("view", "user", "named"), [("cluster", "alice", "root"), ("usage", "admin", "admin")]
)
def test_a_pasted_command_logs_in(etcd, etcd_client, new_page, view, user, named):
    etcd_client.user_add("admin", PASSWORD)
    etcd_client.user_grant_role("admin", "root")
    enable_auth(etcd_client)
    with etcd.client(user="root", password=PASSWORD) as root:
        raise_alarm(root)
        page = new_page()
        page.goto(f"{etcd.url}/console/#/{view}")
        sign_in(page, user)
        line = page.locator("code, pre").filter(has_text="alarm disarm").inner_text()
        assert f"--user={named}" in shlex.split(line)
        run_line(f"{line} --password={PASSWORD}")
        assert root.alarms() == []


def test_the_dialog_of_an_alarm_has_the_remedy_of_doctor(console, etcd, etcd_client):
    raise_alarm(etcd_client)
    with pytest.raises(subprocess.CalledProcessError) as failure:
        run_line(f"etcdpyctl --endpoints={etcd.url} doctor -w json")
    findings = json.loads(failure.value.stdout)["findings"]
    (remedy,) = (finding["remedy"] for finding in findings if finding["code"] == "alarm-nospace")
    console.get_by_role("link", name="Cluster").click()
    start_editing(console)
    console.get_by_role("button", name="Disarm NOSPACE").click()
    dialog = console.get_by_role("dialog")
    expect(dialog).to_contain_text(remedy.rpartition(": etcdpyctl")[0].replace("`", ""))
    expect(dialog.locator("code").first).to_have_text("etcdpyctl usage")


def test_a_flag_is_not_broken_across_lines(console):
    remedy = " ".join(f"{'x' * length} --initial-cluster" for length in range(30))
    finding = {"level": "warning", "code": "c", "members": [], "text": "", "advice": remedy, "page": ""}
    report = {"status": "warning", "title": "", "summary": "", "notes": [], "unchecked": []}
    console.route("**/findings", lambda route: route.fulfill(json={**report, "findings": [finding]}))
    console.set_viewport_size({"width": 400, "height": 800})
    console.get_by_role("link", name="Cluster").click()
    flags = console.get_by_text("--initial-cluster", exact=True)
    expect(flags).to_have_count(30)
    assert set(flags.evaluate_all("flags => flags.map((flag) => flag.getClientRects().length)")) == {1}
