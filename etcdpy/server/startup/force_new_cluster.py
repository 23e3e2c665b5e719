"""`--force-new-cluster`: builds the log entries that turn one member into a single-member cluster.

The flag recovers a cluster that has lost its quorum. The entries remove all other members. They are written
to the WAL as already committed, because no quorum could commit them. The member then starts as usual.

All existing entries in this member's WAL are kept, whereas etcd discards those after the saved commit index.
That index is saved lazily, so the later entries may have been acknowledged to a client. An elected leader
would commit them too.
"""

from collections.abc import Sequence
from contextlib import suppress

from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import ConfChange, ConfChangeType, Entry, EntryType, HardState
from etcdpy.state.cluster.member import ChangeContext, MalformedMember, MemberRecord, encode_context
from etcdpy.state.cluster.membership import Membership, MembershipError
lazy from etcdpy.proto.raft_pb2 import Entry as WireEntry
lazy from etcdpy.proto.raft_pb2 import HardState as WireHardState

_ADDS = (ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE)


def new_cluster_entries(
    member_id: int,
    peer_urls: Sequence[str],
    membership: Membership,
    applied: int,
    hard_state: WireHardState,
    log: Sequence[WireEntry],
    last_index: int,
) -> tuple[list[Entry], HardState]:
    """Return the entries to append, and a hard state that commits them and all earlier entries.

    Args:
        peer_urls: this member's peer URLs, used if the log does not contain this member.
        membership: the membership as of the entry `applied`.
        log: the entries after the snapshot.
        last_index: index of the last entry in the log, at least `applied`.
    """
    assert last_index >= max(hard_state.commit, applied), (last_index, hard_state.commit, applied)
    changes = _changes(member_id, peer_urls, _members_at(membership, applied, log))
    entries = [
        Entry(
            hard_state.term, last_index + number, EntryType.CONF_CHANGE, raft_codec.encode_conf_change(change)
        )
        for number, change in enumerate(changes, start=1)
    ]
    return entries, HardState(hard_state.term, hard_state.vote, last_index + len(entries))


def other_voters(
    member_id: int, membership: Membership, applied: int, commit: int, log: Sequence[WireEntry]
) -> list[MemberRecord]:
    """Return the other members that may be voters once the log is applied. Modifies `membership`.

    An addition counts even if it is not known to be committed. A removal counts only if it is committed.
    """
    for entry in log:
        if entry.Index <= applied or EntryType(entry.Type) is not EntryType.CONF_CHANGE:
            continue
        change = raft_codec.decode_conf_change(entry.Data)
        if entry.Index <= commit or change.type is not ConfChangeType.REMOVE_NODE:
            with suppress(MembershipError, MalformedMember):  # an invalid change, which every member rejects
                membership.apply(change)
    return [record for record in membership.members if record.id != member_id and not record.is_learner]


def is_removed(member_id: int, membership: Membership, log: Sequence[WireEntry]) -> bool:
    """Return whether the member is removed once the whole log is applied. Its ID can never be added again."""
    encoded = (entry.Data for entry in log if EntryType(entry.Type) is EntryType.CONF_CHANGE)
    changes = map(raft_codec.decode_conf_change, encoded)
    return membership.is_removed(member_id) or any(
        change.type is ConfChangeType.REMOVE_NODE and change.node_id == member_id for change in changes
    )


def _members_at(membership: Membership, applied: int, log: Sequence[WireEntry]) -> dict[int, bool]:
    """Return a map from member ID to learner status, as it will be once the whole log is applied."""
    learner_by_id = {member.id: member.is_learner for member in membership.members}
    for entry in log:
        if entry.Index <= applied or EntryType(entry.Type) is not EntryType.CONF_CHANGE:
            continue
        change = raft_codec.decode_conf_change(entry.Data)
        if change.type in _ADDS:
            learner_by_id[change.node_id] = change.type is ConfChangeType.ADD_LEARNER_NODE
        elif change.type is ConfChangeType.REMOVE_NODE:
            learner_by_id.pop(change.node_id, None)
    return learner_by_id


def _changes(member_id: int, peer_urls: Sequence[str], learner_by_id: dict[int, bool]) -> list[ConfChange]:
    """Return the configuration changes that make this member a voter and remove all other members."""
    changes = []
    if member_id not in learner_by_id:
        added = ChangeContext(MemberRecord(member_id, tuple(peer_urls)))
        changes.append(ConfChange(ConfChangeType.ADD_NODE, member_id, encode_context(added)))
    elif learner_by_id[member_id]:
        promoted = ChangeContext(MemberRecord(member_id, ()), is_promote=True)
        changes.append(ConfChange(ConfChangeType.ADD_NODE, member_id, encode_context(promoted)))
    others = sorted(other for other in learner_by_id if other != member_id)
    return changes + [ConfChange(ConfChangeType.REMOVE_NODE, other) for other in others]
