"""Errors that occur only in clusters: on learners and followers, with a hanging leader and without a quorum.

The same scenarios run on three members of etcd and on three of etcdpy. The tests also state the expected
errors.
"""

from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster
from tests.support.raw_grpc import raw_call
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


FLAGS = ("--election-timeout=500", "--heartbeat-interval=50")
"""With this election timeout, requests time out after six seconds."""
WRITES_MAX = 500
"""Writes that wait at the same time, each in a thread."""

PUT = pb.PutRequest(key=b"k", value=b"v")
READ = pb.RangeRequest(key=b"k")
LOCAL = pb.RangeRequest(key=b"k", serializable=True)
FOR_VOTERS = Refusal("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner")
NOT_LEADER = Refusal("FAILED_PRECONDITION", "etcdserver: not leader")
DROPPED = Refusal("UNKNOWN", "raft proposal dropped")
TRANSFER = Refusal("UNKNOWN", "etcdserver: request timed out, leader transfer took too long")
LEADER_CHANGED = Refusal("UNAVAILABLE", "etcdserver: leader changed")
LEADER_FAILED = Refusal(
    "UNAVAILABLE", "etcdserver: request timed out, possibly due to previous leader failure"
)
TIMED_OUT = Refusal("UNAVAILABLE", "etcdserver: request timed out")
UNHEALTHY = Refusal("UNAVAILABLE", "etcdserver: unhealthy cluster")
NO_LEADER = Refusal("UNAVAILABLE", "etcdserver: no leader")
DEADLINE = Refusal("DEADLINE_EXCEEDED", "context deadline exceeded")
DEADLINE_OF_ETCD = Refusal("RESET", "")
"""What etcd sends at the deadline of a call. Clients have their own timer."""


def call(member: ClusterMember, request: Message, seconds: float = 20.0) -> Message | Refusal:
    with Client(member.endpoint) as client:
        return client.outcome(request, seconds)


def call_without_library(
    member: ClusterMember, path: str, request: Message, *fields: tuple[str, str]
) -> Refusal:
    return raw_call(member.endpoint, path, request.SerializeToString(), *fields)


def errors_of_learner(cluster: MixedCluster, kind: Kind) -> list[object]:
    learner = cluster.new_member("learner", kind)
    cluster.join(learner, learner=True)
    requests: list[Message] = [
        PUT,
        READ,
        pb.TxnRequest(),
        pb.DeleteRangeRequest(key=b"k"),
        pb.CompactionRequest(revision=1),
        pb.LeaseGrantRequest(TTL=9),
        pb.LeaseTimeToLiveRequest(ID=9),
        pb.LeaseLeasesRequest(),
        pb.MemberListRequest(),
        pb.MemberRemoveRequest(ID=9),
        pb.AlarmRequest(),
        pb.HashRequest(),
        pb.HashKVRequest(),
        pb.DefragmentRequest(),
        pb.MoveLeaderRequest(targetID=1),
        pb.AuthStatusRequest(),
        pb.AuthenticateRequest(name="root"),
    ]
    results: list[object] = [call(learner, request) for request in requests]
    with Client(learner.endpoint) as client:
        eventually(lambda: not isinstance(client.outcome(LOCAL), Refusal))
        results.append(client.keep_alive(9))
        stream = client.watch_stream()
        stream.create(key=b"k")
        stream.wait(lambda: bool(stream.responses))
        results.append(stream.ended)
        stream.close()
        assert client.ask(pb.StatusRequest(), pb.StatusResponse).isLearner
    return results


def leader_transfer_fails(cluster: MixedCluster, _: Kind) -> list[object]:
    """Transfer the leadership to a hanging follower.

    The transfer fails, and the leader accepts no writes meanwhile.
    """
    leader = cluster.leader()
    hanging, other = (member for member in cluster.members if member is not leader)
    move = pb.MoveLeaderRequest(targetID=cluster.id_of(hanging))
    path = "/etcdserverpb.Maintenance/MoveLeader"
    with Client(leader.endpoint) as client, ThreadPoolExecutor(1) as pool:
        client.call(READ)
        error_of_follower = call(other, move)
        cluster.pause(hanging)
        try:
            transfer = pool.submit(call_without_library, leader, path, move, ("grpc-timeout", "1500m"))
            write: Message | Refusal = PUT
            while not transfer.done() and write != DROPPED:
                write = client.outcome(PUT)
            return [error_of_follower, write, transfer.result()]
        finally:
            cluster.resume(hanging)


def leader_hangs(cluster: MixedCluster, _: Kind) -> list[object]:
    """Send a read and writes to followers whose leader hangs.

    Writes shortly before the next election fail with `LEADER_FAILED`. In etcd, only the new leader returns
    this error. The time of the election is random, so writes are sent until it has happened.
    """
    leader = cluster.leader()
    followers = [member for member in cluster.members if member is not leader]
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(follower.endpoint)) for follower in followers]
        pool = stack.enter_context(ThreadPoolExecutor(WRITES_MAX + 1))
        leader_id = cluster.id_of(leader)
        writing: list[Future[Message | Refusal]] = []

        def write_and_find_a_new_leader() -> bool:
            writing.extend(pool.submit(client.outcome, PUT) for client in clients)
            return clients[0].ask(pb.StatusRequest(), pb.StatusResponse).leader not in (0, leader_id)

        for client in clients:
            client.call(READ)
        cluster.pause(leader)
        try:
            reading = pool.submit(clients[0].outcome, READ)
            eventually(write_and_find_a_new_leader)
            writes = [future.result() for future in writing]
            return [reading.result(), LEADER_FAILED if LEADER_FAILED in writes else writes]
        finally:
            cluster.resume(leader)


def quorum_is_lost(cluster: MixedCluster, _: Kind) -> list[object]:
    """Return the results of a write that is in progress when the quorum is lost, and of later requests."""
    leader = cluster.leader()
    with Client(leader.endpoint) as client, ThreadPoolExecutor(2) as pool:
        client.call(READ)
        stream = watch_with_required_leader(client)
        for member in cluster.members:
            if member is not leader:
                cluster.kill(member)
        writing = pool.submit(client.outcome, PUT)
        reading = pool.submit(client.outcome, READ)
        adding = client.outcome(pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"]))
        with Client(leader.endpoint) as leader_client:
            leader_client.metadata = (("hasleader", "true"),)
            eventually(lambda: leader_client.outcome(LOCAL) == NO_LEADER)
            streamed = leader_client.stream(
                "/etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest(), pb.SnapshotResponse
            )
        refused = call_without_library(leader, "/etcdserverpb.KV/Put", PUT, ("grpc-timeout", "500m"))
        stream.wait(lambda: stream.ended is not None)
        stream.close()
        assert not isinstance(client.outcome(LOCAL), Refusal)
        return [adding, streamed, refused, stream.ended, writing.result(), reading.result()]


def watch_with_required_leader(client: Client):  # type: ignore[no-untyped-def]
    client.metadata = (("hasleader", "true"),)
    stream = client.watch_stream()
    client.metadata = ()
    stream.create(key=b"k")
    assert stream.wait(lambda: bool(stream.responses))
    return stream


def run_scenarios(
    kinds: tuple[Kind, Kind], directory: Path, *scenarios: Callable[[MixedCluster, Kind], list[object]]
) -> list[list[list[object]]]:
    """Run scenarios on a cluster of each kind at the same time. Return their results."""

    def run(kind: Kind) -> list[list[object]]:
        with MixedCluster(directory / kind.name, [kind] * 3, FLAGS) as cluster:
            return [scenario(cluster, kind) for scenario in scenarios]

    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(run, kinds))


def test_errors_without_a_leader(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    scenarios = (leader_transfer_fails, leader_hangs, quorum_is_lost)
    theirs, ours = run_scenarios((reference, candidate), tmp_path, *scenarios)
    assert theirs[0][:2] == [NOT_LEADER, DROPPED]
    # At the deadline of the call, etcd returns an error and resets the stream, in either order.
    assert theirs[0][2] in (TRANSFER, DEADLINE_OF_ETCD)
    # etcdpy keeps the write until there is a leader, and uses gRPC's text for an exceeded deadline.
    assert (ours[0][0], type(ours[0][1]), ours[0][2]) == (NOT_LEADER, pb.PutResponse, DEADLINE)
    # etcd fails the read when it detects a new leader, unless that leader has answered a retry before.
    assert theirs[1][0] == LEADER_CHANGED or isinstance(theirs[1][0], pb.RangeResponse)
    assert theirs[1][1] == LEADER_FAILED
    # The followers of etcdpy repeat the read at the new leader.
    assert isinstance(ours[1][0], pb.RangeResponse)
    assert ours[1][1] == LEADER_FAILED
    assert ours[2] == [UNHEALTHY, NO_LEADER, DEADLINE, NO_LEADER, TIMED_OUT, TIMED_OUT]
    assert [result if result != DEADLINE_OF_ETCD else DEADLINE for result in theirs[2]] == ours[2]


def test_errors_of_learners(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    (theirs,), (ours,) = run_scenarios((reference, candidate), tmp_path, errors_of_learner)
    assert set(ours) == {FOR_VOTERS}
    assert set(theirs) == {FOR_VOTERS}
