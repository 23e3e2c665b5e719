"""Early elections: replace a leader whose process has exited, without waiting for the election timeout.

Followers normally detect a dead leader only by an election timeout of silence, and no write succeeds
meanwhile. If the leader's port refuses connections, the caller of this package knows much sooner.

When the caller reports that the leader is gone, the followers take turns, in ID order, to send a pre-vote
with the context `CAMPAIGN_EARLY`. They remain followers meanwhile, so a false report is harmless. A member
votes before its election timeout only if the request has that context and the member's own caller has also
reported the leader gone. etcd ignores the context: it treats the request like any other, and etcd candidates
get no early votes.

A leader that is wrongly presumed dead may keep acting as leader for two more election timeouts. If it runs
etcd, it also renews leases during that time. The new leader must allow for this (`RawNode.is_elected_early`).
The new leader also postpones leadership transfers by one election timeout, so that its successor cannot take
over too soon.

A firewall that resets and refuses all connections of a running leader causes such a false report.
"""

from typing import TYPE_CHECKING, Final

from .messages import CAMPAIGN_EARLY, CAMPAIGN_TRANSFER, Message, MessageType, Role

if TYPE_CHECKING:
    from .core import Core

# A member that has granted an early pre-vote would compete with that candidate if it sent its own. So it
# waits for this many ticks first.
YIELD_TICKS: Final = 2


class EarlyElection:
    """One member's state in an early election.

    Attributes:
        is_leader_gone: whether the caller has reported that the current leader is gone.
        is_polling: whether this member is counting responses to its early pre-vote.
        is_candidate: whether its campaign for the current term was an early election or a transfer.
        guard_ticks: ticks until the skipped election timeout would have expired.
        postponed_transfer: a leadership transfer request that is held until `guard_ticks` reaches zero.
    """

    def __init__(self) -> None:
        self.is_leader_gone = False
        self.is_polling = False
        self.is_candidate = False
        self.guard_ticks = 0
        self.postponed_transfer: Message | None = None
        self.turn = 0
        """Ticks since the report. It selects one follower at a time, so that the vote is not split."""
        self.yield_ticks = 0
        """Ticks for which this member still skips its turns (see `YIELD_TICKS`)."""

    def leader_found(self) -> None:
        """Withdraw the report that the leader is gone."""
        self.is_leader_gone = False
        self.is_polling = False
        self.turn = 0
        self.yield_ticks = 0

    def reset(self) -> None:
        """Reset the state for a new term or role. `guard_ticks` keeps counting down."""
        self.leader_found()
        self.is_candidate = False
        self.postponed_transfer = None


def report(core: Core, is_leader_gone: bool) -> None:
    """Record whether the leader is gone. The report is ignored once the election timeout has passed."""
    early = core.early
    ticks_left = core.config.election_ticks - core.election_elapsed
    has_leader = core.role is Role.FOLLOWER and core.leader != 0
    if is_leader_gone and has_leader and core.config.pre_vote and ticks_left > 0:
        early.is_leader_gone = True
        early.guard_ticks = max(early.guard_ticks, ticks_left)
    else:
        early.leader_found()


def take_turn(core: Core) -> bool:
    """Advance by one tick. Return whether it is this member's turn to send an early pre-vote."""
    early = core.early
    if not early.is_leader_gone:
        return False
    followers = [id_ for id_ in sorted(core.tracker.voters) if id_ != core.leader]
    early.turn += 1
    if early.yield_ticks:
        early.yield_ticks -= 1
        return False
    return core.id in followers and followers[(early.turn - 1) % len(followers)] == core.id


def overrides_lease(core: Core, request: Message) -> bool:
    """Return whether a vote request may bypass the leader lease because the leader is gone.

    The *leader lease* makes a member ignore vote requests for an election timeout after the leader's last
    message. It would block every early election.
    """
    return request.context == CAMPAIGN_EARLY and core.early.is_leader_gone


def ignores(core: Core, request: Message) -> bool:
    """Return whether a vote request must be ignored because of an early election."""
    early = core.early
    if request.context != CAMPAIGN_EARLY:
        # A member without a leader normally votes at once, and a failed early election leaves members without
        # one. But the old leader may still renew leases, and only the winner of an early election allows for
        # that. So a regular candidate must still wait for the election timeout.
        return early.guard_ticks > 0 and request.context != CAMPAIGN_TRANSFER
    # Two members with equal logs may send early pre-votes at the same time. If each granted the other's, they
    # could split the vote. So the lower ID wins.
    return (
        early.is_polling
        and request.type is MessageType.PRE_VOTE
        and request.from_ > core.id
        and (request.log_term, request.index) == (core.log.last_term, core.log.last_index)
    )


def yield_turn(core: Core) -> None:
    """Suspend this member's own early pre-vote, because it has granted a pre-vote to another candidate."""
    core.early.is_polling = False
    core.early.yield_ticks = YIELD_TICKS
