"""An old file that the store cannot read stops no upload, and no restore of a log without a fork."""

from collections import Counter
from contextlib import suppress

import pytest

from etcdpy.operations.backup import names
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.checks import Checks
from etcdpy.operations.backup.archiver.survey import Survey, look
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.errors import StoreError, UnavailableError
from etcdpy.operations.backup.format import Gap
from etcdpy.operations.backup.retention import prune
from etcdpy.operations.backup.retrying_store import RetryingStore
from etcdpy.operations.backup.scan import TIMEOUTS_MAX
from tests.operations.backup.archives import History, back_to, newest, ranges

pytestmark = pytest.mark.release

# A directory store raises the first for a wrong permission, and the second for a bad disk block.
each_error = pytest.mark.parametrize("kind", [StoreError, UnavailableError])


def long_log(*, has_gap=False):
    history = History()
    history.base(5)
    history.log(6, 205)
    history.base(30)
    if has_gap:
        history.base(215, Gap(205, "compacted"))
    else:
        history.log(206, 215)
    history.log(216, 600)
    history.base(355)
    history.base(555)
    return history


def segment_names(history, *first_indexes):
    return [names.segment_name(history.id, one) for one in first_indexes]


def refuse(history, files, kind=StoreError):
    """Let all reads of the files fail. Return a counter of those reads."""
    attempts = Counter()

    def check(operation, name):
        if operation == "read" and name in files:
            attempts[name] += 1
            raise kind(f"cannot read {name}")

    history.store.before = check
    return attempts


def start_member(history):
    return look(history.archive, Survey.of_new(history.timeline), lists=True)


@each_error
@pytest.mark.parametrize("has_gap", [False, True])
def test_a_starting_member_finds_the_end_whichever_older_file_is_refused(has_gap, kind):
    history = long_log(has_gap=has_gap)
    needed = {
        names.timeline_name(history.id),
        names.manifest_name(history.id, 555),
        *segment_names(history, 596),
    }
    for name in history.store.contents.keys() - needed:
        refuse(history, [name], kind)
        assert start_member(history).end.index == 600, name


@each_error
@pytest.mark.parametrize("lists", [False, True])
@pytest.mark.parametrize("is_known", [False, True])
def test_a_running_member_follows_the_log_past_a_refused_segment(is_known, lists, kind):
    history = long_log()
    earlier = start_member(history)
    name = history.segment(601, 605).name
    known = start_member(history) if is_known else earlier
    refuse(history, [name], kind)
    with pytest.raises(StoreError, match=name):
        look(history.archive, known, lists=lists)
    history.log(606, 630)
    assert look(history.archive, known, lists=lists).end.index == 630


@each_error
def test_a_member_checks_the_newest_files_although_an_old_segment_is_refused(kind):
    history = long_log()
    survey = start_member(history)
    missing, refused = segment_names(history, 576, 26)
    del history.store.contents[missing]
    refuse(history, [refused], kind)
    assert Checks(history.archive, 100, 1 << 20, lambda: False).run(survey).name == missing


def forked(*, has_base=True):
    """Return a log with a long segment from 36 to 90, and the name of that segment."""
    history = History()
    history.base(5)
    history.log(6, 35)
    if has_base:
        history.base(45, Gap(35, "compacted"))
    history.log(46, 75, 1)
    history.base(60)
    return history, history.segment(36, 90).name


@each_error
@pytest.mark.parametrize("refused", [(36,), (36, 46)], ids=str)
def test_a_member_reports_no_damage_because_a_long_segment_is_refused(refused, kind):
    history, name = forked()
    survey = start_member(history)
    refuse(history, segment_names(history, *refused), kind)
    with pytest.raises(StoreError, match=name):
        Checks(history.archive, 100, 1 << 20, lambda: False).run(survey)


@each_error
def test_without_a_fork_the_newest_state_is_restored_whichever_old_segment_is_refused(kind):
    history = long_log()
    for name in segment_names(history, *history.catalog().log.listed(0, 500)):
        attempts = refuse(history, [name], kind)
        assert newest(history) == 600
        assert attempts[name] == 1, "each attempt of a command lasts until its timeout"


@each_error
def test_a_restore_that_needs_a_refused_segment_fails(kind):
    history = long_log()
    for name in segment_names(history, *history.catalog().log.listed(555, 600)):
        refuse(history, [name], kind)
        with pytest.raises(StoreError, match=name):
            newest(history)


def test_many_refused_segments_make_one_warning():
    history = long_log()
    files = segment_names(history, *range(6, 200, 10))
    refuse(history, files)
    catalog = history.catalog()
    assert catalog.choose().last_index == 600
    warnings = [str(one) for one in catalog.problems.values()]
    assert warnings == [
        f"cannot read {files[0]} (the first of 20 unread segments, which may hide later writes)"
    ]


def test_a_restore_waits_for_only_a_few_old_segments_on_a_failing_disk():
    history = long_log()
    attempts = refuse(history, segment_names(history, *range(46, 190, 10)), UnavailableError)
    catalog = TimelineCatalog(Archive(RetryingStore(history.store, retry_s=1e-9)), history.id)
    assert catalog.choose().last_index == 600
    assert len(attempts) == TIMEOUTS_MAX
    assert ["gave up" in str(one) for one in catalog.problems.values()] == [True]


@each_error
@pytest.mark.parametrize("first_index", [6, 16, 26, 36, 56])
def test_pruning_deletes_no_segment_unread_and_resumes_when_it_is_removed(first_index, kind):
    history = long_log()
    [name] = files = segment_names(history, first_index)
    refuse(history, files, kind)
    with pytest.raises(StoreError, match=name):
        prune(history.archive, history.id, back_to(357))
    assert history.store.counts["delete"] == 0
    del history.store.contents[name]
    assert prune(history.archive, history.id, back_to(357))
    catalog = history.catalog()
    assert (ranges(catalog), catalog.segments[0]) == ([(355, 600)], 346)


def test_a_refused_segment_before_the_remains_of_pruning_is_neither_passed_over_nor_pruned():
    history = History()
    history.base(5)
    history.log(6, 60, 1)
    history.base(30)
    prune(history.archive, history.id, back_to(35), lambda: history.store.counts["delete"] >= 12)
    name = history.segment(10, 80).name
    history.base(50)
    refuse(history, [name])
    with pytest.raises(StoreError, match=name):
        newest(history)
    with pytest.raises(StoreError, match=name):
        prune(history.archive, history.id, back_to(52))
    history.store.before = None
    assert newest(history) == 80


def test_a_refused_segment_is_not_pruned_if_only_its_own_header_shows_that_it_is_long():
    history = History()
    history.base(5)
    history.log(6, 65, 1)
    history.base(12)
    history.base(50)
    assert prune(history.archive, history.id, back_to(14))
    history.base(9)
    refuse(history, [history.segment(10, 80).name])
    with pytest.raises(StoreError):
        prune(history.archive, history.id, back_to(52))
    history.store.before = None
    assert newest(history) == 80


@each_error
@pytest.mark.parametrize("has_base", [False, True])
def test_a_refused_long_segment_is_neither_passed_over_nor_pruned(has_base, kind):
    history, name = forked(has_base=has_base)
    refuse(history, [name], kind)
    with pytest.raises(StoreError, match=name):
        newest(history)
    with pytest.raises(StoreError, match=name):
        prune(history.archive, history.id, back_to(62))
    history.store.before = None
    assert newest(history) == 90


@pytest.mark.parametrize("needed", [215, 355])
def test_pruning_past_a_gap_deletes_nothing_until_it_has_read_every_older_header(needed):
    history = long_log(has_gap=True)
    for name in segment_names(history, *history.catalog().log.listed(0, needed)):
        refuse(history, [name])
        with pytest.raises(StoreError, match=name):
            prune(history.archive, history.id, back_to(needed + 2))
    assert history.store.counts["delete"] == 0
    history.store.before = None
    assert prune(history.archive, history.id, back_to(needed + 2))


def test_pruning_does_not_read_the_headers_again_after_a_failure():
    history, known = long_log(), {}
    refuse(history, segment_names(history, 336))
    with pytest.raises(StoreError):
        prune(history.archive, history.id, back_to(357), known_ends=known)
    refuse(history, segment_names(history, *range(6, 336, 10)))
    assert prune(history.archive, history.id, back_to(357), known_ends=known)
    assert (history.catalog().segments[0], known) == (346, {})


def test_pruning_forgets_the_headers_once_another_member_has_pruned():
    history, known = long_log(), {}
    refuse(history, segment_names(history, 336))
    with pytest.raises(StoreError):
        prune(history.archive, history.id, back_to(357), known_ends=known)
    history.store.before = None
    prune(history.archive, history.id, back_to(32))
    name = history.segment(6, 700).name
    known[name, len(history.store.contents[name])] = 15  # as if the pruned file had had the same size
    prune(history.archive, history.id, back_to(357), known_ends=known)
    assert newest(history) == 700


def test_an_outage_ends_the_scan_and_the_restore():
    history = long_log()
    attempts = refuse(history, segment_names(history, *history.catalog().segments), UnavailableError)
    with pytest.raises(UnavailableError):
        newest(history)
    assert attempts.total() == TIMEOUTS_MAX


@pytest.mark.parametrize("failing_read", [1, 2, 3])
def test_a_long_segment_is_not_pruned_whichever_read_of_it_fails(failing_read):
    history, reads = History(), Counter()
    history.base(5)
    history.log(6, 35)
    history.log(46, 200, 1)
    name = history.segment(36, 300).name
    history.base(180)

    def fail_once(operation, file):
        reads[operation, file] += 1
        if file == name and reads["read", name] == failing_read:
            raise StoreError(f"cannot read {name}")

    history.store.before = fail_once
    with suppress(StoreError):
        prune(history.archive, history.id, back_to(182))
    assert name in history.store.contents
