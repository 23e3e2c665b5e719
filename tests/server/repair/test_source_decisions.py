"""Whether member 1 requests a database, and from which peer, on made-up facts."""

from dataclasses import replace

from etcdpy.server.interfaces.damage import Health
from etcdpy.server.repair import obstacles, source_decisions
from etcdpy.server.repair.source_decisions import CATCH_UP_S, DamagedMember, Fallback, Pull
from tests.server.agreement.evidence import OPEN, known, table

FALLBACKS = {
    "a healthy peer": ([Health.HEALTHY, Health.BEHIND], 0, False, Fallback.PEER),
    "a member of etcd": ([Health.UNKNOWN], 0, True, Fallback.PEER),
    "a peer catches up": ([Health.BEHIND], CATCH_UP_S - 1, False, Fallback.UNDECIDED),
    "it takes too long": ([Health.BEHIND], CATCH_UP_S, False, Fallback.SELF),
    "all are damaged": ([Health.DAMAGED], 0, False, Fallback.SELF),
    "outvoted and alone": ([], 0, True, Fallback.NOWHERE),
}


@table(("reported", "waited_s", "is_contradicted", "expected"), FALLBACKS)
def test_decide_fallback(reported, waited_s, is_contradicted, expected):
    assert (
        source_decisions.decide_fallback(reported, 100, 100 + waited_s, is_contradicted=is_contradicted)
        is expected
    )


DAMAGED = DamagedMember(
    has_file=True,
    has_opponents=False,
    is_halted=False,
    is_outvoted=False,
    is_disputed=False,
    is_scrubbed=False,
    has_auto_maintenance=True,
    repairs=2,
    repairs_path="wal/repairs",
)
DIFFERING = replace(DAMAGED, has_opponents=True)  # from member 2
EMPTY = replace(DIFFERING, has_file=False, is_halted=True, is_outvoted=True, is_disputed=True)
ONE, TWO = {2: Health.HEALTHY}, {2: Health.HEALTHY, 3: Health.HEALTHY}
ALONE = obstacles.no_healthy_member(is_halted=False)
REPAIRS = {
    "healthy peers": (DAMAGED, TWO, Pull([2, 3])),
    "one is disputed": (DAMAGED, {2: Health.HEALTHY, 3: Health.DISPUTED}, Pull([2])),
    "one differs": (DIFFERING, TWO, Pull([3])),
    "the only one differs": (DIFFERING, ONE, obstacles.BEING_CHECKED),
    "the scrub found no cause": (replace(DIFFERING, is_scrubbed=True), ONE, obstacles.UNEXPLAINED),
    "halted, so no scrub": (replace(DIFFERING, is_halted=True), ONE, obstacles.UNEXPLAINED),
    "a settled difference": (DIFFERING, {}, ALONE),
    "a dispute without opponents": (replace(DAMAGED, is_disputed=True), {}, ALONE),
    "the majority is down": (EMPTY, {}, obstacles.NO_MAJORITY),
    "it is up": (EMPTY, ONE, obstacles.UNEXPLAINED),
    "it is down, but there is a file": (replace(EMPTY, has_file=True), {}, obstacles.UNEXPLAINED),
    "there was no majority": (replace(EMPTY, is_outvoted=False), {}, obstacles.UNEXPLAINED),
    "the peers differ": (DAMAGED, {2: Health.DISPUTED, 3: Health.UNKNOWN}, obstacles.SOURCES_DIFFER),
    "no peer is healthy": (DAMAGED, {2: Health.DAMAGED, 3: Health.BEHIND}, ALONE),
    "halted and alone": (replace(DAMAGED, is_halted=True), {}, obstacles.no_healthy_member(is_halted=True)),
    "switched off": (replace(DAMAGED, has_auto_maintenance=False), TWO, obstacles.MAINTENANCE_OFF),
    "only etcd": (DAMAGED, {2: Health.UNKNOWN}, obstacles.UNSUPPORTED),
    "too often": (replace(DAMAGED, repairs=3), TWO, obstacles.too_many_repairs(3, "wal/repairs")),
}


@table(("own", "health", "expected"), REPAIRS)
def test_decide_repair(own, health, expected):
    evidence = known({2: OPEN} if own.has_opponents else {})
    assert source_decisions.decide_repair(own, health, evidence) == expected


def test_only_a_member_that_applies_entries_can_overwrite_its_damage():
    assert "overwrite" in ALONE.text
    assert "overwrite" not in obstacles.no_healthy_member(is_halted=True).text


UNDAMAGED = {
    "outvoted": ({}, obstacles.UNEXPLAINED),
    "only stalled": ({"is_outvoted": False}, None),
    "just started": ({"has_seen_difference": False}, obstacles.NOT_COMPARED),
    "during the scrub": ({"is_scrubbed": False}, None),
}


@table(("changes", "expected"), UNDAMAGED)
def test_explain_undamaged(changes, expected):
    facts = {"is_outvoted": True, "has_seen_difference": True, "is_scrubbed": True} | changes
    assert source_decisions.explain_undamaged(**facts) == expected


SOURCES = {
    "the follower": ([], 3),
    "the leader after a failure": ([3], 2),
    "the follower failed first": ([3, 2], 3),
    "the leader failed first": ([2, 3], 2),
}


@table(("failed", "expected"), SOURCES)
def test_choose_source(failed, expected):
    assert source_decisions.choose_source([2, 3], failed, leader_id=2) == expected
