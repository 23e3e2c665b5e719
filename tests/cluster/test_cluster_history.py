"""Data of two clusters that were bootstrapped or restored with the same flags is never merged."""

import re
import shutil

import pytest

from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.testing.ports import free_ports
from tests.cluster.replaced_data import move_data, restore
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


EARLY_SNAPSHOTS = ("--snapshot-count=5", "--snapshot-catchup-entries=1")


def history_id(member):
    found = re.search(r'etcdpy_history_info\{history_id="(\w+)"', fetch(member.endpoint, "/metrics").text)
    return found and found[1]


def history_ids(cluster):
    return {history_id(member) for member in cluster.running()}


def write(member, prefix, count):
    with Client(member.endpoint) as client:
        for number in range(count):
            client.put(b"%b%d" % (prefix, number), b"v")


def check_refused(cluster, member, reason="HISTORY MISMATCH"):
    """Start a member, and check that it says why it is not ready, and keeps running."""
    metrics, flags = f"127.0.0.1:{free_ports(1)[0]}", cluster.flags
    cluster.flags = (*flags, f"--listen-metrics-urls=http://{metrics}")
    cluster.launch(member)
    cluster.flags = flags
    eventually(lambda: reason in fetch(metrics, "/health").text)
    eventually(lambda: len(parse_metrics(fetch(metrics, "/metrics").text).foreign_peers) == 2)
    ready = fetch(metrics, "/readyz")
    assert ready.status == 503
    assert "another history" in ready.text
    eventually(lambda: "history ID mismatch" in member.log_tail())  # another thread writes the log
    own_id = parse_metrics(fetch(metrics, "/metrics").text).member_id
    other = next(one for one in cluster.running() if one is not member)
    eventually(lambda: parse_metrics(fetch(other.endpoint, "/metrics").text).foreign_peers == {own_id})
    assert member.is_running
    cluster.kill(member)


def test_an_old_volume_is_refused_after_the_cluster_was_bootstrapped_again(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        first, second, _ = cluster.members
        write(first, b"old", 3)
        (old_id,) = history_ids(cluster)
        cluster.kill_all()
        move_data(cluster.members, "", ".old")
        cluster.start_all()
        write(first, b"new", 6)
        (new_id,) = history_ids(cluster)
        assert None is not old_id != new_id is not None
        cluster.stop_member(first)
        move_data([first], "", ".new")
        move_data([first], ".old", "")
        check_refused(cluster, first)
        write(second, b"more", 1)

        # Its data is intact, and a forced cluster continues the history.
        cluster.kill_all()
        cluster.flags = ("--force-new-cluster",)
        cluster.start_member(first)
        assert history_id(first) == old_id
        eventually(lambda: "restart all clients" in first.log_path.read_text())
        with Client(first.endpoint) as client:
            assert [pair.key for pair in client.range(b"a", range_end=b"z").kvs] == [
                b"old0",
                b"old1",
                b"old2",
            ]


def save_and_diverge(cluster, file):
    write(cluster.members[0], b"saved", 1)
    assert cluster.ctl("snapshot", "save", str(file), members=cluster.members[:1])
    write(cluster.members[0], b"later", 1)


def test_a_restored_member_is_refused_by_the_cluster_from_before_the_restore(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        first, second, _ = cluster.members
        save_and_diverge(cluster, tmp_path / "saved.db")
        cluster.stop_member(first)
        move_data([first], "", ".old")
        restore(cluster, first, tmp_path / "saved.db")
        check_refused(cluster, first)
        assert "this member was restored" in first.log_path.read_text()
        eventually(lambda: "the peer was restored" in second.log_path.read_text())

        # It is also refused if it has lost its database, and waits for a repair.
        (tmp_path / first.name / "member/snap/db").unlink()
        check_refused(cluster, first, "DAMAGED")
        move_data([first], "", ".restored")
        move_data([first], ".old", "")
        cluster.start_member(first)
        cluster.check_equal_data(1)


@pytest.mark.parametrize("has_id", [True, False], ids=["with an id", "without an id"])
def test_an_old_member_that_still_runs_does_not_undo_a_restore(candidate, tmp_path, has_id):
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        *restored, old = cluster.members
        save_and_diverge(cluster, tmp_path / "saved.db")
        if not has_id:
            cluster.stop_member(old)
            (tmp_path / old.name / "member/wal/history").unlink()
            cluster.start_member(old)
        for member in restored:
            cluster.kill(member)
        move_data(restored, "", ".old")
        for member in restored:
            restore(cluster, member, tmp_path / "saved.db")
            cluster.launch(member)
        for member in restored:
            cluster.wait_ready(member)
        write(restored[0], b"new", 1)
        eventually(lambda: "HISTORY MISMATCH" in fetch(old.endpoint, "/health").text)
        for member in restored:
            assert len(parse_metrics(fetch(member.endpoint, "/metrics").text).foreign_peers) == 1
            with Client(member.endpoint) as client:
                assert [pair.key for pair in client.range(b"a", range_end=b"z").kvs] == [b"new0", b"saved0"]


@pytest.mark.parametrize("flags", [(), EARLY_SNAPSHOTS], ids=["log", "snapshot"])
def test_a_restore_begins_a_new_history_that_a_late_member_shares(candidate, tmp_path, flags):
    with MixedCluster(tmp_path, [candidate] * 3, flags) as cluster:
        *early, late = cluster.members
        (old_id,) = history_ids(cluster)
        assert cluster.ctl("snapshot", "save", str(tmp_path / "saved.db"), members=[late])
        cluster.kill_all()
        move_data(cluster.members, "", ".old")
        for member in early:
            restore(cluster, member, tmp_path / "saved.db")
            # As if the restored files had been copied over the old ones.
            shutil.copy(
                tmp_path / f"{member.name}.old/member/wal/history", tmp_path / member.name / "member/wal"
            )
            cluster.launch(member)
        for member in early:
            cluster.wait_ready(member)
        write(early[0], b"key", 20)
        move_data([late], ".old", "")
        check_refused(cluster, late)
        move_data([late], "", ".old")
        restore(cluster, late, tmp_path / "saved.db")
        cluster.start_member(late)
        assert ("applied snapshot" in late.log_path.read_text()) == bool(flags)
        (new_id,) = history_ids(cluster)
        assert new_id not in (None, old_id)
        cluster.check_equal_data(1)


@pytest.mark.parametrize(
    "flags",
    [pytest.param((), id="log", marks=pytest.mark.release), pytest.param(EARLY_SNAPSHOTS, id="snapshot")],
)
def test_a_member_that_joins_gets_the_id_and_an_upgraded_one_has_none(candidate, tmp_path, flags):
    with MixedCluster(tmp_path, [candidate], flags) as cluster:
        (first,) = cluster.members
        write(first, b"key", 20)
        known = history_id(first)
        joiner = cluster.new_member("joiner", candidate)
        cluster.join(joiner, learner=True)
        assert ("applied snapshot" in joiner.log_path.read_text()) == bool(flags)
        assert history_id(joiner) == known is not None
        cluster.stop_member(joiner)
        (tmp_path / "joiner/member/wal/history").unlink()  # as in a directory of an earlier release
        cluster.start_member(joiner)
        assert history_id(joiner) is None
        write(first, b"more", 1)
        cluster.wait_for_revision(22)


def test_a_member_that_joins_a_restored_cluster_gets_the_origin(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate]) as cluster:
        (first,) = cluster.members
        save_and_diverge(cluster, tmp_path / "saved.db")
        cluster.stop_member(first)
        move_data([first], "", ".old")
        restore(cluster, first, tmp_path / "saved.db")
        cluster.start_member(first)
        cluster.join(cluster.new_member("joiner", candidate), learner=True)
        own, passed_on = (tmp_path / name / "member/wal/origin" for name in (first.name, "joiner"))
        assert own.read_bytes() == passed_on.read_bytes()


def test_an_id_without_its_log_is_discarded(candidate, tmp_path):
    with MixedCluster(tmp_path, [candidate]) as cluster:
        (member,) = cluster.members
        old_id = history_id(member)
        cluster.stop_member(member)
        for path in [*tmp_path.glob("m1/member/wal/*.wal"), *tmp_path.glob("m1/member/snap/*")]:
            path.unlink()
        cluster.start_member(member)
        assert history_id(member) not in (None, old_id)
