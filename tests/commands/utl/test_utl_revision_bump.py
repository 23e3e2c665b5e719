"""A restore begins above the revisions that watchers have seen."""

import json
import shutil
import sys

import pytest

from etcdpy.client import Client
from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.main import main as etcdpyctl
from etcdpy.commands.utl import revision_bump
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.commands.utl.revision_bump import REVISION_MARGIN, Bump
from tests.support.backups import sample_snapshot
from tests.support.server import Server

SEVERAL = "--initial-cluster=default=http://localhost:2380,other=http://localhost:2381"


@pytest.fixture
def file(utl):
    (utl.directory / "file").write_bytes(sample_snapshot())
    return str(utl.directory / "file")


def revision_of(utl, path):
    return json.loads(utl.run_ok("snapshot", "status", path, "-w", "json"))["revision"]


def database(utl, name):
    return utl.directory / name / "member/snap/db"


@pytest.mark.cluster
@pytest.mark.parametrize("command", ["snapshot restore", "recover"])
def test_a_watcher_learns_of_each_restore(candidate, utl, command):
    server = Server(candidate, utl.directory)
    peer = f"http://127.0.0.1:{server.peer_port}"
    flags = (f"--data-dir={server.data_directory}", f"--initial-cluster=default={peer}")
    flags += (f"--initial-advertise-peer-urls={peer}",)

    def save_and_write(client, name):
        client.save_snapshot(utl.directory / name)
        return max(client.put("key", "lost").header.revision for _ in range(3))

    with server, Client(server.endpoint, timeout=30) as client:
        client.put("key", "saved")
        seen = save_and_write(client, "0")
    # The same snapshot twice, then one of a restored cluster twice, and then the first again.
    for number, source in enumerate("00220", 1):
        shutil.rmtree(server.data_directory)
        utl.run_ok(*command.split(), source, *flags)
        with server, Client(server.endpoint, timeout=30) as client:
            assert client.get("key").value == b"saved"
            assert client.get("key").header.revision > seen
            with pytest.raises(CompactedError), client.watch("key", start_revision=seen + 1) as watch:
                next(iter(watch))
            seen = save_and_write(client, str(number))


@pytest.mark.parametrize("command", ["recover", "salvage"])
def test_a_directory_is_recovered_above_earlier_restores_that_left_no_trace(utl, file, command):
    utl.run_ok("snapshot", "restore", file, "--data-dir=old", "--bump-revision=0")
    utl.run_ok("snapshot", "restore", file, "--data-dir=0")
    for target in "12":
        utl.run_ok(command, "old", f"--data-dir={target}")
    first, second, third = (revision_of(utl, database(utl, name)) for name in "012")
    assert first < second < third


@pytest.mark.parametrize("now_s", [0, 1_800_000_000])
def test_a_snapshot_that_is_ahead_of_the_clock_gets_the_margin(monkeypatch, now_s):
    monkeypatch.setattr(revision_bump.time, "time_ns", lambda: now_s * 10**9)
    assert Bump.by_clock().apply_to(10**15) == 10**15 + REVISION_MARGIN


@pytest.mark.parametrize("members", [(), (SEVERAL,)])
def test_zero_keeps_the_revision(utl, file, members):
    utl.run_ok("snapshot", "restore", file, "--data-dir=new", "--bump-revision=0", *members)
    assert revision_of(utl, database(utl, "new")) == revision_of(utl, file)


def test_several_members_need_the_flag(utl, file):
    done = utl.run("snapshot", "restore", file, "--data-dir=new", SEVERAL)
    assert (done.code, "needs --bump-revision" in done.error_text) == (128, True)
    assert etcdpyctl(["snapshot", "restore", file, f"--data-dir={utl.directory}/new", SEVERAL]) == 128
    assert not (utl.directory / "new").exists()
    utl.run_ok(
        "snapshot", "restore", file, "--data-dir=new", SEVERAL, "--bump-revision=9", "--mark-compacted"
    )
    assert revision_of(utl, database(utl, "new")) == revision_of(utl, file) + 9


@pytest.mark.parametrize("name", ["etcdutl", "etcdctl"])
def test_a_link_bumps_one_member_and_restores_several_as_etcd_does(utl, file, monkeypatch, capsys, name):
    def restore(target, *flags):
        words = ["snapshot", "restore", file, f"--data-dir={utl.directory / target}", *flags]
        assert (etcdpyctl if name == "etcdctl" else etcdpyutl)(words) == 0
        return revision_of(utl, database(utl, target)) - revision_of(utl, file)

    monkeypatch.setattr(sys, "argv", [f"/usr/local/bin/{name}"])
    assert restore("one") >= REVISION_MARGIN
    assert restore("several", SEVERAL) == 0
    assert "watchers would miss writes" in capsys.readouterr().err
