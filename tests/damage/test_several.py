"""Damage to more than one member, and to the last copy. Without a healthy source, nothing is replaced."""

import os
from random import Random
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.damage.faults import change_text, inflict
from tests.damage.supervised import DAMAGED, SupervisedCluster
from tests.support.client import Client, Refusal
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember

pytestmark = pytest.mark.land


OFTEN = "--scrub-period=500ms"
KEYS = (b"one", b"two", b"three")


@pytest.fixture
def three(tmp_path: Path) -> Iterator[SupervisedCluster]:
    with SupervisedCluster(tmp_path, 3, OFTEN) as cluster:
        cluster.fill()
        yield cluster


@pytest.mark.release
@pytest.mark.parametrize(
    "faults",
    [
        ("record", "deleted"),
        ("record", "record"),
        ("deleted", "deleted"),
        ("truncated", "zeroed"),
    ],
    ids="-".join,
)
def test_two_are_repaired_from_a_third_that_is_behind(
    three: SupervisedCluster, faults: tuple[str, str]
) -> None:
    """The healthy member lacks the newest writes, so a damaged one has to lead until it has them."""
    three.keep_whole_log()
    three.settle()
    healthy = three.followers()[0]
    damaged = [member for member in three.members if member is not healthy]
    three.kill(healthy)
    values = [three.put(key, damaged) for key in KEYS]
    images = three.settle()
    three.kill_all()
    for member, fault, value, image in zip(damaged, faults, values, images, strict=False):
        if fault == "record":
            change_text(three.database(member), value)
        else:
            inflict(fault, "key", three.database(member), [image], Random(1))
    for member in three.members:
        three.launch(member)
    three.wait(lambda: all(three.repair_log(member).exists() for member in damaged))
    three.check_whole()
    assert not three.repair_log(healthy).exists()


def test_two_running_members_are_repaired(three: SupervisedCluster) -> None:
    damaged = [three.leader(), three.followers()[0]]
    values = [three.put(key) for key in KEYS]
    three.settle()
    for member, value in zip(damaged, values, strict=False):
        change_text(three.database(member), value)
    three.wait(lambda: three.put(b"meanwhile") and all(three.repair_log(one).exists() for one in damaged))
    three.check_whole()
    assert not three.restarts


@pytest.mark.release
def test_damaged_leader_sends_no_changed_record_to_a_follower(tmp_path: Path) -> None:
    """The follower needs a snapshot, and only reading that reveals the damage."""
    with SupervisedCluster(
        tmp_path, 3, "--snapshot-count=5", "--snapshot-catchup-entries=2", "--scrub-period=0"
    ) as cluster:
        leader, behind = cluster.leader(), cluster.followers()[0]
        cluster.kill(behind)
        values = [cluster.put(b"%d" % number, [leader]) for number in range(30)]
        cluster.settle()
        change_text(cluster.database(leader), values[0])
        cluster.launch(behind)
        cluster.wait(lambda: values[-1] in cluster.values(behind).values())
        assert cluster.values(behind) == cluster.acknowledged


@pytest.mark.release
def test_nothing_is_replaced_if_all_are_damaged(three: SupervisedCluster) -> None:
    values = [three.put(key) for key in KEYS]
    three.settle()
    three.kill_all()
    for member, value in zip(three.members, values, strict=True):
        change_text(three.database(member), value)
    files = [three.database(member).stat().st_ino for member in three.members]
    for member in three.members:
        three.launch(member)
    for member, key in zip(three.members, KEYS, strict=True):
        check_last_copy(three, member, key)
    three.put(b"still writable")
    assert [three.database(member).stat().st_ino for member in three.members] == files
    assert not any(three.repair_log(member).exists() for member in three.members)
    assert not three.restarts


@pytest.mark.release
def test_single_member_serves_what_is_intact_and_lets_the_damaged_key_go(tmp_path: Path) -> None:
    with SupervisedCluster(tmp_path, 1, OFTEN) as cluster:
        (member,) = cluster.members
        values = [cluster.put(key) for key in KEYS]
        cluster.stop_member(member)
        change_text(cluster.database(member), values[0])
        file = cluster.database(member).stat().st_ino
        cluster.launch(member)
        check_last_copy(cluster, member, KEYS[0])
        with Client(member.endpoint) as client:
            dependent = pb.PutRequest(key=KEYS[0], ignore_value=True)
            assert client.outcome(dependent).code == "DATA_LOSS"
            assert isinstance(client.snapshot(), Refusal)
            assert isinstance(client.outcome(pb.DefragmentRequest()), Refusal)
            assert cluster.database(member).stat().st_ino == file
            cluster.put(KEYS[0])
            client.call(pb.CompactionRequest(revision=client.revision(), physical=True))
        cluster.wait(lambda: not cluster.metric(member, DAMAGED))
        cluster.check_whole()
        assert not cluster.restarts


@pytest.mark.release
@pytest.mark.parametrize("fault", ["truncated", "zeroed"])
def test_single_member_keeps_a_file_that_it_cannot_open(tmp_path: Path, fault: str) -> None:
    with SupervisedCluster(tmp_path, 1, "--snapshot-count=5") as cluster:
        (member,) = cluster.members
        for number in range(10):
            cluster.put(b"%d" % number)
        cluster.stop_member(member)
        path = cluster.database(member)
        if fault == "truncated":
            os.truncate(path, path.stat().st_size // 4)
        else:
            inflict(fault, "lmdb.main", path, [cluster.image(member)], Random(1))
        damaged, names = path.read_bytes(), set(path.parent.glob("*.snap"))
        cluster.launch(member)
        eventually(lambda: not member.is_running)
        assert member.process.poll() > 0
        assert "etcdpyutl recover" in member.log_tail(3).lower()
        assert path.read_bytes() == damaged
        assert names <= set(path.parent.glob("*.snap"))


def check_last_copy(cluster: SupervisedCluster, member: ClusterMember, damaged_key: bytes) -> None:
    """Check that a member comes to answer DataLoss for one of `KEYS`, and serves the others."""

    def get(key: bytes) -> pb.RangeResponse | Refusal:
        with Client(member.endpoint) as client:
            outcome = client.outcome(pb.RangeRequest(key=key))
        assert isinstance(outcome, Refusal) or outcome.kvs[0].value == cluster.acknowledged[key], outcome
        return outcome

    cluster.wait(lambda: isinstance(outcome := get(damaged_key), Refusal) and outcome.code == "DATA_LOSS")
    for key in set(KEYS) - {damaged_key}:
        cluster.wait(lambda key=key: not isinstance(get(key), Refusal))
