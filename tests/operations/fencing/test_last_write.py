"""Which entries count as a client's write, and which time they get."""

import pytest

from etcdpy.operations.fencing.last_write import resumed, updated, write_id
from etcdpy.operations.fencing.sides import Activity, Write
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.raft import codec
from etcdpy.raft.config import Config
from etcdpy.raft.errors import ProposalDropped
from etcdpy.raft.messages import ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Snapshot
from etcdpy.raft.raw_node import RawNode
from etcdpy.server.apply.requests import encode_request


def entry(kind, index=1, term=2):
    return Entry(term, index, EntryType.NORMAL, encode_request(kind, b"", 1000 + index))


def change(kind):
    return Entry(2, 1, EntryType.CONF_CHANGE, codec.encode_conf_change(ConfChange(kind, 5, id=1001)))


def v2(method, path):
    return Entry(2, 1, EntryType.NORMAL, Request(ID=1001, Method=method, Path=path).SerializeToString())


def node(*kinds, snapshot_term=1, commit=10):
    """Return a single voter whose log has a snapshot at index 10, and then entries of these kinds."""
    entries = [entry(kind, index) for index, kind in enumerate(kinds, 11)]
    return RawNode(
        Config(id=1, election_ticks=10, randrange=lambda *_: 0),
        hard_state=HardState(2, 0, commit),
        snapshot=Snapshot(10, snapshot_term, ConfState(voters=[1])),
        entries=codec.decode_entries(list(map(codec.encode_entry, entries))),
        applied=10,
    )


def test_only_what_a_client_changes_counts():
    writes = [entry(kind) for kind in ("put", "txn", "delete_range", "lease_grant", "auth_user_add")]
    writes += [change(ConfChangeType.ADD_NODE), v2("PUT", "/1/key")]
    others = [entry(kind) for kind in ("lease_revoke", "lease_checkpoint", "compaction", "alarm")]
    others += [entry("authenticate"), entry("cluster_member_attr_set"), Entry(2, 1)]
    others += [change(ConfChangeType.ADD_LEARNER_NODE), v2("SYNC", ""), v2("PUT", "/0/version")]
    assert set(map(write_id, writes)) == {1001}
    assert set(map(write_id, others)) == {0}
    assert write_id(entry("lease_revoke"), entry("lease_revoke").data) == 1001


def test_an_uncommitted_write_counts_and_keeps_its_time():
    log = node("put", "put", "alarm")
    known = updated(Activity(), log, 5.0)
    assert known == Activity(Write(2, 12, 1012, 5.0), 10)
    assert updated(known, log, 9.0) == known
    assert resumed(known, log, 9.0) == known


def test_a_write_that_the_file_lacks_gets_the_time_of_the_log():
    stored = Activity(Write(2, 11, 1011, 5.0), 11)
    assert resumed(stored, node("put", "put", commit=12), 6.0).write == Write(2, 12, 1012, 6.0)
    of_another_log = Activity(Write(9, 99, 1099, 5.0), 99)
    assert resumed(of_another_log, node("put"), 6.0).write == Write(2, 11, 1011, 6.0)


def test_a_snapshot_may_hide_a_write_unless_it_is_that_of_a_restore():
    assert not resumed(None, node("alarm"), 6.0).has_written
    assert resumed(None, node("alarm", snapshot_term=2), 6.0).write == Write(2, 10, 0, 6.0)
    assert not resumed(Activity(None, 10), node("alarm", snapshot_term=2), 6.0).has_written


def test_a_paused_member_neither_campaigns_nor_proposes():
    log = node()
    log.pause(True)
    for _ in range(30):
        log.tick()
    log.campaign()
    assert not log.has_ready()
    log.pause(False)
    log.campaign()
    while log.has_ready():
        log.advance(log.ready())
    log.propose([b"taken"])
    log.pause(True)
    assert not log.takes_proposals
    with pytest.raises(ProposalDropped):
        log.propose([b"refused"])
