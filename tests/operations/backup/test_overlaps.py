"""A segment is found and kept however many segments of another member begin inside it."""

import random
from contextlib import nullcontext
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcdpy.commands.utl.backup.restore import _check_above
from etcdpy.operations.backup import documents, names, newest_accounts
from etcdpy.operations.backup.archiver.checks import Checks
from etcdpy.operations.backup.archiver.survey import Survey, look
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.errors import BackupError, DamagedError, NewerFormatError, NotRestorableError
from etcdpy.operations.backup.format import Gap, Mark
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.replay import Replay
from etcdpy.operations.backup.retention import prune
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.replay_outcome import safe_revision
from tests.operations.backup.archives import SECOND, History, back_to, newest, ranges, read_moment

pytestmark = pytest.mark.release


def forked(short_segments=20, marks=None, *, records_gap=True):
    """One member has continued after a gap with short segments, and another has uploaded 36 to 80."""
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45, Gap(35, "compacted") if records_gap else None)
    history.log(46, 45 + short_segments, 1)
    history.segment(36, 80, marks)
    return history


def prune_some(history, second, deletions):
    """Prune, and stop after a number of deletions."""
    files = history.store.contents
    left = len(files) - deletions
    prune(history.archive, history.id, back_to(second), lambda: len(files) <= left)


@pytest.mark.parametrize("short_segments", [7, 8, 20])
@pytest.mark.parametrize("end", [80, 90])
def test_a_long_segment_is_restored_and_is_no_damage(short_segments, end):
    history = forked(short_segments)
    history.log(81, end)
    assert (ranges(history.catalog()), newest(history)) == ([(5, end)], end)
    survey = look(history.archive, Survey.of_new(history.timeline), lists=True)
    assert survey.end.index == end, "a starting member compares its log with the last entry"
    assert Checks(history.archive, 100, 1 << 20, lambda: False).run(survey) is None


def test_the_log_may_be_linked_to_a_long_segment():
    history = forked(35)
    history.segment(81, 90)
    assert newest(history) == 90


def test_a_damaged_long_segment_is_not_replaced_by_an_older_state():
    history = forked()
    catalog = history.catalog()
    assert catalog.choose().last_index == 80
    catalog.exclude(DamagedError(names.segment_name(history.id, 36), "is damaged"))
    with pytest.raises(NotRestorableError, match="36 is damaged"):
        catalog.choose()
    assert catalog.choose(revision=65).last_index == 65


def test_a_long_segment_is_found_although_the_base_of_the_gap_is_damaged():
    history = forked()
    catalog = history.catalog()
    catalog.exclude(DamagedError(catalog.bases[1].name, "is damaged"))
    assert read_moment(catalog) == (5, history.entries(6, 80))


@pytest.mark.parametrize("manifest", ["lacks the gap", "is damaged"])
def test_a_long_segment_is_found_and_kept_without_a_record_of_the_gap(manifest):
    history = forked(records_gap=False)
    if manifest == "is damaged":
        history.store.contents[names.manifest_name(history.id, 45)] = b"x"
    history.base(60)
    assert newest(history) == 80
    prune(history.archive, history.id, back_to(62))
    assert newest(history) == 80


@pytest.mark.parametrize("short_segments", [3, 20])
@pytest.mark.parametrize("exact", [(), (40,)], ids=str)
def test_a_time_gets_the_exact_mark_of_a_short_segment_inside_a_late_one(short_segments, exact):
    marks = [*(Mark(one, one, one * SECOND) for one in exact), Mark(80, 80, 80 * SECOND, True)]
    catalog, last = forked(short_segments, marks).catalog(), 45 + short_segments
    for index in range(45, 80):
        choice = catalog.choose(time_ns=index * SECOND + SECOND // 2)
        assert (choice.revision, choice.has_late_writes) == (min(index, last), index >= last)


@pytest.mark.parametrize("end", [71, 75, 90, 120])
def test_late_segments_before_and_inside_a_fork_hide_no_later_time(end):
    history = History()
    history.base(5)
    history.log(6, 15)
    for after, last in pairwise([*range(15, 45), *range(46, 71, 2)]):
        history.segment(after + 1, last, [Mark(last, last, 200 * SECOND, True)])
    history.base(45, Gap(15, "compacted"))
    history.log(46, 67, 2)
    history.segment(68, 70)
    history.log(71, end, 1)
    for index in range(45, end + 1):
        assert history.catalog().choose(time_ns=index * SECOND).revision == index


def test_a_long_segment_of_pruned_entries_is_found():
    history = History()
    history.base(5)
    history.log(6, 60, 1)
    history.base(30)
    assert prune(history.archive, history.id, back_to(35))
    history.log(10, 19, 1)
    history.segment(20, 80)
    assert newest(history) == 80


def test_pruning_keeps_a_long_segment_until_a_later_base_replaces_it():
    history = forked()
    history.base(60)
    assert prune(history.archive, history.id, back_to(62))
    assert (ranges(history.catalog()), newest(history)) == ([(60, 80)], 80)
    assert look(history.archive, Survey.of_new(history.timeline), lists=True).end.index == 80
    history.log(81, 100)
    history.base(95)
    assert prune(history.archive, history.id, back_to(97))
    catalog = history.catalog()
    assert (ranges(catalog), list(catalog.segments)) == ([(95, 100)], [91])


@pytest.mark.parametrize("deletions", range(5))
def test_interrupted_pruning_hides_no_long_segment_after_the_kept_base(deletions):
    history = forked(34)
    history.segment(80, 81)
    history.log(82, 100, 1)
    history.segment(81, 120)
    history.base(60)
    history.base(82)
    prune_some(history, 83, deletions)
    assert newest(history) == 120


def test_a_long_segment_is_kept_if_the_oldest_base_is_damaged():
    history = forked()
    history.base(60)
    prune(history.archive, history.id, back_to(62))
    history.store.contents[names.manifest_name(history.id, 45)] = b"x"
    assert prune(history.archive, history.id, back_to(62))
    assert newest(history) == 80


def test_a_damaged_segment_hides_no_long_one_that_follows_it():
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45, Gap(35, "compacted"))
    history.segment(46, 49)
    history.log(50, 53, 2)
    history.log(54, 75, 1)
    damaged = history.segment(36, 50)
    history.segment(51, 100)
    history.base(70)
    history.store.contents[damaged.name] = b"x"
    assert newest(history) == 100
    prune(history.archive, history.id, back_to(72))
    assert newest(history) == 100


def test_an_unreadable_segment_at_an_old_base_does_not_hinder_a_restore_and_is_pruned():
    history = History()
    history.base(5)
    damaged = history.log(6, 305)[2]
    history.base(30)
    history.base(250)
    history.store.contents[damaged.name] = b"x"
    catalog = history.catalog()
    assert (catalog.choose().last_index, list(catalog.problems)) == (305, [damaged.name])
    prune(history.archive, history.id, back_to(255))
    assert damaged.name not in history.store.contents


def test_a_restore_names_an_unreadable_segment_that_may_end_the_log():
    history = forked()
    name = names.segment_name(history.id, 36)
    history.store.contents[name] = b"x"
    catalog = history.catalog()
    assert (catalog.choose().last_index, list(catalog.problems)) == (65, [name])


def test_a_long_segment_of_a_newer_release_stops_restore_and_pruning(monkeypatch):
    history = forked()
    history.base(60)
    del history.store.contents[names.segment_name(history.id, 36)]
    with monkeypatch.context() as patch:
        patch.setattr(documents, "FORMAT", documents.FORMAT + 1)
        history.segment(36, 80)
    files = dict(history.store.contents)
    with pytest.raises(NewerFormatError):
        history.catalog().choose()
    with pytest.raises(NewerFormatError):
        prune(history.archive, history.id, back_to(62))
    assert history.store.contents == files


@pytest.mark.parametrize("base", [55, 80])
@pytest.mark.parametrize("fault", ["header", "size", "deleted"])
def test_a_branch_is_listed_restored_and_kept_however_far_after_a_lost_segment_it_continues(fault, base):
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45)
    history.log(46, 59, 1)
    history.segment(60, 62)
    history.log(63, 85, 1)
    files, name = history.store.contents, history.segment(36, 60).name
    history.segment(61, 100)
    history.base(base)
    if fault == "deleted":
        del files[name]
    else:
        files[name] = b"x" if fault == "header" else files[name][:-3]
    catalog = history.catalog()
    catalog.check_sizes()
    assert (ranges(catalog)[-1], newest(history)) == ((45, 100), 100)
    timeline = Catalog(history.archive).choose_timeline()
    assert (timeline.choose(revision=99).last_index, timeline.highest_revision()) == (100, 100)
    assert prune(history.archive, history.id, back_to(base + 2))
    assert newest(history) == 100


def pruned(deletions):
    history = History()
    history.base(5)
    history.log(6, 60, 1)
    history.base(30)
    prune_some(history, 35, deletions)
    return history


def test_a_late_segment_before_the_remains_of_interrupted_pruning_is_restored_and_kept():
    history = pruned(12)
    history.segment(10, 80)
    assert newest(history) == 80
    prune(history.archive, history.id, back_to(35))
    assert newest(history) == 80


def test_a_log_that_is_linked_to_such_a_segment_is_no_damage():
    history = pruned(12)
    history.segment(10, 60)
    history.segment(61, 70)
    survey = look(history.archive, Survey.of_new(history.timeline), lists=True)
    assert Checks(history.archive, 100, 1 << 20, lambda: False).run(survey) is None
    assert newest(history) == 70


def test_a_late_base_before_the_oldest_one_hides_no_segment():
    history = pruned(100)
    history.base(9)
    history.log(10, 19, 1)
    history.segment(20, 80)
    assert newest(history) == 80


def test_a_late_base_before_all_segments_hides_none():
    history = pruned(12)
    history.base(7)
    history.segment(10, 80)
    assert newest(history) == 80


@pytest.mark.parametrize("base", [7, 8, 9, 10])
def test_a_late_base_and_segment_before_the_remains_of_pruning_are_restored_and_kept(base):
    history = pruned(12)
    history.base(base)
    history.segment(10, 80)
    prune(history.archive, history.id, back_to(35))
    assert newest(history) == 80


def without_the_base_of_the_fork():
    history = forked()
    history.base(60)
    del history.store.contents[names.manifest_name(history.id, 45)]
    return history


def test_a_long_segment_near_the_end_is_restored_although_no_base_shows_the_fork():
    assert newest(without_the_base_of_the_fork()) == 80


def far_overlap():
    """No base is near the long segment, and hundreds of others begin inside it."""
    history = History()
    history.base(5)
    history.log(6, 605, 2)
    history.base(500)
    history.segment(101, 700)
    return history


def test_a_long_segment_far_from_the_bases_and_the_end_is_restored():
    history = far_overlap()
    late = Moment(time_ns=800 * SECOND, cluster_revision=700)
    for moment in (Moment(), Moment(revision=700), Moment(index=700), Moment(time_ns=800 * SECOND), late):
        assert choose_files(history.catalog(), moment).last_index == 700


def test_users_are_compared_up_to_the_end_of_a_hidden_long_segment(monkeypatch):
    def stop(replay, *_arguments):
        raise BackupError(f"compared up to {replay.timeline.newest().index}")

    timeline = without_the_base_of_the_fork().catalog()
    state = SimpleNamespace(backend=SimpleNamespace(consistent_index=timeline.newest().index))
    monkeypatch.setattr(newest_accounts, "temporary_backend", nullcontext)
    monkeypatch.setattr(newest_accounts, "_copy_latest", stop)
    with pytest.raises(BackupError, match="compared up to 80"):
        newest_accounts.newest_accounts(Replay(state, timeline, Path(), None, None, ()), None)
    assert not timeline.log.is_scanned


def test_a_small_bump_is_compared_with_the_end_of_a_hidden_long_segment():
    catalog = Catalog(without_the_base_of_the_fork().archive)
    timeline = catalog.choose_timeline()
    _check_above(catalog, 60, safe_revision(catalog), [timeline])
    assert not timeline.log.is_scanned
    with pytest.raises(CommandError, match="has reached 80"):
        _check_above(catalog, 60, 80, [timeline])


def test_a_member_that_stops_cancels_its_scan():
    history = far_overlap()
    history.base(650)
    history.segment(701, 710)
    survey, counts = look(history.archive, Survey.of_new(history.timeline), lists=True), history.store.counts
    counts.clear()
    with pytest.raises(BackupError, match="cancelled"):
        Checks(history.archive, 100, 1 << 20, lambda: counts["read"] > 50).run(survey)
    assert counts["read"] < 100


def test_segments_that_are_pruned_after_the_listing_cause_no_warning():
    history = far_overlap()
    catalog = history.catalog()
    assert prune(history.archive, history.id, back_to(502))
    assert (catalog.choose().last_index, catalog.problems) == (700, {})


def test_pruning_keeps_a_long_segment_although_no_base_shows_the_fork():
    history = without_the_base_of_the_fork()
    assert prune(history.archive, history.id, back_to(62))
    assert newest(history) == 80


def test_a_gap_that_is_filled_exactly_remains_the_sign_of_an_earlier_branch():
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45, Gap(35, "compacted"))
    history.log(46, 59, 1)
    history.segment(60, 62)
    history.log(63, 85, 1)
    history.segment(61, 150)
    history.base(55)
    history.base(90, Gap(85, "compacted"))
    history.log(91, 95)
    assert prune(history.archive, history.id, back_to(57))
    history.segment(86, 90)
    assert newest(history) == 150


def test_pruning_stops_reading_headers_when_the_member_stops():
    history = History()
    history.base(5)
    history.base(30, Gap(5, "compacted"))
    history.log(31, 500, 1)
    history.base(250)
    counts = history.store.counts
    assert prune(history.archive, history.id, back_to(252), lambda: counts["read"] > 50) == 0
    assert counts["read"] < 100


def test_an_old_gap_is_pruned_although_the_log_forks_later():
    history = History()
    history.base(5)
    history.log(6, 25)
    history.base(30, Gap(25, "compacted"))
    history.log(31, 120)
    history.base(90)
    history.base(125, Gap(120, "compacted"))
    history.log(126, 145, 1)
    history.segment(121, 160)
    prune(history.archive, history.id, back_to(92))
    assert ranges(history.catalog()) == [(90, 160)]


@pytest.mark.parametrize("is_resumed", [True, False])
def test_a_hole_before_a_base_without_a_record_is_a_gap_only_if_the_log_was_resumed_there(is_resumed):
    history = History()
    history.base(5)
    history.log(6, 35 if is_resumed else 45)
    history.base(45)
    history.log(46, 60)
    history.store.contents.pop(names.segment_name(history.id, 36), None)
    assert history.catalog().spans()[0].end_reason.startswith("a gap") == is_resumed


@pytest.mark.parametrize(
    "moment",
    [
        Moment(revision=1000),
        Moment(index=1000),
        Moment(time_ns=1000 * SECOND),
        Moment(time_ns=2000 * SECOND, cluster_revision=1000),
    ],
)
def test_a_log_that_reaches_a_named_point_is_not_read_through(moment):
    history = History()
    history.base(5)
    history.log(6, 1000, 1)
    history.base(300)
    history.base(600)
    prune(history.archive, history.id, back_to(301))
    history.store.counts.clear()
    assert choose_files(history.catalog(), moment).last_index == 1000
    assert history.store.counts["read"] < 20


def upload(history, rng, firsts, first, last):
    """Write segments as one member does, which stops when it meets a segment of another one."""
    longest = rng.choice((1, 2, 60))
    while first <= last and first not in firsts:
        firsts.add(first)
        first = history.segment(first, first + rng.randrange(longest)).last_index + 1
    return first - 1


@pytest.mark.parametrize("seed", range(30))
def test_random_branches_and_interrupted_pruning_lose_no_entry(seed):
    rng, history, firsts = random.Random(seed), History(), set()
    history.base(5)
    end = upload(history, rng, firsts, 6, rng.randrange(60, 120))
    indexes = sorted(rng.sample(range(6, 60), 6))
    for before, index in pairwise([5, *indexes]):
        is_fork = rng.random() < 0.4
        history.base(index, Gap(before, "compacted") if is_fork else None)
        if is_fork:
            end = max(end, upload(history, rng, firsts, index + 1, rng.randrange(60, 120)))
    for index in indexes:
        prune_some(history, index, rng.randrange(30))
        assert newest(history) == end
        moment = rng.randint(index, end)
        base, entries = read_moment(history.catalog(), time_ns=moment * SECOND)
        assert entries == history.entries(base + 1, moment)
