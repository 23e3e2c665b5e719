"""Elections before the election timeout, when the caller reports that the leader's process is gone.

The followers take turns, in the order of their ids, to send a pre-vote with the context `CAMPAIGN_EARLY`.
They stay followers meanwhile, so a false report changes nothing. A member votes before its election timeout
only for such a request, and only if it has the same report. etcd does not know the context: it treats the
request like any other, and its own candidates get no early votes.

A leader that only looks dead may act as the leader for two more election timeouts, and those of etcd and of
earlier releases renew leases for that long. The winner has to allow for that (`RawNode.is_elected_early`). So
that no successor comes too soon, it postpones a transfer of its leadership by one election timeout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from .messages import CAMPAIGN_EARLY, CAMPAIGN_TRANSFER, Message, MessageType, Role

if TYPE_CHECKING:
    from .core import Core

# After it has granted a pre-vote, a member leaves so many ticks to that candidate.
YIELD_TICKS: Final = 2


class EarlyElection:
    """What one member knows about an early election.

    Attributes:
        is_leader_gone: the caller's report about the present leader.
        is_polling: whether this member counts the responses to its early pre-vote.
        is_candidate: whether this member has campaigned for the present term early, or for a transfer.
        guard_ticks: ticks until the election timeout that an early election cuts short would have passed.
        postponed_transfer: a request for a transfer that waits for `guard_ticks`.
    """

    def __init__(self) -> None:
        self.is_leader_gone = False
        self.is_polling = False
        self.is_candidate = False
        self.guard_ticks = 0
        self.postponed_transfer: Message | None = None
        self.turn = 0
        self.yield_ticks = 0

    def leader_found(self) -> None:
        """Withdraw the report that the leader is gone."""
        self.is_leader_gone = self.is_polling = False
        self.turn = self.yield_ticks = 0

    def reset(self) -> None:
        """Begin a new term or role. The guard outlasts both."""
        self.leader_found()
        self.is_candidate = False
        self.postponed_transfer = None


def report(core: Core, is_leader_gone: bool) -> None:
    """Record whether the leader is gone. After the election timeout, the usual rules apply."""
    early, ticks_left = core.early, core.config.election_ticks - core.election_elapsed
    has_leader = core.role is Role.FOLLOWER and core.leader != 0
    if is_leader_gone and has_leader and core.config.pre_vote and ticks_left > 0:
        early.is_leader_gone = True
        early.guard_ticks = max(early.guard_ticks, ticks_left)
    else:
        early.leader_found()


def take_turn(core: Core) -> bool:
    """Count a tick. Return whether this member may send an early pre-vote now."""
    early = core.early
    if not early.is_leader_gone:
        return False
    followers = [id_ for id_ in core.tracker.all_voters() if id_ != core.leader]
    early.turn += 1
    if early.yield_ticks:
        early.yield_ticks -= 1
        return False
    return core.id in followers and followers[(early.turn - 1) % len(followers)] == core.id


def overrides_lease(core: Core, request: Message) -> bool:
    """Return whether a vote request is handled before the election timeout, because the leader is gone."""
    return request.context == CAMPAIGN_EARLY and core.early.is_leader_gone


def ignores(core: Core, request: Message) -> bool:
    """Return whether a vote request gets no response because of an early election."""
    early = core.early
    if request.context != CAMPAIGN_EARLY:
        # A failed early election leaves members without a leader. That must not help other candidates.
        return early.guard_ticks > 0 and request.context != CAMPAIGN_TRANSFER
    # Of two members with the same log that poll at the same time, the first in the order wins.
    return (
        early.is_polling
        and request.type is MessageType.PRE_VOTE
        and request.from_ > core.id
        and (request.log_term, request.index) == (core.log.last_term, core.log.last_index)
    )


def yield_turn(core: Core) -> None:
    """Stop polling, after this member has granted an early pre-vote."""
    core.early.is_polling = False
    core.early.yield_ticks = YIELD_TICKS
