"""The choice of the files for a moment and of those that pruning keeps, as tables without an archive."""

from types import SimpleNamespace

import pytest

from etcdpy.operations.backup.decision import (
    Choice,
    Refusal,
    choose_newest,
    choose_revision,
    choose_time,
    first_kept_segment,
    foreign_segments,
    undelivered_overlap,
)
from etcdpy.operations.backup.errors import DamagedError, StoreError
from etcdpy.operations.backup.format import Gap, Mark
from etcdpy.operations.backup.log_map import LogMap, Segment

pytestmark = pytest.mark.land

ERRORS = {"!": DamagedError("file", "is damaged"), "?": StoreError("refused")}


def parse_log(text):
    """`6-9` is a segment. `^` marks one without a link, `!` a damaged one, and `?` an undelivered one."""
    segments, errors = [], {}
    for word in text.split():
        first, *last = map(int, word.strip("^!?").split("-"))
        if last:
            segments.append(Segment(first, 0, 0, Mark(last[0], 0, 0), "", "" if "^" in word else "linked"))
        if word[-1] in ERRORS:
            errors[first] = ERRORS[word[-1]]
    return LogMap(segments, errors)


def parse_base(word):
    """`^` marks a base that records a gap."""
    index = int(word.strip("^"))
    return SimpleNamespace(index=index, mark=Mark(index, 0, 0), gap=Gap(0, "") if "^" in word else None)


@pytest.mark.parametrize(
    ("bases", "log", "expected"),
    [
        ("5", "", 5),
        ("5", "6-9 10-19", 19),
        ("5 25", "6-9 10-19", 25),
        ("5 25", "6-90 10-19 20-29", 90),
        ("5 ^19", "6-9 ^20-29", 29),
        ("5", "6-9 11-19", Refusal(10)),
        ("5", "7-9", Refusal(6)),
        # Damage
        ("5", "6-9 20!", Refusal(10)),
        ("5 25", "6! 9-9 10! 30-39", Refusal(10)),
        ("5 25", "10-19! 30-39", Refusal(26)),
        ("5 25", "10! 30!", Refusal(10)),
        ("5", "6-9 10!", Refusal(10)),
        ("5 12", "6-9 10! 20-29", Refusal(10)),
        ("5 12", "6! 10-19 30-39", Refusal(20)),
        ("5 12", "6! 10-19", 19),
        ("5 12", "6-19! 10-19", 19),
        ("5 12", "6-20! 10-19", Refusal(6)),
        ("5", "6-15 8-19 10! 16-29", 29),
        # Errors of the store
        ("5", "6-9 20?", Refusal(10)),
        ("5 ^10 25", "6-9 10? 20-29", Refusal(10)),
        ("5 25", "6? 10? 20-29", 29),
        ("5 25", "6-9 10? 20-29", 29),
        ("5 ^9 25", "6-7 10? 20-29", 29),
        ("5 ^20", "6-9 10? 20-29", 29),
        ("9 25", "6? 10-29", 29),
        ("5 25", "6? 10-29 40-49", Refusal(30)),
        ("5 25", "6? ^10-29 30!", Refusal(30)),
        ("5 25", "6-9 10?", Refusal(10)),
        ("5 10", "6-9 10?", Refusal(10)),
        ("5 25", "6-9 10? ^20-29", Refusal(10)),
        ("5 25", "6-19 10? 20-29", Refusal(10)),
        ("5 ^14 25", "6-9 10? 15? 20-29", Refusal(10)),
        ("20", "10? 20-29", Refusal(10)),
        ("8 25", "10? 20-29", Refusal(10)),
    ],
    ids=str,
)
def test_the_newest_state(bases, log, expected):
    bases, log = list(map(parse_base, bases.split())), parse_log(log)
    listed = [bases[-1].index, *log.errors, *(one.first_index for one in log.segments)]
    choice = choose_newest(bases, log, max(listed))
    assert (choice if isinstance(choice, Refusal) else choice.last_index) == expected


@pytest.mark.parametrize(
    ("last_indexes", "expected"),
    [({}, 0), ({1: 4, 5: 9}, 5), ({1: 19, 5: 25}, 5), ({1: 20, 5: 25}, 1), ({1: 4, 5: 90, 7: 9}, 5)],
    ids=str,
)
def test_the_first_segment_that_is_kept_for_a_base(last_indexes, expected):
    assert first_kept_segment(last_indexes, 20) == expected


def test_the_segment_in_which_a_revision_ends():
    base = SimpleNamespace(index=5, revision=3)
    rows = [(1, 5, 1, 3), (6, 9, 3, 6), (10, 12, 6, 6), (13, 15, 6, 8), (14, 14, 7, 7), (16, 17, 8, 8)]
    segments = [
        Segment(first, 0, before, Mark(last, after, 0), "", "") for first, last, before, after in rows
    ]
    choices = [choose_revision(base, segments, revision) for revision in (2, 3, 5, 6, 7, 8, 9)]
    assert [one and one.last_index for one in choices] == [None, 9, 9, 15, 15, 17, None]
    assert choose_revision(base, [], 3) == Choice(base, 3, 5)


def test_the_mark_and_the_base_of_a_time():
    bases = [SimpleNamespace(index=index, mark=Mark(index, 0, 10 * index)) for index in (5, 8)]
    choices = [choose_time(bases, [Mark(3, 0, 30), Mark(7, 0, 70)], time) for time in (29, 49, 50, 79, 80)]
    assert [one and (one.base.index, one.last_index) for one in choices] == [
        None,
        None,
        (5, 5),
        (5, 7),
        (8, 8),
    ]


def test_each_doubt_about_a_time_has_one_warning():
    for doubt, words in [
        ("is_after_end", "ends before"),
        ("has_late_writes", "lack"),
        ("is_clock_wrong", "clock"),
    ]:
        (warning,) = Choice(None, 0, 0, **{doubt: True}).time_warnings()
        assert words in warning


@pytest.mark.parametrize(
    ("bases", "change", "foreign"),
    [
        ("5", {}, []),
        ("5", {"previous_digest": "other", "digest": "other"}, [10]),
        ("", {"previous_digest": "other"}, [10]),
        ("9", {"previous_digest": "other"}, [10]),
        ("10", {"previous_digest": "other"}, []),
        ("10", {"revision_before": 1}, [10]),
        ("5", {"first_index": 11, "revision_before": 1}, []),
    ],
    ids=str,
)
def test_a_segment_of_another_history_is_named_once(bases, change, foreign):
    first, second, third = (one._replace(digest="linked") for one in parse_log("6-9 10-19 20-29").segments)
    log = LogMap([first, second._replace(**change), third], {})
    assert [
        one.first_index for _, one in foreign_segments(list(map(parse_base, bases.split())), log)
    ] == foreign


def test_an_overlapping_segment_follows_the_one_that_ends_last_and_may_continue_any():
    log = parse_log("1-5 6-9 7-8 8-9! 9-9 10-19")
    assert [(one.first_index, other.first_index) for one, other in log.successions()] == [
        (1, 6),
        (6, 7),
        (6, 9),
        (6, 10),
    ]
    assert log.covering(8).first_index == 7
    segments = [one._replace(digest="linked") if one.first_index in (1, 9) else one for one in log.usable]
    assert list(foreign_segments([], LogMap(segments, {}))) == []


def test_without_a_base_only_the_start_of_the_log_follows_no_pruned_file():
    assert [undelivered_overlap([], parse_log(f"{first}? 10-19"), 19) for first in (1, 2)] == [None, 2]
