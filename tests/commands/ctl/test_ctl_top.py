"""`etcdpyctl top` sums the members, names those that it cannot count, and prints names as text."""

import json
import sys
import threading
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from etcdpy.client import Client
from etcdpy.commands.ctl import top
from etcdpy.commands.ctl.main import ROOT, run_command
from etcdpy.commands.ctl.top import report_text, screen_text
from etcdpy.operations.top_report import MemberCount, format_report, report_json
from etcdpy.proto.top_pb2 import TopResponse
from etcdpy.testing.ports import free_ports, keep_reserved
from tests.support.console import PASSWORD, enable_auth
from tests.support.quorum import MixedCluster
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


ODD = "a\x1b[2J\r\nforged\x9b"
SHORT = ("top", "--duration=200ms")
PATIENT = "--command-timeout=30s"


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


@contextmanager
def reading(endpoint, key, **settings):
    def read():
        with Client(endpoint, timeout=30, **settings) as client:
            while not done.is_set():
                client.get(key)

    done = threading.Event()
    thread = threading.Thread(target=read)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def test_a_client_of_another_member_is_named_for_root(ctl, candidate, tmp_path):
    def names_alice():
        report = json.loads(ctl(*command, f"--user=root:{PASSWORD}", "-wjson"))
        assert ["not_counted" in member for member in report["members"]] == [False] * 3
        return [(row["user"], row["method"], row["prefix"]) for row in report["connections"][:1]]

    with MixedCluster(tmp_path, [candidate] * 3, ["--bcrypt-cost=4"]) as cluster:
        first, second, _ = cluster.members
        with Client(first.endpoint, timeout=30) as client:
            enable_auth(client)
        command = (f"--endpoints={first.endpoint}", PATIENT, *SHORT)
        with reading(second.endpoint, "/allowed/team/key", user="alice", password=PASSWORD):
            eventually(lambda: names_alice() == [("alice", "KV/Range", "/allowed/team/")])
        assert "needs a user with the role root" in ctl(*command, f"--user=alice:{PASSWORD}", code=1)


@pytest.mark.release
def test_a_dead_member_is_named(ctl, candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate] * 3, ["--bcrypt-cost=4"]) as cluster:
        first, _, third = cluster.members
        with Client(first.endpoint, timeout=30) as client:
            enable_auth(client)
        cluster.kill(third)
        text = ctl(f"--endpoints={first.endpoint}", *SHORT, f"--user=root:{PASSWORD}")
        assert f"Not counted: {third.name}: {third.url}: " in text


@pytest.mark.release
def test_members_of_etcd_are_named(ctl, candidate, reference, tmp_path):
    with MixedCluster(tmp_path, [reference, candidate]) as cluster:
        text = ctl(f"--endpoints={cluster.members[0].endpoint}", PATIENT, *SHORT)
        assert f"Not counted: {cluster.members[0].name}: it runs etcd" in text
        assert text.count("Not counted") == 1


@pytest.mark.release
def test_a_terminal_is_refreshed_from_outside_the_members_network(ctl, candidate, tmp_path, monkeypatch):
    def show(text):
        screens.append(text)
        if len(screens) == 2:
            raise KeyboardInterrupt

    screens = []
    (port,) = free_ports(1)
    flags = [f"--advertise-client-urls=http://127.0.0.1:{port}"]
    with keep_reserved([port]), Server(candidate, tmp_path, flags) as server:
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        assert "Not counted" not in ctl(f"--endpoints={server.endpoint}", PATIENT, *SHORT)
        monkeypatch.setattr(top, "write", show)
        with pytest.raises(KeyboardInterrupt):
            run_command([f"--endpoints={server.endpoint}", PATIENT, "top"])
    assert all("MEMBER" in screen for screen in screens)


@pytest.mark.release
def test_a_terminal_pauses_while_no_member_counts(ctl, candidate, tmp_path, monkeypatch):
    def show(text):
        steps.append("refused" if top.NEEDS_ROOT in text else "counted")
        if len(steps) == 1:
            enable_auth(client)
        elif len(steps) > 2:
            raise KeyboardInterrupt

    steps = []
    with Server(candidate, tmp_path, ["--bcrypt-cost=4"]) as server, Client(server.endpoint) as client:
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        monkeypatch.setenv("COLUMNS", "300")
        monkeypatch.setattr(top, "write", show)
        monkeypatch.setattr(top, "time", SimpleNamespace(sleep=steps.append))
        with pytest.raises(KeyboardInterrupt):
            run_command([f"--endpoints={server.endpoint}", PATIENT, "top"])
    assert steps == ["counted", "refused", 2, "refused"]


def test_rates_are_summed_and_names_are_text():
    row = {"user": ODD, "address": "10.0.0.1:5", "method": "/etcdserverpb.KV/Put", "prefix": ODD.encode()}
    rows = [
        {**row, "requests": 100, "watchers": 2, "load": 400_000},
        {"prefix": b"\xff", "sent_bytes": 1_000_000, "load": 1_000_000},
    ]
    members = [
        MemberCount(seconds, ODD, TopResponse(seconds=seconds, methods=rows, users=rows, connections=rows))
        for seconds in (1, 4)
    ]
    report = report_json([*members, MemberCount(255, "", ODD)], 10)
    heaviest, second = report["connections"]
    assert (heaviest["prefix"], heaviest["prefix_base64"]) == ("\\xff", "/w==")
    assert (heaviest["sent_bytes_per_second"], round(heaviest["share"], 2)) == (1_250_000, 0.71)
    assert (second["method"], second["requests_per_second"], second["watchers"]) == ("KV/Put", 125, 4)
    for has_borders in (False, True):
        text = report_text(format_report(report), 10, has_borders=has_borders)
        assert "Not counted: ff: " in text
        assert all(line.isprintable() and not line.startswith("forged") for line in text.split("\n"))


def test_the_report_fits_the_screen():
    rows = [{"prefix": b"/%d/" % number, "load": number} for number in range(50)]
    report = report_json([MemberCount(1, "a", TopResponse(seconds=1, prefixes=rows))], 50)
    text = screen_text(format_report(report), 50, 100, 24)
    assert "/49/" in text
    assert 22 <= text.count("\n") <= 24


def test_invalid_arguments_are_reported_without_a_connection(ctl):
    assert "no arguments" in ctl("top", "a", code=128)
    assert "from 100ms to 1h" in ctl("top", "--duration=0s", code=128)
    assert "rows must be from 1 to 250" in ctl("top", "--rows=0", code=128)
    assert ROOT.child("t", by_prefix=True).name == "txn"
