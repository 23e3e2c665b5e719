"""The search for sequences of steps that break a promise of fencing, and the mistakes that it can find."""

import pytest

from etcdpy.operations.fencing import rule
from etcdpy.operations.fencing.records import Record
from etcdpy.operations.fencing.rule import Verdict, check_old_member, check_premise
from tests.operations.fencing.search import LAYOUTS, Search
from tests.support.tiers import sized

pytestmark = pytest.mark.land

STEPS = {
    "lose_disk",
    "reuse",
    "restore",
    "force",
    "make_copy",
    "reboot",
    "snapshot",
    "archive",
    "point in time",
    "go_back",
    "power_cut",
    "power_on",
    "cut_link",
    "promote",
}


@pytest.mark.timeout(3600)
def test_no_sequence_breaks_a_promise():
    search = Search()
    for layout in LAYOUTS:
        search.try_all(sized(1, 2) - (sum(layout) > 3), layout)
        search.try_random(seed=1, count=sized(5, 300), layout=layout)
    assert search.violations == []
    assert search.steps.keys() >= STEPS
    assert (+search.endings).keys() >= {"fenced", "both serve", "gave way", "refused", "must join"}


def ignore_leader(history, exemptions, peer, *, has_had_leader):
    return check_old_member(history, exemptions, peer, has_had_leader=False)


def fence_nobody(*_, **__):
    return Verdict.GO_ON


def fence_despite_a_quorum(history, exemptions, peer, *, has_had_leader):
    exemptions = exemptions._replace(outlived=frozenset())
    return check_old_member(history, exemptions, peer, has_had_leader=has_had_leader)


def go_by_address(cluster_id, record, other):
    is_listed = other.member_id in record.member_ids
    return Verdict.REFUSE if is_listed else check_premise(cluster_id, record, other)


def name_for_a_copy_too(record, history):
    return any(map(history.is_same, record.histories))


def name_by_cluster_id(record, history):
    return history.cluster_id in record.cluster_ids


@pytest.mark.release
@pytest.mark.parametrize(
    ("patch", "kind", "layout"),
    [
        ((rule, "check_old_member", ignore_leader), "stopped", (3, 0)),
        ((rule, "check_old_member", fence_nobody), "split", (3, 3)),
        ((rule, "check_old_member", fence_despite_a_quorum), "kept down", (3, 3)),
        ((rule, "outlived_by_peers", lambda *_: set()), "kept down", (5, 0)),
        ((rule, "count_unread", lambda *_: 0), "silent", (1, 1)),
        ((rule, "check_premise", go_by_address), "unrelated", (3, 0)),
        ((Record, "names", name_by_cluster_id), "unrelated", (3, 0)),
        ((Record, "names", name_for_a_copy_too), "copy", (1, 1)),
        ((rule, "are_rivals", lambda *_: False), "unreported", (1, 1)),
        ((rule, "find_grown_timeline", lambda record, _: next(iter(record.archived), "")), "stuck", (1, 1)),
    ],
)
def test_the_search_finds_a_mistake_in_the_rule(monkeypatch, patch, kind, layout):
    monkeypatch.setattr(*patch)
    search = Search()
    for seed in range(300):
        search.try_random(seed, count=1, layout=layout)
        if any(found == kind for found, *_ in search.violations):
            return
    pytest.fail(f"no violation of the kind {kind}")
