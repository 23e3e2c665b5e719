"""A member on Windows that is killed under writers loses no acknowledged write.

Wine 8 sometimes leaves a connection of a killed process open, and a writer with no other member to turn to
would wait on it for ever. So writers reconnect after the kill of a single member. They do not reconnect after
a timeout, which would hide a running member that has stopped reading a connection.
"""

import contextlib
import sys
from pathlib import Path

import pytest

from etcdpy.client import Client, EtcdError
from etcdpy.storage.backend.address_space import FIRST_MAP_BYTES
from etcdpy.testing.cluster import Cluster
from tests.support.pki import Authority
from tests.support.waiting import eventually
from tests.support.writers import Writers

pytestmark = pytest.mark.explore

LARGE_VALUE_BYTES = 1_000_000
SECONDS_MAX = 120


class DyingCluster(Cluster):
    """A cluster whose members can be killed at a step that `dying_member.py` names."""

    def __init__(self, directory, size, flags=()):
        self._order = directory / "order"
        command = (sys.executable, str(Path(__file__).with_name("dying_member.py")), str(self._order))
        super().__init__(directory, size, flags=flags, command=command)

    def kill_at(self, step):
        self._order.write_text(step)

    def wait_for_kill(self, member):
        eventually(lambda: not member.is_running, SECONDS_MAX)
        assert not self._order.exists(), member.log_tail()


def check_logs(cluster):
    for member in cluster.members:
        errors = [
            line for line in member.log_path.read_text("utf-8").splitlines() if '"level":"error"' in line
        ]
        assert not errors


def check_hashes(cluster):
    with cluster.client() as client:
        revision = client.put("last", "").header.revision
    hashes = set()
    for endpoint in cluster.endpoints:
        with Client(endpoint) as client:
            client.get("last")
            hashes.add(client.hash_kv(revision).hash)
    assert len(hashes) == 1


def test_kill_at_any_moment(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        with Writers(4, lambda: cluster.endpoints) as writers:
            for _ in range(3):
                writers.wait_for_progress(30)
                cluster.kill(member)
                writers.reconnect()
                cluster.start_member(member)
        writers.check_history()
    check_logs(cluster)


@pytest.mark.parametrize(
    "step",
    [
        "after copy",
        "before rename db.tmp db.defragmented",
        "after rename db.tmp db.defragmented",
        r"after rename db db\.tmp-\w+",
        "before rename db.defragmented db",
        "after rename db.defragmented db",
    ],
)
def test_kill_during_a_defragmentation(tmp_path, step):
    with DyingCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        with Writers(3, lambda: cluster.endpoints, 5000) as writers:
            writers.wait_for_progress(30)
            with cluster.client() as client:
                client.defragment()
                cluster.kill_at(step)
                with contextlib.suppress(EtcdError):
                    client.defragment()
            cluster.wait_for_kill(member)
            writers.reconnect()
            cluster.start_member(member)
            writers.wait_for_progress(5)
        writers.check_history()
    assert {path.name for path in (tmp_path / "m1/member/snap").glob("db*")} == {"db", "db-lock"}
    check_logs(cluster)


def test_kill_during_a_growth_of_the_map_and_a_rotation_of_the_log(tmp_path):
    with DyingCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        cluster.kill_at("after growth")
        with Writers(2, lambda: cluster.endpoints, LARGE_VALUE_BYTES) as writers:
            for next_step in (r"before rename 0\.tmp .*\.wal", r"after rename 0\.tmp .*\.wal"):
                cluster.wait_for_kill(member)
                writers.reconnect()
                cluster.kill_at(next_step)
                cluster.launch(member)
            cluster.wait_for_kill(member)
            writers.reconnect()
            cluster.start_member(member)
            writers.wait_for_progress(2)
        writers.check_history()
    assert len(list((tmp_path / "m1/member/wal").glob("*.wal"))) >= 2
    assert (tmp_path / "m1/member/snap/db").stat().st_size > FIRST_MAP_BYTES
    check_logs(cluster)


@pytest.mark.parametrize(
    "step",
    [
        r"before rename tmp\.\w+\.snap\.db \w+\.snap\.db",
        r"after rename tmp\.\w+\.snap\.db \w+\.snap\.db",
        r"before rename \w+\.snap\.db db",
        r"after rename \w+\.snap\.db db",
    ],
)
def test_kill_during_the_installation_of_a_snapshot(tmp_path, step):
    flags = ("--snapshot-count=20", "--snapshot-catchup-entries=5", "--max-wals=1")
    with DyingCluster(tmp_path, 3, flags) as cluster:
        member = cluster.followers()[0]
        with Writers(3, lambda: cluster.endpoints, 20_000) as writers:
            cluster.kill(member)
            writers.wait_for_progress(60)
            cluster.kill_at(step)
            cluster.launch(member)
            cluster.wait_for_kill(member)
            cluster.start_member(member)
            writers.wait_for_progress(5)
        writers.check_history()
        check_hashes(cluster)
    check_logs(cluster)


def test_three_members_with_peer_tls_fail_over(tmp_path):
    authority = Authority(tmp_path / "pki")
    cluster = Cluster(tmp_path, 3, flags=authority.peer_flags(authority.member()))
    for member in cluster.members:
        member.peer_scheme = "https"
    with cluster:
        with Writers(3, lambda: cluster.endpoints) as writers:
            for _ in range(2):
                writers.wait_for_progress(10)
                leader = cluster.leader()
                cluster.kill(leader)
                writers.wait_for_progress(10)
                cluster.start_member(leader)
        writers.check_history()
        check_hashes(cluster)
        assert [cluster.stop_member(member) for member in cluster.members] == [0, 0, 0]
    check_logs(cluster)
