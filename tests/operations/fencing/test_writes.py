"""Which entries count as a client's write, and how a running member describes its log."""

from etcdpy.operations.fencing.records import UNKNOWN_WRITE, History, LogTail
from etcdpy.operations.fencing.writes import read_tail, write_id
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.raft import codec
from etcdpy.raft.config import Config
from etcdpy.raft.messages import ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Snapshot
from etcdpy.raft.raw_node import RawNode
from etcdpy.server.apply.requests import encode_request


def entry(kind, index=1, term=3):
    return Entry(term, index, EntryType.NORMAL, encode_request(kind, b"", 1000 + index))


def change(kind):
    return Entry(2, 1, EntryType.CONF_CHANGE, codec.encode_conf_change(ConfChange(kind, 5, id=1001)))


def v2(method, path):
    return Entry(2, 1, EntryType.NORMAL, Request(ID=1001, Method=method, Path=path).SerializeToString())


def node(*kinds, commit=10):
    """Return a member whose log has a snapshot at index 10, and then entries of these kinds."""
    entries = [entry(kind, index) for index, kind in enumerate(kinds, 11)]
    return RawNode(
        Config(id=1, election_ticks=10, randrange=lambda *_: 0),
        hard_state=HardState(3, 0, commit),
        snapshot=Snapshot(10, 2, ConfState(voters=[1, 2], learners=[3])),
        entries=codec.decode_entries(list(map(codec.encode_entry, entries))),
        applied=10,
    )


def test_elections_publishing_and_monitoring_are_no_writes():
    writes = [entry(kind) for kind in ("put", "txn", "delete_range", "lease_grant", "lease_revoke")]
    writes += [entry("auth_user_add"), entry("auth_enable"), v2("PUT", "/1/key")]
    others = [entry(kind) for kind in ("lease_checkpoint", "compaction", "alarm", "authenticate")]
    others += [entry("cluster_member_attr_set"), entry("cluster_version_set"), entry("auth_user_list")]
    others += [Entry(2, 1), change(ConfChangeType.ADD_NODE), v2("SYNC", ""), v2("PUT", "/0/version")]
    assert set(map(write_id, writes)) == {1001}
    assert set(map(write_id, others)) == {0}


def test_an_entry_that_cannot_be_judged_is_a_write():
    for data in (b"\xff\xff\xff", b"\x08", b"\x08\xff"):
        assert write_id(Entry(2, 1, EntryType.NORMAL, data)) == UNKNOWN_WRITE


def test_the_tail_has_uncommitted_writes_and_the_term_of_the_snapshot():
    history = History(1, 2)
    tail = read_tail(node("put", "alarm", "txn"), history)
    assert tail == LogTail(history, 11, {11: 1011, 13: 1013}, 10, {2: 10, 3: 13}, frozenset({1, 2, 3}))


def test_the_members_are_unknown_until_the_committed_entries_are_applied():
    assert not read_tail(node("put", commit=11), History(1, 2)).members
