"""The database of a member that cannot open its own: it has only the membership, and is never written.

With it the member can reach its peers, vote and acknowledge entries until it is repaired.

A Raft snapshot from etcd 3.8 has only the IDs of the members. Their records then have no peer URLs, and the
peer port uses the URLs that each member sends with its requests (`PeerApi.reported_urls`).
"""

from contextlib import suppress

from etcdpy.raft import codec as raft_codec
from etcdpy.state.cluster.member import MalformedMember, MemberRecord
from etcdpy.state.cluster.membership import Membership, MembershipError
from etcdpy.state.cluster.v2_format import ClusterState, load_store
lazy from etcdpy.proto.raft_pb2 import Snapshot
lazy from etcdpy.storage import wal
lazy from etcdpy.storage.backend import Backend


def fill_stand_in(
    backend: Backend, snapshot: Snapshot | None, recovered: wal.Recovered, learners_max: int
) -> Membership:
    """Write the membership as of the saved commit index to an empty backend, and return it."""
    membership = Membership(backend, learners_max=learners_max)
    if snapshot is not None:
        membership.replace(_members_of(snapshot))
        backend.set_consistent(snapshot.metadata.index, snapshot.metadata.term)
    commit = 0 if recovered.hard_state is None else recovered.hard_state.commit
    for entry in raft_codec.decode_entries(recovered.encoded):
        if entry.index > commit:
            break
        if entry.type:  # NORMAL is 0
            with suppress(MembershipError, MalformedMember):  # every member has rejected such a change
                membership.apply(raft_codec.decode_conf_change(entry.data))
        backend.set_consistent(entry.index, entry.term)
    return membership


def _members_of(snapshot: Snapshot) -> ClusterState:
    if snapshot.data:
        return load_store(snapshot.data)
    ids = snapshot.metadata.conf_state
    voters = {member_id: MemberRecord(member_id, ()) for member_id in ids.voters}
    return ClusterState(
        voters | {member_id: MemberRecord(member_id, (), is_learner=True) for member_id in ids.learners}
    )
