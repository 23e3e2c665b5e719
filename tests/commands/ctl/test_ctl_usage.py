"""`etcdpyctl usage` on a full database, on etcdpy and on etcd: its commands end the outage."""

import json
import shlex

import pytest

from etcdpy.client import Client
from etcdpy.client.errors import NoSpace
from etcdpy.commands.ctl.main import ROOT, run_command
from etcdpy.state.usage.advice import Step
from etcdpy.testing.ports import free_ports, keep_reserved
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


FLAGS = ("--quota-backend-bytes=2000000", "--bcrypt-cost=4")


@pytest.fixture
def ctl(capfd):
    """Runs the program in this process. Returns its output, or its errors if it has to fail."""

    def run(*arguments, code=0):
        capfd.readouterr()
        found = run_command(arguments)
        output, errors = capfd.readouterr()
        assert found == code, errors
        return errors if code else output

    return run


def fill(client):
    for number in range(10):
        client.put(f"/registry/pods/{number}", bytes(1000))
    client.put(b"\xff\n", "binary")
    with pytest.raises(NoSpace):  # noqa: PT012 - the size is known only after a flush
        for _ in range(2000):
            client.put("/registry/leases/node", bytes(50_000))
    client.delete("/registry/pods/0")


def end_outage(ctl, server, client, actions):
    """Take the advised steps on a full database, and return the reports before and after them."""
    command = (f"--endpoints={server.endpoint}", "usage", "-w", "json")
    eventually(lambda: "NOSPACE" in ctl(command[0], "alarm", "list"))
    before = json.loads(ctl(*command))
    assert [step["action"] for step in before["advice"]] == actions
    for step in before["advice"]:
        ctl(*shlex.split(step["command"])[1:])
    eventually(lambda: "NOSPACE" not in ctl(command[0], "alarm", "list"))
    client.put("works", "again")
    after = json.loads(ctl(*command))
    assert after["advice"] == []
    assert after["database"]["compact_revision"] == before["database"]["revision"]
    assert {row["prefix"]: row["keys"] for row in before["prefixes"]} == {
        "/registry/": 10,
        "/registry/leases/": 1,
        "/registry/pods/": 9,
    }
    assert before["rewritten_keys"][0]["key"] == before["largest_keys"][0]["key"] == "/registry/leases/node"
    return before, after


@pytest.mark.release
def test_a_full_database_of_etcdpy(ctl, candidate, tmp_path):
    with Server(candidate, tmp_path, FLAGS) as server, Client(server.endpoint) as client:
        fill(client)
        command = (f"--endpoints={server.endpoint}", "usage")
        # The file grows only with a flush.
        eventually(lambda: json.loads(ctl(*command, "-w", "json"))["database"]["file_bytes"] > 1_500_000)
        before, after = end_outage(ctl, server, client, ["compact", "scan-again"])
        assert before["total"]["history_bytes"] > 1_500_000 > 100 > after["total"]["history_bytes"]
        assert before["notes"] == []
        assert min(before["database"]["file_bytes"], before["database"]["volume_free_bytes"]) > 1_500_000
        assert r"\xff\x0a" in ctl(*command, "--keys=20")
        assert "/registry/leases/" not in ctl(*command, "/registry/pods/", "-w", "table")
        enable_auth(client)
        assert "permission denied" in ctl(*command, f"--user=alice:{PASSWORD}", code=1)
        assert "user name is empty" in ctl(*command, code=1)
        assert "Nothing needs to be done." in ctl(*command, f"--user=root:{PASSWORD}")


@pytest.mark.parametrize("kind", BOTH_KINDS)
def test_a_team_sees_only_its_prefix(ctl, request, kind, tmp_path):
    with Server(request.getfixturevalue(kind), tmp_path, FLAGS) as server, Client(server.endpoint) as client:
        for key in ("/allowed", "/allowed/a/1", "/allowed/a/1", "/allowed0", "/secret/1"):
            client.put(key, "value")
        enable_auth(client)
        command = (f"--endpoints={server.endpoint}", f"--user=alice:{PASSWORD}", "usage")
        report = json.loads(ctl(*command, "/allowed/", "-wjson"))
        text = ctl(*command, "/allowed/")
        for prefix in ("", "/", "/allowed", "/secret/"):
            assert "name a prefix that this user may read" in ctl(*command, prefix, code=1)
    assert [(row["key"], row["writes"]) for row in report["largest_keys"]] == [("/allowed/a/1", 2)]
    assert (report["total"]["keys"], report["advice"]) == (1, [])
    assert "/allowed/a/1" in text
    if kind == "candidate":
        known = {name for name, value in report["database"].items() if value is not None}
        assert known == {"member_id", "revision", "compact_revision"}
        assert (report["total"]["versions"], "Database:" in text) == (2, False)


@pytest.mark.release
def test_a_full_database_of_etcd(ctl, reference, tmp_path):
    with Server(reference, tmp_path, FLAGS) as server, Client(server.endpoint) as client:
        fill(client)
        before, _ = end_outage(ctl, server, client, ["compact", "defragment", "disarm"])
        assert before["total"]["history_bytes"] is None
        assert "only current values" in before["notes"][0]
        assert "HISTORY" not in ctl(f"--endpoints={server.endpoint}", "usage")


def test_invalid_arguments_are_reported_without_a_connection(ctl):
    assert "one prefix at most" in ctl("usage", "a", "b", code=128)
    assert "depth must be from 0 to 64" in ctl("usage", "--depth=-1", code=128)


@pytest.mark.release
def test_advice_works_from_outside_the_members_network(ctl, candidate, tmp_path, monkeypatch):
    # The advertised port is reserved, and nothing listens there.
    (port,) = free_ports(1)
    flags = [f"--advertise-client-urls=http://127.0.0.1:{port}"]
    with keep_reserved([port]), Server(candidate, tmp_path, flags) as server:
        monkeypatch.setattr("etcdpy.commands.ctl.endpoint.REACH_TIMEOUT_S_MIN", 0.5)
        endpoint = f"--endpoints={server.endpoint}"
        errors = ctl(endpoint, "--command-timeout=1h", "defrag", "--cluster", code=1)
        assert "pass --endpoints instead of --cluster" in errors
        steps = [Step("defragment", "", ("defrag", "--cluster"))]
        monkeypatch.setattr("etcdpy.state.usage.json_report.advise", lambda _: steps)
        (step,) = json.loads(ctl(endpoint, "usage", "-w", "json"))["advice"]
        assert shlex.split(step["command"]) == ["etcdpyctl", endpoint, "defrag"]


def test_abbreviations_of_user_keep_their_meaning():
    assert [ROOT.child(word, by_prefix=True).name for word in ("u", "us", "usa")] == ["user", "user", "usage"]
