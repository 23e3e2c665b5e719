"""Whether a stalled leader hands over, and to whom, on made-up facts."""

from dataclasses import replace

from etcdpy.server.interfaces.damage import Health
from etcdpy.server.repair.hand_over import HandOver, Leadership, Stall, Stay, decide_hand_over
from etcdpy.server.repair.stalls import EXTRA_S_MAX, MEMORY_S, RecentStalls, extra_flush_s
from tests.server.agreement.evidence import table

HEALTHY = {3: Health.HEALTHY, 2: Health.HEALTHY}
FIRST = Stall(held_s=3, hand_overs=0, peers_s={})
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
    assert decide_hand_over(replace(raft, **changes), Health.STALLED, health, FIRST) == expected


FIVE = Leadership(is_leader=True, takes_proposals=True, voters=range(1, 6), matched={2: 8, 3: 9})
SLOW, BACK_OFF = Stay("the other voters have stalled lately"), Stay("this member has handed over lately")
STALLS = {
    "one has stalled": (3, 0, {2: 0, 3: 4}, HandOver(2)),
    "one has stalled, and the leader hangs": (99, 0, {2: 0, 3: 4}, HandOver(2)),
    "both have stalled": (14, 0, {2: 4, 3: 4}, SLOW),
    "both have stalled, and the leader hangs": (15, 0, {2: 4, 3: 4}, HandOver(3)),
    "long stalls everywhere": (50, 0, {2: 30, 3: 40}, SLOW),
    "the wait is capped": (120, 0, {2: 900, 3: 900}, HandOver(3)),
    "two of five have stalled": (3, 0, {2: 0, 3: 0, 4: 4, 5: 4}, SLOW),
    "learners have stalled": (3, 0, {2: 0, 3: 0, 6: 4, 7: 4}, HandOver(3)),
    "an earlier release beside a slow voter": (3, 0, {2: 4}, SLOW),
    "the second time": (14, 1, {}, BACK_OFF),
    "the second time, later": (15, 1, {}, HandOver(3)),
    "the third time": (29, 2, {}, BACK_OFF),
    "the third time, later": (30, 2, {}, HandOver(3)),
    "twice the shorter of two stalls": (60, 0, {2: 30, 3: 40}, HandOver(2)),
    "an earlier release beside two slow voters": (60, 0, {4: 30, 5: 40}, HandOver(3)),
    "the back-off is capped": (120, 5000, {}, HandOver(3)),
}


@table(("held_s", "hand_overs", "peers_s", "expected"), STALLS)
def test_recent_stalls_delay_only_a_stalled_leader(held_s, hand_overs, peers_s, expected):
    stall = Stall(held_s=held_s, hand_overs=hand_overs, peers_s=peers_s)
    assert decide_hand_over(FIVE, Health.STALLED, HEALTHY, stall) == expected
    for own in (Health.DAMAGED, Health.OUTVOTED, Health.HALTED):
        assert decide_hand_over(FIVE, own, HEALTHY, stall) == HandOver(3)


def test_stalls_and_hand_overs_are_forgotten():
    stalls = RecentStalls()
    stalls.record(0, 4, is_stalled=True)
    stalls.has_handed_over = True
    stalls.end_flush()
    assert (stalls.longest_s(MEMORY_S - 1), stalls.longest_s(MEMORY_S), stalls.hand_overs) == (4, 0, 1)
    stalls.record(MEMORY_S, 2, is_stalled=False)
    assert (stalls.longest_s(MEMORY_S), stalls.hand_overs) == (2, 0)
    stalls.end_flush()
    assert stalls.longest_s(MEMORY_S) == 0


def test_the_deadline_grows_with_the_flush_and_is_finite():
    sizes = [(10_000, 1 << 20), (900_000, 0), (0, 128 << 20), (1 << 40, 1 << 40)]
    assert [extra_flush_s(*size) for size in sizes] == [0, 18, 8, EXTRA_S_MAX]
