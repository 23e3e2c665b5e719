"""Clusters of etcd 3.5.1, 3.6, 3.7 and etcdpy: replication, snapshots, leases, learners, crashes."""

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster
from tests.support.releases import (
    OLD,
    OURS,
    kinds_of,
    lowest_version,
    mix,
    wait_for_version,
    with_corruption_checks,
)
from tests.support.waiting import eventually
from tests.support.writers import Writers

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


# etcd keeps 5000 entries behind a raft snapshot. It sends a snapshot only to members that need older entries.
CATCH_UP_ENTRIES = 5000
FREQUENT_SNAPSHOTS = ("--snapshot-count=100", "--strict-reconfig-check=false")
LARGE_VALUE = 1_400_000
ALL_RELEASES = "3.7 3.6 3.5 ours ours"


def write_history(client: Client, entries: int) -> int:
    """Write keys with and without a lease, delete some and compact. Return the id of the lease."""
    lease = client.ask(pb.LeaseGrantRequest(TTL=600), pb.LeaseGrantResponse).ID
    with ThreadPoolExecutor(16) as pool:
        list(
            pool.map(
                lambda number: client.put(
                    b"key-%d" % (number % 37), b"v" * number, lease=lease if number % 5 == 0 else 0
                ),
                range(entries),
            )
        )
    client.put(b"long" * 500, b"a key longer than LMDB allows")
    client.delete(b"key-10", b"key-15")
    client.ask(pb.CompactionRequest(revision=client.revision() - 20, physical=True), pb.CompactionResponse)
    return int(lease)


def check_no_alarm(cluster: MixedCluster) -> None:
    """Check that no member has detected corrupt data."""
    assert cluster.ctl("alarm", "list") == ""


@pytest.mark.parametrize(
    "releases",
    [
        mix("3.7 3.7 ours"),
        mix("3.6 3.5 ours"),
        mix("3.7 3.5.1 ours", slow=True),
        mix("3.6 ours ours", slow=True),
        mix("3.5.1 3.5.1 ours", slow=True),
        mix(ALL_RELEASES, slow=True),
    ],
)
def test_every_member_leads_in_turn_under_load(tmp_path: Path, releases: str) -> None:
    with MixedCluster(tmp_path, with_corruption_checks(kinds_of(releases))) as cluster:
        with Writers(5, lambda: cluster.endpoints) as writers:
            for target in cluster.members:
                cluster.move_leader(target)
                writers.wait_for_progress(10)
        writers.check_history()
        cluster.check_equal_data()
        # The last leader is a member of etcdpy, so all members know the version, that of the oldest one.
        eventually(lambda: set(cluster.versions()) == {lowest_version(releases)})
        # The hashes are equal after a compaction, too.
        with Client(cluster.members[0].endpoint) as client:
            revision = client.revision()
            client.ask(pb.CompactionRequest(revision=revision - 5, physical=True), pb.CompactionResponse)
        eventually(lambda: len(cluster.hashes(revision)) == 1)
        check_no_alarm(cluster)


@pytest.mark.release
@pytest.mark.parametrize("releases", [mix("3.7 3.5 ours"), mix(ALL_RELEASES, slow=True)])
def test_large_values_are_replicated(tmp_path: Path, releases: str) -> None:
    with MixedCluster(tmp_path, with_corruption_checks(kinds_of(releases))) as cluster:
        with Writers(2, lambda: cluster.endpoints, LARGE_VALUE) as writers:
            for target in cluster.members:
                cluster.move_leader(target)
                writers.wait_for_progress(2)
        cluster.check_equal_data()
        check_no_alarm(cluster)


@pytest.mark.release
@pytest.mark.parametrize(
    "releases",
    [mix("3.7 3.6 ours"), mix("3.7 3.5.1 ours", slow=True), mix("3.7 3.6 3.5.1 ours ours", slow=True)],
)
def test_members_are_killed_in_turn_under_load(tmp_path: Path, releases: str) -> None:
    """Each member is killed once as the leader and once as a follower, and comes back."""
    with MixedCluster(tmp_path, with_corruption_checks(kinds_of(releases))) as cluster:
        with Writers(5, lambda: cluster.endpoints) as writers:
            for victim, release in zip(cluster.members, releases.split(), strict=True):
                # etcd 3.5.0 to 3.5.2 lose applied writes of their database when they are killed under load.
                stop = cluster.stop_member if release == OLD else cluster.kill
                for leads in (True, False):
                    other = cluster.members[cluster.members.index(victim) - 1]
                    cluster.move_leader(victim if leads else other)
                    writers.wait_for_progress(2)
                    stop(victim)
                    writers.wait_for_progress(2)
                    cluster.start_member(victim)
        writers.check_history()
        cluster.check_equal_data()
        check_no_alarm(cluster)


@pytest.mark.release
@pytest.mark.parametrize("releases", [mix("3.7 ours ours"), mix("3.5.1 3.6 ours", slow=True)])
def test_leases_are_renewed_at_every_member_under_every_leader(tmp_path: Path, releases: str) -> None:
    with MixedCluster(tmp_path, kinds_of(releases)) as cluster:
        with Client(cluster.members[0].endpoint) as client:
            lease = client.ask(pb.LeaseGrantRequest(TTL=60), pb.LeaseGrantResponse).ID
            client.put(b"leased", b"x", lease=lease)
        for leader in cluster.members:
            cluster.move_leader(leader)
            for member in cluster.members:
                with Client(member.endpoint) as client:
                    kept = client.keep_alive(lease)
                    assert isinstance(kept, pb.LeaseKeepAliveResponse)
                    assert kept.TTL == 60
                    left = client.ask(
                        pb.LeaseTimeToLiveRequest(ID=lease, keys=True), pb.LeaseTimeToLiveResponse
                    )
                    assert left.TTL > 50
                    assert list(left.keys) == [b"leased"]
        with Client(cluster.members[-1].endpoint) as client:
            client.ask(pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse)
        cluster.check_equal_data()


@pytest.mark.release
@pytest.mark.parametrize(
    ("releases", "newcomer"),
    [
        mix("3.7", OURS),
        mix("3.6 3.6 3.6", OURS, slow=True),
        mix("3.5 3.5 3.5", OURS, slow=True),
        mix("3.5.1 3.5.1 3.5.1", OURS, slow=True),
        mix("ours ours", "3.7"),
        mix("ours ours 3.6", "3.6", slow=True),
        mix("ours ours 3.5", "3.5", slow=True),
        mix("ours ours 3.5.1", "3.5.1", slow=True),
        mix("ours ours 3.5.1", "3.7", slow=True),
    ],
)
def test_new_member_catches_up_by_snapshot(tmp_path: Path, releases: str, newcomer: str) -> None:
    """The first member is the leader and sends its snapshot to the new member."""
    with MixedCluster(tmp_path, kinds_of(releases), FREQUENT_SNAPSHOTS) as cluster:
        wait_for_version(cluster, releases)
        sender = cluster.members[0]
        cluster.move_leader(sender)
        with Client(sender.endpoint) as client:
            lease = write_history(client, CATCH_UP_ENTRIES + 300)
        member = cluster.new_member("newcomer", kinds_of(newcomer)[0])
        cluster.join(member)
        cluster.check_equal_data()
        assert "sent database snapshot" in sender.log_path.read_text()
        assert "applied snapshot" in member.log_path.read_text()
        # The new member has the leases, too, and can restart from the data of the snapshot.
        cluster.kill(member)
        cluster.start_member(member)
        cluster.move_leader(member)
        with Client(member.endpoint) as client:
            left = client.ask(pb.LeaseTimeToLiveRequest(ID=lease, keys=True), pb.LeaseTimeToLiveResponse)
            assert len(left.keys) > 0
            client.put(b"after", b"restart")
        cluster.check_equal_data()


@pytest.mark.release
@pytest.mark.parametrize(
    ("releases", "learners"),
    [
        mix("3.7 ours", "ours"),
        mix("3.7 ours", "3.7", slow=True),
        mix("3.5.1 3.7 ours", "3.7 3.6 3.5.1 ours", slow=True),
    ],
)
def test_learners_of_each_kind_are_promoted(tmp_path: Path, releases: str, learners: str) -> None:
    """Every learner catches up under load, is promoted by each kind of leader, and leads."""
    flags = ("--strict-reconfig-check=false",)
    with MixedCluster(tmp_path, kinds_of(releases), flags) as cluster:
        wait_for_version(cluster, releases)
        founders = list(cluster.members)
        with Writers(3, lambda: [member.endpoint for member in founders]) as writers:
            for leader in founders:
                for number, kind in enumerate(kinds_of(learners)):
                    cluster.move_leader(leader)
                    learner = cluster.new_member(f"{leader.name}-{number}", kind)
                    cluster.join(learner, learner=True)
                    assert cluster.status(learner).isLearner
                    cluster.promote(learner)
                    eventually(lambda learner=learner: not cluster.status(learner).isLearner)  # type: ignore[misc]
                    cluster.move_leader(learner)
                    writers.wait_for_progress(3)
                    cluster.check_equal_data()
                    cluster.move_leader(leader)
                    cluster.remove_member(learner)
        writers.check_history()


@pytest.mark.release
@pytest.mark.parametrize(
    ("releases", "revisions"),
    [mix("3.7 3.7 ours", 1), mix("3.6 3.6 ours", 2, slow=True), mix("3.5.1 3.5.1 ours", 2, slow=True)],
)
def test_txn_with_a_range_at_a_compacted_revision_is_refused(
    tmp_path: Path, releases: str, revisions: int
) -> None:
    """The Txn is refused. Members of 3.5 and 3.6 refuse it only if they received it from the client.

    Otherwise they skip the range, because its result is not needed, and apply the put.
    """
    with MixedCluster(tmp_path, kinds_of(releases)) as cluster:
        with Client(cluster.members[0].endpoint) as client:
            compacted = client.put(b"k").header.revision
            newest = client.put(b"k").header.revision
            client.ask(pb.CompactionRequest(revision=newest), pb.CompactionResponse)
            put = pb.RequestOp(request_put=pb.PutRequest(key=b"new"))
            read = pb.RequestOp(request_range=pb.RangeRequest(key=b"k", revision=compacted))
            outcome = client.outcome(pb.TxnRequest(success=[put, read]))
            assert outcome == Refusal(
                "OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted"
            )
            client.put(b"after")
        cluster.wait_for_revision(newest + 1)
        found = set()
        for member in cluster.members:
            with Client(member.endpoint) as client:
                found.add(client.revision())
        assert len(found) == revisions
