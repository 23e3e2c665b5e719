"""Empty members stop beside a restored one, and every way of restoring ends with a working client."""

import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcdpy.client import Client
from etcdpy.testing.ports import free_ports
from tests.cluster.replaced_data import move_data, restore
from tests.support.application import Application
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


RAISED = ("--bump-revision=1000000", "--mark-compacted")
NO_DELAY = ("--strict-reconfig-check=false",)


@contextmanager
def recovery(candidate, directory):
    """Yield a running cluster and a snapshot that lacks its last write. Check the client afterwards."""
    file = directory / "saved.db"
    with (
        MixedCluster(directory, [candidate] * 3, NO_DELAY) as cluster,
        Application(cluster.endpoints) as client,
    ):
        saved = client.stored()
        cluster.check_equal_data(1)
        client.client.save_snapshot(file)
        client.write()
        yield cluster, file
        for member in cluster.members:
            cluster.wait_ready(member)
        assert client.stored() == saved
        client.check()
        hashes = set()
        for member in cluster.members:
            with Client(member.endpoint, timeout=60) as direct:
                hashes.add(direct.hash_kv(direct.get("any").header.revision).hash)
        assert len(hashes) == 1


def lose_all(cluster):
    cluster.kill_all()
    move_data(cluster.members, "", ".old")


def check_stops(cluster, member):
    member.log_path.write_text("")
    cluster.launch(member)
    eventually(lambda: not member.is_running)
    log = member.log_path.read_text()
    assert member.process.poll() == 1, log
    assert all(words in log for words in ("has restored data", "restore the same backup", "--join")), log
    assert "Traceback" not in log


def launch_restored(cluster, member, file, *flags):
    restore(cluster, member, file, *RAISED, *flags)
    member.log_path.write_text("")
    cluster.launch(member)
    eventually(lambda: "now serving peer" in member.log_path.read_text())


def join(cluster, member):
    shutil.rmtree(cluster.directory / member.name, ignore_errors=True)
    cluster.flags = (*NO_DELAY, f"--join={cluster.members[0].url}")
    cluster.start_member(member)
    cluster.flags = NO_DELAY


@pytest.mark.parametrize("caller", ["restored", "empty"])
def test_an_empty_member_stops_whichever_side_connects(candidate, tmp_path, caller):
    file = tmp_path / "saved.db"
    with MixedCluster(tmp_path, [candidate]) as cluster:
        (first,) = cluster.members
        assert cluster.ctl("snapshot", "save", str(file))
        lose_all(cluster)
        empty = cluster.new_member("empty", candidate)
        cluster.members.append(empty)
        cluster._founders.append(empty)
        if caller == "restored":
            cluster.peer_listen_ports[first.name] = free_ports(1)[0]
            launch_restored(cluster, first, file)
        else:  # alone, and so with another cluster id
            launch_restored(cluster, first, file, f"--initial-cluster={first.name}={first.peer_url}")
        check_stops(cluster, empty)
        assert first.is_running


def test_both_ways_on_after_a_partial_restore(candidate, tmp_path):
    with recovery(candidate, tmp_path) as (cluster, file):
        first, second, third = cluster.members
        lose_all(cluster)
        launch_restored(cluster, first, file)
        for member in (second, third, second):
            check_stops(cluster, member)
        shutil.rmtree(tmp_path / second.name / "member")
        launch_restored(cluster, second, file)
        cluster.wait_ready(second)
        check_stops(cluster, third)
        join(cluster, third)


@pytest.mark.parametrize("is_rolling", [False, True], ids=["all stopped", "rolling"])
def test_each_member_is_restored(candidate, tmp_path, is_rolling):
    with recovery(candidate, tmp_path) as (cluster, file):
        if not is_rolling:
            cluster.kill_all()
        for member in cluster.members:
            cluster.kill(member)
            move_data([member], "", ".old")
            launch_restored(cluster, member, file)


def test_one_member_is_restored_and_the_others_join(candidate, tmp_path):
    with recovery(candidate, tmp_path) as (cluster, file):
        first, second, third = cluster.members
        lose_all(cluster)
        launch_restored(cluster, first, file, f"--initial-cluster={first.name}={first.peer_url}")
        cluster.wait_ready(first)
        join(cluster, second)
        with Client(first.endpoint, timeout=60) as client:
            client.member_add([third.peer_url])
        cluster.flags = (*NO_DELAY, "--initial-cluster-state=existing")
        eventually(lambda: third.peer_url in cluster.ctl("member", "list", members=[second]))
        cluster.start_member(third)


@pytest.mark.parametrize("count", [2, 3])
def test_members_are_restored_by_etcdutl(candidate, reference, tmp_path, count):
    etcdutl, etcdpyutl = (
        Path(reference.command[0]).with_name("etcdutl"),
        Path(sys.executable).with_name("etcdpyutl"),
    )
    with recovery(candidate, tmp_path) as (cluster, file):
        lose_all(cluster)
        for member in cluster.members[count:]:
            launch_restored(cluster, member, file)
        for member in cluster.members[:count]:
            names = ("--name=", "--initial-cluster=", "--initial-advertise-peer-urls=")
            flags = [flag for flag in cluster._arguments(member) if flag.startswith(names)]
            data = tmp_path / member.name
            for command in (
                [etcdutl, "snapshot", "restore", file, f"--data-dir={data}.go", *flags, *RAISED],
                [etcdpyutl, "import", f"--from={data}.go", f"--data-dir={data}"],
            ):
                subprocess.run(command, check=True, capture_output=True, timeout=60)
            cluster.launch(member)
