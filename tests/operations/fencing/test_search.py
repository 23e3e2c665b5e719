"""The search for sequences of steps that break a promise of fencing, and the mistakes that it can find."""

from dataclasses import replace

import pytest

from etcdpy.operations.fencing import rule
from etcdpy.operations.fencing.records import Exemptions, Record
from etcdpy.operations.fencing.rule import (
    Verdict,
    check_old_member,
    check_premise,
    choose_successor,
    continues_snapshot,
)
from tests.operations.fencing.model import World
from tests.operations.fencing.model_data import ORIGINAL, Settings
from tests.operations.fencing.search import LAYOUTS, Search, switchover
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
    "remove",
    "follow",
    "clone",
    "drill",
    "toggle_archive",
}


@pytest.mark.timeout(3600)
def test_no_sequence_breaks_a_promise():
    search = Search()
    for layout in LAYOUTS:
        search.try_all(sized(1, 2) - (sum(layout) > 3), layout)
        search.try_random(seed=1, count=sized(3, 250), layout=layout)
    assert search.violations == []
    assert search.steps.keys() >= STEPS
    assert (+search.endings).keys() >= {"fenced", "both serve", "gave way", "refused", "must join"}


@pytest.mark.parametrize("switchovers", range(4))
def test_going_back_restores_the_old_cluster_after_switchovers_and_a_failover(switchovers):
    world = World(3, Settings(archive_lag=0), 3)
    voters, replicas = world.sites
    for _ in range(switchovers):
        for step in (*switchover(replicas, voters), ("write", replicas[0])):
            world = world.after(step)
        voters, replicas = replicas, voters
    best, *others = replicas
    old = world.data[best]
    for step in (("stop", *voters, best), ("recover", best, best), ("start", best)):
        world = world.after(step)
    for host in others:
        assert ("follow", host) in world.possible_steps()
        world = world.after(("follow", host))
    world = world.after(("stop", *replicas))
    for host in world.hosts:
        assert ("go_back", host, ORIGINAL) in world.possible_steps()
        world = world.after(("go_back", host, ORIGINAL))
    world = world.after(("start", *world.hosts))
    assert world.leaders.keys() == set(world.hosts)
    assert all((data.members, data.writes) == (old.members, old.writes) for data in world.data.values())


def ignore_leader(own, exemptions, peer, *, has_had_leader):
    return check_old_member(own, exemptions, peer, has_had_leader=False)


def fence_nobody(*_, **__):
    return Verdict.GO_ON


def fence_despite_a_quorum(own, exemptions, peer, *, has_had_leader):
    exemptions = exemptions._replace(outlived=frozenset())
    return check_old_member(own, exemptions, peer, has_had_leader=has_had_leader)


def go_by_address(cluster_id, record, other):
    is_listed = other.member_id in record.member_ids
    return Verdict.REFUSE if is_listed else check_premise(cluster_id, record, other)


def name_for_a_copy_too(record, history):
    return any(map(history.is_same, record.histories))


def name_by_cluster_id(record, history):
    return history.cluster_id in record.cluster_ids


def follow_as_a_voter(own, exemptions, peers):
    return choose_successor(replace(own, is_learner=True), exemptions, peers)


def follow_without_a_leader(own, exemptions, peers):
    return choose_successor(own, exemptions, [replace(peer, has_leader=True) for peer in peers])


def follow_after_going_back(own, _exemptions, peers):
    return choose_successor(own, Exemptions(), peers)


def start_beside_any_learner(cluster_id, record, other):
    return Verdict.GO_ON if other.is_learner else check_premise(cluster_id, record, other)


def ignore_the_snapshots_index(own, record):
    return continues_snapshot(replace(own, last_index=10**6), record)


def ignore_the_successors_revision(own, record):
    return continues_snapshot(replace(own, revision=1), record)


def name_a_drill_in_the_archive(record):
    return tuple(filter(all, record.histories))


def overrule_only_known_clusters(exemptions, cluster_ids, *, is_overruling):
    return exemptions._replace(overruled=exemptions.overruled.union(cluster_ids))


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
        ((rule, "choose_successor", follow_as_a_voter), "deserted", (1, 1)),
        ((rule, "choose_successor", follow_without_a_leader), "misled", (3, 3)),
        ((rule, "choose_successor", follow_after_going_back), "overruled", (1, 2)),
        ((rule, "is_read", lambda *_: True), "lost", (1, 2)),
        ((Record, "kept_logs", property(lambda record: record.logs)), "lost", (1, 2)),
        ((rule, "check_premise", start_beside_any_learner), "overlooked", (1, 2)),
        ((rule, "continues_snapshot", lambda *_: False), "split", (1, 1)),
        ((rule, "continues_snapshot", ignore_the_snapshots_index), "unrelated", (1, 1)),
        ((rule, "continues_snapshot", ignore_the_successors_revision), "unrelated", (1, 1)),
        ((rule, "find_successors", lambda *_: []), "split", (1, 1)),
        ((rule, "find_successors", lambda _, archived: list(archived)), "unrelated", (1, 1)),
        ((rule, "may_succeed", lambda *_: False), "kept down", (1, 1)),
        ((Record, "named", property(name_a_drill_in_the_archive)), "copy", (1, 1)),
        ((Exemptions, "with_overruled", overrule_only_known_clusters), "overruled", (1, 1)),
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
