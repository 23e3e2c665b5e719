"""A member's Raft status, in the format of etcd's debug variable `raft.status`."""

from etcdpy.raft.messages import Role
lazy from etcdpy.raft.raw_node import RawNode

GO_STATES = {
    Role.FOLLOWER: "StateFollower",
    Role.PRE_CANDIDATE: "StatePreCandidate",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
}


def raft_status(node: RawNode) -> dict[str, object]:
    """Return the fields in etcd's order. `progress` is empty unless this member is the leader."""
    status = node.status()
    progress = {
        f"{member_id:x}": {
            "match": follower.match,
            "next": follower.next,
            "state": f"State{follower.state.name.capitalize()}",
        }
        for member_id, follower in sorted(status.progress_by_id.items())
    }
    return {
        "id": f"{status.id:x}",
        "term": status.term,
        "vote": f"{status.vote:x}",
        "commit": status.commit,
        "lead": f"{status.leader:x}",
        "raftState": GO_STATES[status.role],
        "applied": status.applied,
        "progress": progress,
        "leadtransferee": f"{status.transferee:x}",
    }
