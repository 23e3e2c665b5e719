"""`--force-new-cluster` that stays in a member's settings is reported, and removes no running voter."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.client import Client
from tests.support.programs import clean_environment
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


FORCE = ("--force-new-cluster",)
WARNING = "--force-new-cluster is still set, and the cluster has other members"


def findings(member):
    command = [
        Path(sys.executable).with_name("etcdpyctl"),
        f"--endpoints={member.url}",
        "doctor",
        "-w",
        "json",
    ]
    done = subprocess.run(command, env=clean_environment(), capture_output=True, timeout=60, check=False)
    return [finding["code"] for finding in json.loads(done.stdout)["findings"]]


def forced_and_grown(cluster, kind):
    """Force the only member, keep its flag, and add a second voter without the flag."""
    (first,) = cluster.members
    cluster.stop_member(first)
    cluster.flags = FORCE
    cluster.start_member(first)
    assert WARNING not in first.log_path.read_text()
    cluster.flags = ()
    second = cluster.new_member("second", kind)
    cluster.join(second)
    return first, second


def check_is_refused(member):
    assert member.process.wait(60) == 1
    assert "Remove the flag and start again. To force anyway, delete" in member.log_tail(1)


def test_a_leftover_flag_is_reported_and_refused(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate]) as cluster:
        first, second = forced_and_grown(cluster, candidate)
        eventually(lambda: WARNING in first.log_path.read_text())
        assert "force-flag" in findings(second)
        cluster.kill(first)
        cluster.flags = FORCE
        cluster.launch(first)
        check_is_refused(first)
        cluster.flags = ()
        cluster.start_member(first)
        assert len(cluster._ids()) == 2
        assert not (tmp_path / "m1/member/wal/forced").exists()


def test_a_voter_that_starts_later_is_awaited_and_the_refusal_can_be_overridden(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate]) as cluster:
        first, second = forced_and_grown(cluster, candidate)
        cluster.kill_all()
        cluster.flags = FORCE
        cluster.launch(first)
        eventually(lambda: "waiting for the other voters" in first.log_tail(1))
        cluster.flags = ()
        cluster.launch(second)
        check_is_refused(first)
        Path(json.loads(first.log_tail(1))["error"].rpartition(" delete ")[2]).unlink()
        cluster.flags = FORCE
        cluster.start_member(first)
        assert len(cluster._ids()) == 1


def test_a_member_that_reaches_no_other_voter_is_refused(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate]) as cluster:
        first, second = forced_and_grown(cluster, candidate)
        cluster.stop_member(first)
        cluster.kill(second)
        cluster.flags = FORCE
        cluster.launch(first)
        check_is_refused(first)
        assert "does not respond" in first.log_tail(1)


def test_a_voter_of_etcd_counts(candidate, reference, tmp_path):
    with MixedCluster(tmp_path, [candidate]) as cluster:
        first, _ = forced_and_grown(cluster, reference)
        cluster.kill(first)
        cluster.flags = FORCE
        cluster.launch(first)
        check_is_refused(first)


def test_members_that_all_have_the_flag_refuse_together(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate] * 3, FORCE) as cluster:
        cluster.kill_all()
        for member in cluster.members[:2]:
            cluster.launch(member)
        for member in cluster.members[:2]:
            check_is_refused(member)


def test_the_first_use_works_on_a_copy_of_a_running_cluster(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        original = cluster.members[0]
        with Client(original.endpoint) as client:
            client.put(b"kept", b"1")
        cluster.stop_member(original)
        shutil.copytree(tmp_path / "m1", tmp_path / "copy/m1")
        cluster.start_member(original)
        copy = MixedCluster(tmp_path / "copy", [candidate], FORCE)
        for _ in range(2):  # it is alone at the second start
            with copy, Client(copy.members[0].endpoint) as client:
                assert client.range(b"kept").kvs[0].value == b"1"
        assert len(cluster._ids()) == 3
