"""The rule of fencing, and the reports that it reads."""

import json
from dataclasses import replace

import pytest

from etcdpy.operations.fencing import codec, files
from etcdpy.operations.fencing.rule import Verdict, count_left_out, decide, witnessed_after
from etcdpy.operations.fencing.sides import Activity, History, LogTail, Record, Side, Write

GO_ON, WAIT, FENCE, SPLIT = Verdict.GO_ON, Verdict.WAIT, Verdict.FENCE, Verdict.SPLIT_BRAIN
RECORD = Record(100.0, 50, frozenset({11, 12}), ("http://a",), {History(1, 5): 40}, frozenset({7}))
EARLIER = Activity(Write(2, 60, 8, 90.0), 60)
LATER = Activity(Write(2, 61, 9, 110.0), 61)
OLD = Side(History(1, 5), 12, activity=EARLIER)
NEW = Side(History(2), 21, has_served=False, record=RECORD)
WRITTEN = replace(NEW, activity=LATER)
SIBLING = replace(NEW, history=History(3), member_id=31)

# Two members, and the verdict of each.
CASES = {
    "only the recovered cluster has written": (WRITTEN, replace(OLD, has_leader=True), GO_ON, FENCE),
    "only the old cluster has written": (NEW, replace(OLD, activity=LATER), FENCE, GO_ON),
    "both have written": (WRITTEN, replace(OLD, activity=LATER), SPLIT, SPLIT),
    "neither, with a leader": (NEW, replace(OLD, has_leader=True), FENCE, GO_ON),
    "neither, without a leader": (NEW, OLD, GO_ON, WAIT),
    "a leader that has lost its data": (
        NEW,
        Side(History(1), 12, has_leader=True, is_empty=True),
        GO_ON,
        FENCE,
    ),
    "an empty cluster that was recovered": (
        replace(NEW, record=replace(RECORD, revision=1)),
        Side(History(1), 12, has_leader=True, is_empty=True),
        FENCE,
        GO_ON,
    ),
    "a write that the recovery has read": (
        WRITTEN,
        replace(OLD, activity=Activity(Write(2, 40, 7, 110.0))),
        GO_ON,
        FENCE,
    ),
    "going back": (WRITTEN, replace(OLD, activity=replace(EARLIER, went_back_at=101.0)), SPLIT, SPLIT),
    "a lagging member of a side that has written": (
        replace(WRITTEN, witnessed={History(1, 5): LATER}),
        OLD,
        SPLIT,
        SPLIT,
    ),
    "a second recovery of a cluster that has written": (
        replace(NEW, record=replace(RECORD, outdated_ids=frozenset({1}))),
        replace(OLD, has_leader=True),
        GO_ON,
        FENCE,
    ),
    "a member that has joined after the sources ended": (WRITTEN, replace(OLD, member_id=13), GO_ON, FENCE),
    "a sibling that has written": (WRITTEN, replace(SIBLING, has_served=True), GO_ON, FENCE),
    "a sibling that has served": (replace(NEW, has_served=True), SIBLING, GO_ON, FENCE),
    "siblings that start together": (NEW, SIBLING, FENCE, GO_ON),
    "a sibling with more data": (replace(NEW, record=replace(RECORD, revision=51)), SIBLING, GO_ON, FENCE),
    "siblings that have written": (WRITTEN, replace(SIBLING, activity=LATER), SPLIT, SPLIT),
    "a copy": (replace(WRITTEN, record=None), OLD, Verdict.UNRELATED, Verdict.UNRELATED),
    "another cluster": (WRITTEN, Side(History(9), 91), Verdict.UNRELATED, Verdict.UNRELATED),
}


@pytest.mark.parametrize("case", CASES)
def test_each_side_gets_its_verdict_whatever_the_other_clock_shows(case):
    first, second, *verdicts = CASES[case]
    assert [decide(first, second), decide(second, first)] == verdicts
    for offset in (-1e6, 1e6):
        moved = [codec.load_side(codec.dump_side(side, 120), 120 + offset) for side in (first, second)]
        assert [decide(*moved), decide(*reversed(moved))] == verdicts


def test_a_member_that_catches_up_takes_the_time_of_its_peer():
    late = Activity(replace(EARLIER.write, time=500.0), 60)
    guess = Activity(Write(3, 70, 0, 500.0), 70)
    assert late.merged(EARLIER) == EARLIER.merged(late) == EARLIER
    assert guess.merged(replace(EARLIER, checked_index=70)).write == EARLIER.write
    assert guess.merged(EARLIER) == guess, "the peer has not seen all entries of the snapshot"
    assert EARLIER.merged(LATER) == LATER


def test_a_recovered_member_forgets_a_write_that_turns_out_to_be_old():
    late = replace(OLD, activity=Activity(replace(EARLIER.write, time=500.0), 60))
    witness = replace(WRITTEN, witnessed=witnessed_after(WRITTEN, late))
    assert witness.witnessed == {OLD.history: late.activity}
    assert witnessed_after(witness, OLD) == {}


def test_the_writes_beyond_the_logs_of_the_record_are_counted():
    tail = LogTail(OLD.history, 12, 44, {44: 7, 45: 8, 47: 9})
    assert count_left_out(OLD, WRITTEN, lambda: tail) == 3 + 2, "7 is an uncommitted write that was read"
    assert replace(tail, history=History(1, 6)).count_left_out(RECORD) == 43 + 2
    with_snapshot = replace(RECORD, log_ends={**RECORD.log_ends, History(0): 1000})
    assert tail.count_left_out(with_snapshot) == 3 + 2
    further = replace(SIBLING, record=replace(RECORD, revision=53))
    assert count_left_out(further, WRITTEN, lambda: tail) == 3


@pytest.mark.parametrize("wrong", [None, [], "text", {"write": 1}, float("nan"), 1e400])
def test_a_malformed_report_raises_only_value_error(wrong):
    fields = json.loads(codec.dump_side(WRITTEN, 0))
    for name in ("history", "activity", "record", "member_id"):
        body = json.dumps(fields | {name: wrong}).encode()
        if (name, wrong) != ("record", None):
            with pytest.raises(ValueError, match=r"."):
                codec.load_side(body, 0)


def test_a_file_counts_as_missing_if_it_is_damaged_or_of_another_cluster(tmp_path):
    files.write_activity(tmp_path, OLD.history, replace(LATER, went_back_at=1.5))
    files.write_activity(tmp_path, OLD.history, EARLIER)
    assert files.read_activity(tmp_path, OLD.history) == EARLIER
    assert files.read_activity(tmp_path, History(1, 6)) is None
    path = tmp_path / "last-write"
    path.write_bytes(path.read_bytes().replace(b"90.0", b"99.0"))
    assert files.read_activity(tmp_path, OLD.history) is None
