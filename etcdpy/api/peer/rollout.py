"""Decides when a rolling restart may go on after this member has started.

A restarted pod has a new address, and DNS caches keep the old one for a while. The member already serves,
because it can dial its peers. But two such members cannot dial each other, so stopping the third would lose
the quorum. So a member waits until it is connected with every voter in both directions.

The wait must not hide a cluster that works. It ends for good at the first of these events:

    all voters are connected    a peer that stops later must not make this member unready
    the member has voted        it has helped to form the quorum, so it did not start beside one
    `WAIT_S_MAX` has passed     a voter may be down for good

A leader has voted for itself, so a cluster with a quorum always has a member that does not wait.
"""

lazy from etcdpy.api.peer.transport import PeerTransport
lazy from etcdpy.server.member.member import Member

# CoreDNS keeps a record for 30 s by default. This leaves time for further caches and a slow control plane.
WAIT_S_MAX = 120.0


class RolloutWait:
    """The wait of one process for its peers. Create it before Raft starts."""

    def __init__(self, member: Member, transport: PeerTransport) -> None:
        self._member = member
        self._transport = transport
        self._start_term = member.node.term
        self._deadline = member.clock() + WAIT_S_MAX
        self._has_ended = False

    def awaited_voters(self) -> list[int]:
        """Return the ids of the voters that the member still waits for. An empty result is final.

        Call this only after a linearizable read. Until then, a new member may not know the voters.
        """
        member = self._member
        node = member.node
        # A vote in the term of the start may be the stored one of an earlier process.
        has_voted = node.term > self._start_term and node.vote != 0
        if self._has_ended or has_voted or member.clock() >= self._deadline:
            awaited = []
        else:
            others = sorted(set(node.conf_state.voters) - {member.member_id})
            awaited = [voter for voter in others if not self._transport.is_connected_both_ways(voter)]
        self._has_ended = not awaited
        return awaited
