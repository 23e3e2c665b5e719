"""The search for sequences of steps that break a promise of fencing, and the mistakes that it can find."""

from dataclasses import replace

import pytest

from etcdpy.operations.fencing import rule
from etcdpy.operations.fencing.records import Record
from etcdpy.operations.fencing.rule import Verdict, check_old_member, check_premise, is_read
from tests.operations.fencing.search import Search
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
}


@pytest.mark.timeout(3600)
def test_no_sequence_breaks_a_promise():
    search = Search()
    search.try_all(sized(1, 3))
    for size in (3, 5):
        search.try_random(seed=1, count=sized(40, 3000), size=size)
    assert search.violations == []
    assert search.steps.keys() >= STEPS
    assert search.endings.keys() >= {"fenced", "refused", "must join"}


def ignore_leader(tail, peer, *, has_had_leader):
    return check_old_member(tail, peer, has_had_leader=False)


def ignore_forks(tail, logs):
    """Compare only positions, as if `--force-new-cluster` did not exist."""
    return is_read(replace(tail, writes={}), logs) and all(
        any(index <= log.committed for log in logs) for index in tail.writes
    )


def go_by_address(cluster_id, record, other):
    is_listed = other.member_id in record.member_ids
    return Verdict.REFUSE if is_listed else check_premise(cluster_id, record, other)


def name_for_a_copy_too(record, history):
    return any(map(history.is_same, record.histories))


def name_by_cluster_id(record, history):
    return history.cluster_id in record.cluster_ids


@pytest.mark.parametrize(
    ("patches", "kind"),
    [
        ([(rule, "check_old_member", ignore_leader)], "stopped"),
        ([(rule, "is_read", lambda *_: True)], "stranded"),
        ([(rule, "is_read", ignore_forks)], "stranded"),
        ([(rule, "is_read", ignore_forks), (Record, "names", name_by_cluster_id)], "stranded"),
        ([(rule, "check_premise", go_by_address)], "unrelated"),
        ([(Record, "names", name_for_a_copy_too)], "copy"),
        ([(rule, "are_rivals", lambda *_: False)], "unreported"),
        ([(rule, "find_grown_timeline", lambda record, _: next(iter(record.archived), ""))], "stuck"),
    ],
)
def test_the_search_finds_a_mistake_in_the_rule(monkeypatch, patches, kind):
    for patch in patches:
        monkeypatch.setattr(*patch)
    search = Search()
    for seed in range(300):
        search.try_random(seed, count=1, size=3)
        if any(found == kind for found, *_ in search.violations):
            return
    pytest.fail(f"no violation of the kind {kind}")
