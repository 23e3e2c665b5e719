"""A proposal that nobody waits for any more does not reach the log, whichever queue has held it."""

from types import SimpleNamespace

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.raft.messages import MessageType
from etcdpy.server.interfaces.errors import CallerCanceled
from etcdpy.server.member import inbox
from tests.server.three_members import ThreeMembers, disk

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


@pytest.fixture
def cluster():
    cluster = ThreeMembers(election_timeout_ms=1000, pre_vote=True)
    cluster.elect()
    cluster.run_for(2)
    return cluster


def new_client():
    return SimpleNamespace(is_abandoned=False, has_unread_input=False, errors=[])


def put(process, key):
    client = new_client()
    data = pb.PutRequest(key=key).SerializeToString()
    process.member.propose("put", data, lambda result: client.errors.append(result.error), proposer=client)
    process.run_pending()
    return client


def has_key(cluster, key):
    cluster.propose(cluster.leader(), "put", pb.PutRequest(key=b"last"))
    return cluster.leader().member.state.store.get(key) is not None


def follower_without_leader(cluster):
    alone = cluster.others(cluster.leader())[0]
    cluster.is_held = lambda message: alone.member.member_id in (message.to, message.from_)
    cluster.run_until(lambda: not alone.member.leader_id)
    return alone


@pytest.mark.parametrize("part_bytes", [inbox.PART_BYTES, 2 * inbox.PROPOSAL_OVERHEAD_BYTES])
def test_only_waiting_clients_are_served_when_a_leader_appears(cluster, monkeypatch, part_bytes):
    monkeypatch.setattr(inbox, "PART_BYTES", part_bytes)
    alone = follower_without_leader(cluster)
    clients = {b"%d" % number: put(alone, b"%d" % number) for number in range(10)}
    for key in b"0123578":
        clients[bytes([key])].is_abandoned = True
    cluster.is_held = lambda message: False
    cluster.run_until(lambda: all(client.errors for client in clients.values()))
    for key, client in clients.items():
        assert list(map(type, client.errors)) == [CallerCanceled if client.is_abandoned else type(None)]
        assert has_key(cluster, key) != client.is_abandoned
    assert alone.member.inbox.request_bytes == 0
    records = [alone.member.state.store.get(key) for key in (b"4", b"6", b"9")]
    revisions = [KeyValue.FromString(record).mod_revision for record in records]
    assert revisions == sorted(revisions)


def test_an_abandoned_membership_change_is_dropped(cluster):
    members = cluster.leader().api.member_list()
    alone = follower_without_leader(cluster)
    client = new_client()
    change = pb.MemberUpdateRequest(ID=alone.member.member_id, peerURLs=["http://10.0.9.1:2380"])
    alone.api.change_members(change, lambda result: client.errors.append(result.error), proposer=client)
    client.is_abandoned = True
    cluster.is_held = lambda message: False
    cluster.run_until(lambda: client.errors)
    assert isinstance(client.errors[0], CallerCanceled)
    assert cluster.leader().api.member_list() == members


@pytest.mark.parametrize("ticks_first", [True, False])
def test_after_a_pause_a_write_waits_for_a_cancellation_behind_it(cluster, ticks_first):
    leader = cluster.leader()
    cluster.pass_time(0.8)
    if ticks_first:
        cluster.tick(leader)
    cancelled = put(leader, b"cancelled")
    waiting = put(leader, b"waiting")
    cancelled.is_abandoned = True
    cluster.run_until(lambda: waiting.errors)
    assert (has_key(cluster, b"cancelled"), has_key(cluster, b"waiting")) == (False, True)


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_after_a_pause_a_write_waits_for_a_backlog_but_not_forever(cluster, is_cancelled):
    cluster.pass_time(0.8)
    client = put(cluster.leader(), b"key")
    client.has_unread_input = True
    put(cluster.leader(), b"of another connection")
    cluster.run_for(0.6)
    client.is_abandoned = is_cancelled
    cluster.run_until(lambda: client.errors)
    assert has_key(cluster, b"key") != is_cancelled


def test_a_member_whose_ticks_are_always_late_still_proposes(cluster):
    leader = cluster.leader()
    cluster.pass_time(0.6)
    last_index = leader.node.last_index
    put(leader, b"key")
    cluster.pass_time(0.6)
    put(leader, b"newer")
    cluster.tick(leader)
    assert leader.node.last_index > last_index


@pytest.mark.parametrize("ticks", [0, 2])
def test_a_paused_leader_does_not_pass_old_proposals_to_its_successor(cluster, ticks):
    paused = cluster.leader()
    cluster.frozen = paused
    client = put(cluster.others(paused)[0], b"old")
    cluster.run_for(10)
    assert client.errors[0] is not None
    cluster.frozen = None
    for _ in range(ticks):
        cluster.tick(paused)
    # Each peer has its own sockets, so the new leader's messages may be read first.
    for message in sorted(cluster.unread, key=lambda message: message.type is MessageType.PROP):
        cluster.deliver(message)
    cluster.run_for(2)
    assert not has_key(cluster, b"old")


@pytest.mark.parametrize(("obstacle", "seconds"), [("pause", 1), ("pause", 8), ("hung save", 3)])
def test_a_forwarded_write_is_dropped_only_if_its_client_may_have_got_an_error(cluster, obstacle, seconds):
    leader, held = cluster.leader(), []
    cluster.is_held = lambda message: message.type is MessageType.PROP and not held.append(message)
    put(cluster.others(leader)[0], b"old")
    if obstacle == "pause":
        cluster.pass_time(seconds)
    else:
        leader.machine.speed = disk(seconds + 1)
        put(leader, b"other")
        cluster.run_for(seconds)
        leader.machine.speed = disk(0.0)
    cluster.is_held = lambda message: False
    cluster.deliver(held[0])
    cluster.run_for(1.5)
    assert has_key(cluster, b"old") == (seconds == 1)


def test_a_forwarded_write_does_not_wait_for_the_followers_hung_save(cluster):
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    follower.machine.speed = disk(20)
    client = new_client()

    def propose_with_append(message):
        if (
            message.to == follower.member.member_id
            and message.entries
            and not follower.member.wakeup.is_saving
        ):
            data = pb.PutRequest(key=b"key", value=b"old").SerializeToString()
            follower.member.propose("put", data, lambda result: client.errors.append(result.error))

    cluster.is_held = propose_with_append
    cluster.propose(leader, "put", pb.PutRequest(key=b"other"))
    cluster.run_until(lambda: follower.member.wakeup.is_saving)
    cluster.is_held = lambda message: False
    follower.machine.speed = disk(0.0)
    cluster.run_until(lambda: client.errors)
    cluster.propose(leader, "put", pb.PutRequest(key=b"key", value=b"new"))
    revision = leader.member.state.store.revision
    cluster.run_for(20)
    assert leader.member.state.store.revision == revision
