"""Whether a stalled leader hands over, and to whom, on made-up facts."""

from dataclasses import replace

from etcdpy.server.base.damage import Health
from etcdpy.server.repair.hand_over import HandOver, Leadership, Stay, decide_hand_over
from tests.server.agreement.test_votes import table

HEALTHY = {3: Health.HEALTHY, 2: Health.HEALTHY}
NO_TARGET = Stay("no voter is healthier")
HAND_OVERS = {
    "the healthiest": ({}, {2: Health.HEALTHY, 3: Health.UNKNOWN}, HandOver(2)),
    "the longest log": ({}, HEALTHY, HandOver(3)),
    "the lowest id": ({"matched": {2: 9, 3: 9}}, HEALTHY, HandOver(2)),
    "a lesser fault": ({}, {2: Health.DAMAGED}, HandOver(2)),
    "the same fault, or a worse one": ({}, {2: Health.STALLED, 3: Health.HALTED}, NO_TARGET),
    "only learners": ({"voters": (1,)}, HEALTHY, NO_TARGET),
    "a follower": ({"is_leader": False}, HEALTHY, Stay("this member is not the leader")),
    "during a transfer": ({"takes_proposals": False}, HEALTHY, Stay("a transfer is in progress")),
}


@table(("changes", "health", "expected"), HAND_OVERS)
def test_decide_hand_over(changes, health, expected):
    raft = Leadership(is_leader=True, takes_proposals=True, voters=(1, 2, 3), matched={2: 8, 3: 9})
    assert decide_hand_over(replace(raft, **changes), Health.STALLED, health) == expected
