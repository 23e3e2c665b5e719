"""A single follower whose ticks and messages come from the test."""

from etcdpy.raft.messages import CAMPAIGN_EARLY, Message, MessageType
from tests.raft.network import answers, member_with

ELECTION_TICKS = 10


def follower(id_=3, *, ticks=0, is_leader_gone=True, **options):
    """Return a follower of member 1 in term 1, `ticks` after the last heartbeat."""
    member = member_with(id_, (1, 2, 3, 4), 1, randrange=lambda n: n - 1, **options)
    member.node.step(Message(MessageType.HEARTBEAT, from_=1, to=id_, term=1))
    for _ in range(ticks):
        member.node.tick()
    answers(member)
    member.node.report_leader_gone(is_leader_gone)
    return member


def responds(member, context, *, kind=MessageType.PRE_VOTE, from_=2, term=2, index=1):
    member.node.step(
        Message(kind, from_=from_, to=member.id, term=term, index=index, log_term=1, context=context)
    )
    return bool(answers(member))


def polling_ticks(member, count):
    """Return the numbers of the ticks at which a member sends an early pre-vote."""
    found = []
    for number in range(1, count + 1):
        member.node.tick()
        if any(message.context == CAMPAIGN_EARLY for message in answers(member)):
            found.append(number)
    return found
