"""Elections: campaigning when there is no leader, and voting for other candidates.

With pre-vote, a campaign has two rounds. In the first, members report how they would vote in the next term,
without entering that term. Only a candidate that would win starts the real election (Raft thesis 9.6). This
keeps a partitioned member from returning with a high term and deposing a healthy leader.
"""

from enum import Enum
from typing import TYPE_CHECKING, Final

from . import early_election, follower, leader
from .messages import CAMPAIGN_EARLY, CAMPAIGN_TRANSFER, Message, MessageType, Role
from .tracker import VoteResult

if TYPE_CHECKING:
    from .core import Core, Handler


class Campaign(Enum):
    """Kinds of campaign: pre-vote, regular election, leadership transfer and early election."""

    PRE_ELECTION = 1
    ELECTION = 2
    TRANSFER = 3
    EARLY = 4


_RESPONSE_TO: Final = {
    MessageType.VOTE: MessageType.VOTE_RESP,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESP,
}


def tick(core: Core) -> None:
    """Advance the election timer of a non-leader, and start a campaign when it expires."""
    core.election_elapsed += 1
    if core.election_elapsed >= core.election_timeout and core.is_promotable:
        core.election_elapsed = 0
        campaign(core)
    elif early_election.take_turn(core) and _may_campaign(core):
        _poll_early(core)


def campaign(core: Core) -> None:
    start(core, Campaign.PRE_ELECTION if core.config.pre_vote else Campaign.ELECTION)


def start(core: Core, kind: Campaign) -> None:
    """Start a campaign if this member is allowed to."""
    if not _may_campaign(core):
        return
    if kind is Campaign.PRE_ELECTION:
        core.become_pre_candidate()
        _request_votes(core, MessageType.PRE_VOTE, core.term + 1)
    elif kind is Campaign.EARLY:
        core.become_candidate()
        core.early.is_candidate = True
        core.early.guard_ticks = core.config.election_ticks
        _request_votes(core, MessageType.VOTE, core.term, CAMPAIGN_EARLY)
    else:
        core.become_candidate()
        core.early.is_candidate = kind is Campaign.TRANSFER
        _request_votes(
            core, MessageType.VOTE, core.term, CAMPAIGN_TRANSFER if kind is Campaign.TRANSFER else b""
        )


def _is_abstaining(core: Core) -> bool:
    return core.abstains and not core.has_had_leader


def _may_campaign(core: Core) -> bool:
    if core.role is Role.LEADER or not core.is_promotable or _is_abstaining(core):
        return False
    if core.log.has_conf_change(core.log.applied + 1, core.log.committed):
        # The votes would be counted against an outdated configuration.
        core.trace("campaign_refused", reason="unapplied configuration change")
        return False
    return True


def _poll_early(core: Core) -> None:
    """Send an early pre-vote. This member remains a follower until a quorum grants it."""
    core.early.is_polling = True
    core.votes = {}
    _request_votes(core, MessageType.PRE_VOTE, core.term + 1, CAMPAIGN_EARLY)


def _handle_early_pre_vote_response(core: Core, message: Message) -> None:
    if core.early.is_polling and not message.reject and message.term == core.term + 1:
        core.votes[message.from_] = True
        if core.tracker.vote_result(core.votes) is VoteResult.WON:
            start(core, Campaign.EARLY)


def _request_votes(core: Core, type_: MessageType, term: int, context: bytes = b"") -> None:
    last_index = core.log.last_index
    last_term = core.log.last_term
    for id_ in sorted(core.tracker.voters):
        if id_ == core.id:
            core.own_votes.append(Message(_RESPONSE_TO[type_], to=id_, from_=id_, term=term))
            continue
        core.send(Message(type_, to=id_, term=term, index=last_index, log_term=last_term, context=context))


# ---- voting


def handle_vote_request(core: Core, message: Message) -> None:
    """Respond to VOTE and PRE_VOTE, in any role.

    Learners vote too, because a learner may have been promoted without having applied the change yet.
    """
    if _is_abstaining(core):
        return
    is_real = message.type is MessageType.VOTE
    may_vote = (
        core.vote == message.from_
        or (core.vote == 0 and core.leader == 0)
        or (not is_real and message.term > core.term)
    )
    granted = may_vote and core.log.is_up_to_date(message.index, message.log_term)
    # A grant carries the candidate's term. In a pre-vote this member's own term may be lower, and the
    # candidate would drop a response with that term as stale.
    term = message.term if granted else core.term
    core.send(Message(_RESPONSE_TO[message.type], to=message.from_, term=term, reject=not granted))
    core.trace("answered_vote", candidate=message.from_, real=is_real, granted=granted)
    if granted and is_real:
        core.election_elapsed = 0
        core.vote = message.from_
    elif granted and message.context == CAMPAIGN_EARLY:
        early_election.yield_turn(core)


# ---- candidates


def _handle_vote_response(core: Core, message: Message) -> None:
    core.votes.setdefault(message.from_, not message.reject)
    result = core.tracker.vote_result(core.votes)
    if result is VoteResult.LOST:
        core.become_follower(core.term, 0)
    elif result is VoteResult.WON and core.role is Role.PRE_CANDIDATE:
        start(core, Campaign.ELECTION)
    elif result is VoteResult.WON:
        core.become_leader()
        leader.broadcast_append(core)


def _handle_timeout_now(core: Core, message: Message) -> None:
    """Start an election at the leader's request, for a leadership transfer.

    The pre-vote is skipped because the leader has verified that this member's log is up to date.
    """
    start(core, Campaign.TRANSFER)


def _follow(core: Core, message: Message) -> None:
    """Become a follower of the current term's leader."""
    core.become_follower(message.term, message.from_)
    follower.HANDLERS[message.type](core, message)


_COMMON: Final[dict[MessageType, Handler]] = {
    MessageType.APP: _follow,
    MessageType.HEARTBEAT: _follow,
    MessageType.SNAP: _follow,
}
FOLLOWER_HANDLERS: Final[dict[MessageType, Handler]] = {
    MessageType.TIMEOUT_NOW: _handle_timeout_now,
    MessageType.PRE_VOTE_RESP: _handle_early_pre_vote_response,
}
PRE_CANDIDATE_HANDLERS: Final[dict[MessageType, Handler]] = {
    **_COMMON,
    MessageType.PRE_VOTE_RESP: _handle_vote_response,
}
CANDIDATE_HANDLERS: Final[dict[MessageType, Handler]] = {
    **_COMMON,
    MessageType.VOTE_RESP: _handle_vote_response,
}
