"""Runs the comparisons that `copy_decision` needs before a member sends its database.

All records are compared before the snapshot is opened, which may take a while. Afterwards, marks cover the
entries that were applied in between.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from etcdpy.server.agreement.copy_decision import Copy, find_copy_obstacle
from etcdpy.server.interfaces.comparison_messages import Found
lazy from etcdpy.server.agreement.comparison import Comparison
lazy from etcdpy.server.agreement.peer import Peer
lazy from etcdpy.server.interfaces.platform import Timer
lazy from etcdpy.server.member.member import Member

# Called with why the database must not be sent, or with "".
type Checked = Callable[[str], None]

# Equal records are not compared again for this long, so that a transfer that keeps failing stays cheap.
PROOF_S: Final = 60.0
# How long an open snapshot waits for peers to apply its last entry, and how often they are asked.
LAG_S_MAX: Final = 1.0
LAG_POLL_S: Final = 0.05


class Recipient(NamedTuple):
    """The member that needs a database, either for a repair or as a Raft snapshot."""

    id: int
    is_repair: bool


class Copies:
    """The checks before a database is sent."""

    def __init__(self, member: Member, comparison: Comparison, timer: Timer) -> None:
        self._member = member
        self._comparison = comparison
        self._timer = timer

    def obstacle(self, recipient: Recipient) -> str:
        """Return why the database must not be sent, or "". This starts no new comparison."""
        damage = self._member.state.damage
        standing = self._comparison.standing
        copy = Copy(
            recipient_id=recipient.id,
            is_repair=recipient.is_repair,
            does_recipient_differ=standing.differs_from(recipient.id),
            is_damaged=damage.is_found,
            is_disputed=damage.is_disputed,
        )
        return find_copy_obstacle(copy, standing.evidence())

    def check_records(self, recipient: Recipient, done: Checked) -> None:
        """Compare all records with the reachable members. Call this before the snapshot is opened."""
        if obstacle := self.obstacle(recipient):
            done(obstacle)
            return
        comparison = self._comparison
        peers = self._comparison.connected_peers()

        def compare_unproven() -> None:
            since = self._member.clock() - PROOF_S
            unproven = [peer for peer in peers if peer.answer is not None and peer.proven_at < since]
            comparison.compare_whole(
                unproven, lambda: done(self.obstacle(recipient)), uses_hashes=True, spared=recipient.id
            )

        comparison.compare_marks(peers, compare_unproven)  # a proof is void if the peer has restarted

    def check_entries(self, recipient: Recipient, index: int, done: Checked) -> None:
        """Compare the entries up to that of an open snapshot."""
        peers = [peer for peer in self._comparison.connected_peers() if not peer.is_foreign]
        self._compare_marks(peers, recipient, index, self._member.clock() + LAG_S_MAX, done)

    def _compare_marks(
        self, peers: list[Peer], recipient: Recipient, index: int, deadline: float, done: Checked
    ) -> None:
        def compared() -> None:
            lagging = [peer for peer in peers if peer.id != recipient.id and _will_reach(peer, index)]
            if lagging and self._member.clock() < deadline:
                again = partial(self._compare_marks, lagging, recipient, index, deadline, done)
                self._timer.call_later(LAG_POLL_S, again)
            else:
                done(self.obstacle(recipient))

        self._comparison.compare_marks(peers, compared)


def _will_reach(peer: Peer, index: int) -> bool:
    """Return whether a peer is about to apply the entry at an index."""
    report = None if peer.answer is None else peer.answer.report
    return report is not None and report.found is Found.NOTHING and 0 < peer.compared_index < index
