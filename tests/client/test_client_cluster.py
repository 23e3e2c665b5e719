"""Membership and maintenance through both clients, on one and on three members of etcd and etcdpy."""

import subprocess
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.client import (
    Alarm,
    Client,
    EtcdError,
    FailedPrecondition,
    FutureRevision,
    InvalidArgument,
    NoSpace,
    NotFound,
    prefix,
    rpcs,
)
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.support.programs import reference_program

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.testing.servers import Cluster, Servers
    from tests.client.conftest import Connect

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def cluster(either_servers: Servers) -> Iterator[Cluster]:
    with either_servers.cluster(3) as cluster:
        cluster.leader()
        yield cluster


@pytest.fixture
def cluster_client(cluster: Cluster, connect: Connect) -> Client:
    """A client with the endpoints of all three members, which are running."""
    for member in cluster.members:
        if not member.is_running:
            cluster.start_member(member)
    cluster.leader()
    return connect(cluster.endpoints)


# One member.


def test_status_and_hash_describe_the_store(client: Client) -> None:
    revision = client.put("k", "v").header.revision
    status = client.status()
    assert status.header.revision == revision
    assert status.version.startswith("3.")
    assert status.leader == status.header.member_id
    assert 0 < status.db_size_in_use <= status.db_size
    assert 0 < status.raft_applied_index <= status.raft_index
    assert status.raft_term >= 2
    assert (status.is_learner, status.errors) == (False, [])
    before, now = client.hash_kv(revision - 1), client.hash_kv()
    assert before.hash != now.hash
    assert client.hash_kv(revision).hash == now.hash
    with pytest.raises(FutureRevision):
        client.hash_kv(revision + 1)


def test_defragment_shrinks_the_database(client: Client) -> None:
    for number in range(20):
        client.put(f"big/{number}", b"x" * 200_000)
    client.compact(client.delete(prefix("big/")).header.revision, physical=True)
    client.defragment()
    assert client.status().db_size < 2_000_000


def test_etcdutl_restores_the_snapshot(client: Client, tmp_path: Path) -> None:
    client.put("k", "v")
    pieces = b"".join(client.snapshot())
    path = tmp_path / "snapshot.db"
    assert client.save_snapshot(path) == path.stat().st_size
    assert path.stat().st_mode & 0o777 == 0o600
    assert len(pieces) % 512 == 32
    command = [
        reference_program("etcdutl"),
        "snapshot",
        "restore",
        str(path),
        f"--data-dir={tmp_path / 'restored'}",
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert not list(tmp_path.glob("*.part"))


def test_saving_a_snapshot_to_a_missing_directory_fails(client: Client, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        client.save_snapshot(tmp_path / "none" / "snapshot.db")


def test_nospace_alarm_refuses_writes_until_it_is_disarmed(client: Client) -> None:
    member_id = client.status().header.member_id
    assert (client.alarms(), client.disarm()) == ([], [])
    request = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=pb.NOSPACE)
    client.call(rpcs.ALARM, request)
    assert client.alarms() == [Alarm(member_id, "nospace")]
    with pytest.raises(NoSpace) as caught:
        client.put("k", "v")
    assert caught.value.maybe_applied  # the write that raises the alarm gets the same error, and is applied
    assert client.disarm(Alarm(member_id + 1, "nospace")) == []
    assert client.disarm() == [Alarm(member_id, "nospace")]
    client.put("k", "v")


def test_downgrade_target_is_validated(client: Client) -> None:
    major, minor, _ = client.status().version.split(".")
    cluster_version = client.downgrade("validate", f"{major}.{int(minor) - 1}")
    assert cluster_version.startswith(f"{major}.{minor}")
    for version, text in (
        (f"{major}.{minor}", "etcdserver: invalid downgrade target version"),
        ("yesterday", "etcdserver: wrong downgrade target version format"),
    ):
        with pytest.raises(InvalidArgument) as caught:
            client.downgrade("validate", version)
        assert caught.value.text == text
    if minor == "5":
        with pytest.raises(EtcdError, match="etcdserver: no inflight downgrade job"):
            client.downgrade("cancel")
    else:
        assert client.downgrade("cancel") == cluster_version


def finish_membership_change(client: Client) -> None:
    """Write a key, so that the last membership change is complete. Until then etcd ignores the next one."""
    client.put("k", "v")


def test_learner_is_added_updated_and_removed(client: Client) -> None:
    (alone,) = client.member_list()
    assert alone == client.member_list(linearizable=False)[0]
    assert (bool(alone.name), alone.is_learner) == (True, False)
    assert (len(alone.client_urls), len(alone.peer_urls)) == (1, 1)
    # A member id is a hash of the URLs and the time in seconds: the same URLs could give the same id.
    peer, moved = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    learner = client.member_add([peer], learner=True)
    assert (learner.name, learner.peer_urls, learner.is_learner) == ("", [peer], True)
    finish_membership_change(client)
    with pytest.raises(FailedPrecondition, match="too many learner members in cluster"):
        client.member_add([moved], learner=True)
    finish_membership_change(client)
    with pytest.raises(FailedPrecondition, match="can only promote a learner member which is in sync"):
        client.member_promote(learner.id)
    finish_membership_change(client)
    after = client.member_update(learner.id, [moved])
    assert {one.id: one.peer_urls for one in after} == {alone.id: alone.peer_urls, learner.id: [moved]}
    finish_membership_change(client)
    assert client.member_remove(learner.id) == [alone]
    finish_membership_change(client)
    with pytest.raises(NotFound, match="member not found"):
        client.member_remove(learner.id)
    with pytest.raises(InvalidArgument):
        client.member_add(["not a url"])
    assert client.sync_endpoints() == tuple(alone.client_urls)
    client.put("k", "v")


def test_leadership_of_a_single_member_cannot_be_moved(client: Client) -> None:
    with pytest.raises(FailedPrecondition) as caught:
        client.move_leader(1)
    assert caught.value.text == "etcdserver: bad leader transferee"


# Three members.


def test_move_leader_is_sent_to_the_leader(cluster: Cluster, cluster_client: Client) -> None:
    follower = cluster.followers()[0]
    target = cluster_client.at(follower.endpoint).status().header.member_id
    cluster_client.move_leader(target)
    assert cluster.leader() is follower
    with pytest.raises(FailedPrecondition, match="etcdserver: not leader"):
        cluster_client.at(cluster.followers()[0].endpoint).move_leader(target)


def test_calls_can_be_sent_to_each_member(cluster: Cluster, cluster_client: Client) -> None:
    revision = cluster_client.put("k", "v").header.revision
    clients = [cluster_client.at(endpoint) for endpoint in cluster.endpoints]
    assert len({one.status().header.member_id for one in clients}) == 3
    assert {one.get("k").header.revision for one in clients} == {revision}
    assert len({one.hash_kv(revision).hash for one in clients}) == 1


def test_sync_endpoints_finds_all_members(cluster: Cluster, cluster_client: Client, connect: Connect) -> None:
    one = connect(cluster.followers()[0].endpoint)
    assert set(one.sync_endpoints()) == {member.url for member in cluster.members}
    assert set(one.endpoints) == {member.url for member in cluster.members}


def test_calls_continue_at_another_member_after_a_stop(cluster: Cluster, cluster_client: Client) -> None:
    """Only a call that is in progress at the stopped member may fail."""
    before = cluster_client.put("k", "0").header.revision
    for member in cluster.members:
        cluster.stop_member(member)
        cluster.leader()
        try:
            cluster_client.put("k", member.name)
        except EtcdError as error:
            assert error.maybe_applied  # noqa: PT017 - the put may also succeed
            assert error.code is grpc.StatusCode.UNAVAILABLE  # noqa: PT017
            cluster_client.put("k", member.name)
        assert cluster_client.get("k").value == member.name.encode()
        cluster.start_member(member)
    assert cluster_client.get("k").header.revision == before + 3


def test_without_a_majority_only_serializable_reads_succeed(cluster: Cluster, cluster_client: Client) -> None:
    cluster_client.put("k", "before")
    for member in cluster.followers():
        cluster.stop_member(member)
    with pytest.raises(EtcdError) as caught:
        cluster_client.within(0.3).put("k", "lost")
    assert caught.value.code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)
    assert cluster_client.get("k", serializable=True).value == b"before"
