"""`--force-new-cluster`: all log entries are kept, and all other members are removed."""

from etcdpy.proto.raft_pb2 import Entry as WireEntry
from etcdpy.proto.raft_pb2 import HardState as WireHardState
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import ConfChange, ConfChangeType, EntryType
from etcdpy.server.startup.force_new_cluster import new_cluster_entries, other_voters
from etcdpy.state.cluster.member import ChangeContext, MemberRecord, encode_context
from etcdpy.state.cluster.membership import Membership
from tests.support.memory_buckets import MemoryBuckets

TERM = 4


def add(identity: int) -> ConfChange:
    member = MemberRecord(identity, (f"http://127.0.0.1:{identity}",))
    return ConfChange(ConfChangeType.ADD_NODE, identity, encode_context(ChangeContext(member)))


def membership_of(*identities: int) -> Membership:
    membership = Membership(MemoryBuckets())
    for identity in identities:
        membership.apply(add(identity))
    return membership


def normal(index: int) -> WireEntry:
    return WireEntry(Term=TERM, Index=index, Type=EntryType.NORMAL, Data=b"acknowledged")


def changing(index: int, change: ConfChange) -> WireEntry:
    data = raft_codec.encode_conf_change(change)
    return WireEntry(Term=TERM, Index=index, Type=EntryType.CONF_CHANGE, Data=data)


def test_entries_after_the_saved_commit_index_are_kept() -> None:
    """They may have been acknowledged, because the commit index is only saved with the next entries."""
    hard_state = WireHardState(term=TERM, vote=2, commit=5)
    log = [normal(5), normal(6), normal(7)]
    entries, after = new_cluster_entries(1, [], membership_of(1, 2, 3), 5, hard_state, log, 7)
    assert [(entry.term, entry.index) for entry in entries] == [(TERM, 8), (TERM, 9)]
    removed = [raft_codec.decode_conf_change(entry.data) for entry in entries]
    assert [(change.type, change.node_id) for change in removed] == [
        (ConfChangeType.REMOVE_NODE, 2),
        (ConfChangeType.REMOVE_NODE, 3),
    ]
    assert (after.term, after.vote, after.commit) == (TERM, 2, 9)


def test_members_added_by_entries_that_are_not_applied_are_removed() -> None:
    hard_state = WireHardState(term=TERM, vote=1, commit=5)
    log = [
        changing(6, ConfChange(ConfChangeType.REMOVE_NODE, 2)),
        changing(7, add(9)),
    ]
    entries, after = new_cluster_entries(1, [], membership_of(1, 2), 5, hard_state, log, 7)
    removed = [raft_codec.decode_conf_change(entry.data) for entry in entries]
    assert [(change.type, change.node_id) for change in removed] == [(ConfChangeType.REMOVE_NODE, 9)]
    assert after.commit == 8


def test_a_member_may_be_a_voter_unless_its_removal_is_known_to_be_committed() -> None:
    log = [
        changing(6, ConfChange(ConfChangeType.REMOVE_NODE, 2)),
        changing(7, ConfChange(ConfChangeType.REMOVE_NODE, 3)),
        changing(8, add(9)),
        changing(9, add(9)),
    ]
    assert [one.id for one in other_voters(1, membership_of(1, 2, 3), 5, 6, log)] == [3, 9]
