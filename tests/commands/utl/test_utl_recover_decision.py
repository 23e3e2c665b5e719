"""The choice of `etcdpyutl recover`, without files."""

from dataclasses import replace
from itertools import permutations

import pytest

from etcdpy.operations.fencing.records import Record
from etcdpy.operations.recover.decision import Code, Decision, covers, decide, is_superseded
from etcdpy.operations.recover.facts import Facts, Fingerprint, SourceKind
from etcdpy.operations.recover.losses import Result, count_left_out, describe_losses


def log(text, **facts):
    """Return a directory. Each word of `text` is an entry, and `|` follows the last committed one.

    An entry is its term and a letter for a write, `-` for an empty entry, `!` for a forced one, `@` and a
    letter for an anchor, or nothing if only the term is known. `.` is an entry that the log does not have.
    """
    entries = {}
    for index, word in enumerate(text.replace("|", "").split(), 1):
        if "@" in word:
            entries[index] = Fingerprint(int(word[0]), anchor=word[2:])
        elif word != ".":
            data = word[1:]
            is_write = data not in ("-", "!")
            entries[index] = Fingerprint(int(word[0]), data, data, data.isalpha(), is_write, data == "!")
    usual = {"revision": 10, "cluster_id": 1, "history_id": 7, "member_id": 1, "members": frozenset({1, 2})}
    committed = len(text.partition("|")[0].split())
    return Facts("", SourceKind.DIRECTORY, entries=entries, committed=committed, **usual | facts)


def archive(text, **facts):
    return replace(
        log(text, history_id=0, member_id=0, members=frozenset(), **facts), kind=SourceKind.ARCHIVE
    )


def snapshot(revision, position=""):
    return replace(log(position, revision=revision), kind=SourceKind.SNAPSHOT)


FORCED = {"member_id": 2, "members": frozenset({2})}
CORRUPT = {"damage": "x", "revision": None, "unbroken_from": 3}
# The first source of each case is chosen.
DECIDED = {
    "a longer log": [log("2a 2b 2c"), log("2a 2b")],
    "an uncommitted end": [log("2a | 2b 2c"), log("2a 2b")],
    "an archive that is ahead": [archive("2a 2b 2c"), log("2a | 2b")],
    "an archive that is behind": [log("2a | 2b 2c"), archive("2a 2b")],
    "a verified directory before an equal archive": [log("2a 2b"), archive("2a 2b")],
    "an archive with only a base": [log("2a 2b 2c"), archive(". 2@b")],
    "a deposed leader's longer log": [log("2a 3- 3b"), log("2a | 2x 2y 2z")],
    "a deposed leader beside an idle one": [log("2a 3-"), log("2a | 2x"), log("2a")],
    "a committed entry before a later term": [log("2a 2b"), log("2a | 3- 3x")],
    "a commit that only the archive knows": [log("2a | 3- 3b 3c"), archive("2a 3- 3b"), log("2a | 2x")],
    "a later term, if no write is lost": [log("2a | 4- 4b"), log("2a | 3-")],
    "a request in place of history ids": [log("2a 2b", history_id=0), log("2a")],
    "a snapshot at the other's end": [log(". 2 3- 3c"), log("2a 2b")],
    "a log that begins at the other's end": [log(". . 2c"), log("2a 2b")],
    "an archive between two logs": [log(". . 2 2d 2e"), archive("2a 2b 2c 2d"), log("2a")],
    "forcing that has lost nothing": [log("2a 2b 2! 3- 3c", **FORCED), log("2a | 2b")],
    "intact before equal and damaged": [log("2a 2b"), log("2a 2b", damage="x")],
    "intact before damaged without more writes": [archive("2a"), log("2a 3-", damage="x")],
    "a damaged source whose log continues another": [log(". 2b 2c", **CORRUPT), archive("2a 2b")],
    "a damaged source alone": [log("2a", damage="x", is_end_unknown=True)],
    "a snapshot alone": [snapshot(5)],
    "a snapshot that is no newer": [log("2a"), snapshot(10)],
    "a snapshot that the replay may reach": [log("2a | 2b", pending_writes=1), snapshot(11)],
    "a snapshot within the log": [log("2a | 2b", pending_writes=1), snapshot(11, ". 2")],
    "a snapshot from before forcing": [log("2a 2! 3- 3x", **FORCED), snapshot(9, "2")],
    "an unused member": [snapshot(5), log("1-", is_unused=True, history_id=0)],
}
UNDECIDED = {
    "foreign: history ids": [log("2a 2b"), log("2a", history_id=8)],
    "foreign: cluster ids": [log("2a"), archive(". . 2x", cluster_id=2)],
    "unrelated: equal cluster ids and terms": [log("1- 2- 2a", history_id=0), log("1- 2-", history_id=0)],
    "unrelated: an archive after the log": [log("2a"), archive(". . 2c")],
    "conflict: forcing": [log("2a 2! 3- 3x", **FORCED), archive("2a 2b")],
    "conflict: equal terms and indexes": [log("2a 2x 2y"), log("2a 2b")],
    "conflict: an anchor": [log("2a 2x 2y"), archive(". 2@b")],
    "conflict: between two losers": [log(". . 3 3z"), log("2a 2x 3-"), log("2a 2b 3-")],
    "no-overlap: a later snapshot": [log(". . . 2 2e"), log("2a 2b")],
    "no-overlap: terms after forcing": [log(". . . 3 3e"), log("2a 2! 3- 3x", **FORCED)],
    "other-writes: figure 8 of the Raft paper": [log("2a | 3- 3x"), log("2a | 2b")],
    "other-writes: a later term without writes": [log("2a | 3-"), log("2a | 2b")],
    "other-writes: a forced entry": [archive("2a 2x 2! 3-"), log("2a | 3- 3b")],
    "other-writes: a forced member": [log("2a 2x", **FORCED), log("2a | 3- 3b")],
    "other-writes: two leaders of a term": [log("2a 2x"), log("2a | 2b")],
    "other-writes: a database ahead of all logs": [log("2a 2b"), log("2a", revision=11)],
    "disagreement: in an older source": [log("2a 2b"), log("2a", has_disagreement=True)],
    "disagreement: alone": [log("2a", has_disagreement=True)],
    "damaged: the newest": [log("2a 2b", damage="x"), log("2a")],
    "damaged: beside a snapshot": [log("2a", damage="x"), snapshot(2)],
    "damaged: a gap after the base": [log("2a 2 2c", **CORRUPT), log("2a")],
    "damaged: the base too": [log("2a 2b 2c", **CORRUPT), log("2a 2b", damage="y")],
    "snapshot: beyond a continued base": [log("2a 2b 2c", **CORRUPT), log("2a 2b"), snapshot(12)],
    "damaged: all": [log("2a 2b", damage="x"), log("2a", damage="y")],
    "damaged: an unknown end": [log("2a 2b"), log("2a", damage="x", is_end_unknown=True)],
    "snapshot: a higher revision": [log("2a"), snapshot(11)],
    "snapshot: beyond a deposed leader": [log("2a | 2x", pending_writes=1), snapshot(11, ". . 3")],
    "snapshot: within a deposed leader": [log("2a | 2x 2y", pending_writes=2), snapshot(11, ". . 3")],
    "snapshot: of the side that forcing has left": [log("2a 2! 3- 3x", **FORCED), snapshot(10, ". 2")],
    "snapshot: several": [snapshot(1), snapshot(2)],
}


def decisions(sources):
    """Return the decision for each order of the sources, whose names are their numbers."""
    return map(decide, permutations(replace(one, name=str(number)) for number, one in enumerate(sources)))


@pytest.mark.parametrize("case", DECIDED)
def test_decided(case):
    assert {one.chosen for one in decisions(DECIDED[case])} == {"0"}


@pytest.mark.parametrize("case", UNDECIDED)
def test_undecided(case):
    assert {(one.chosen, one.code) for one in decisions(UNDECIDED[case])} == {(None, case.partition(":")[0])}


def test_no_log_covers_one_whose_end_is_unknown():
    assert covers(log("2a 2b 2c"), log("2a 2"))
    assert not covers(log("2a 2b 2c"), log("2a 2", is_end_unknown=True))


FOREIGN = {"member_id": 0, "members": frozenset({8, 9})}


@pytest.mark.parametrize(
    ("sources", "recommended"),
    [
        ([log("2a"), snapshot(11, ". 2")], "1"),
        ([log("2a"), replace(snapshot(11, ". 2"), **FOREIGN)], None),
        # The same flags give the same ids, but a later state cannot be at an earlier index.
        ([log("2a 2b 2c |"), snapshot(11, "2")], None),
        ([archive("2a"), snapshot(11, ". 2")], None),
        ([log("2a"), snapshot(11, ". 2"), archive("2a")], "1"),
        ([snapshot(1, "2"), snapshot(2, ". 2")], "1"),
        ([snapshot(1, "2"), replace(snapshot(2, ". 2"), **FOREIGN)], None),
    ],
)
def test_a_recommendation_needs_evidence_that_the_sources_belong_together(sources, recommended):
    assert {(decision.chosen, decision.recommended) for decision in decisions(sources)} == {
        (None, recommended)
    }


@pytest.mark.parametrize(
    ("chosen", "other", "losses"),
    [
        (log("2a 2b"), log("2a"), []),
        (log("2a"), log("1-", revision=1, history_id=0), []),
        (log("2a | 3- 3x"), log("2a | 2b 2c"), ["up to 2 writes of other, after index 1"]),
        (log("2a | 3- 3x 3y 3z"), log("2a | 2b"), ["up to 1 write of other, after index 1"]),
        (log("2a"), snapshot(12, ". . 2"), ["revisions 11 to 12 of other"]),
        (log("2a"), log("2x", history_id=8), ["all writes of other, which may be from another cluster"]),
    ],
)
def test_each_choice_says_what_it_gives_up(chosen, other, losses):
    assert describe_losses(chosen, [chosen, replace(other, name="other")]) == losses


def record_of(old, *, is_kept=True):
    return Record(10, frozenset({old.history}), (replace(old.tail, is_kept=is_kept),))


def test_a_recovery_supersedes_only_a_source_that_it_has_kept_whole():
    write = Fingerprint(2, "x", "x", is_request=True, write_id=4)
    old = log("2a 2b")
    old = replace(old, entries={**old.entries, 2: write})
    recovered = log("2c", cluster_id=2)
    record = record_of(old)
    later_write = write._replace(write_id=5)
    assert is_superseded(old, recovered, record)
    assert not is_superseded(old, recovered, record_of(old, is_kept=False))
    assert not is_superseded(replace(old, is_end_unknown=True), recovered, record)
    assert not is_superseded(replace(old, entries={**old.entries, 3: later_write}), recovered, record)
    assert not is_superseded(replace(old, cluster_id=3), recovered, record)
    assert not is_superseded(replace(old, revision=11), recovered, record)
    assert not is_superseded(replace(old, revision=None), recovered, record)
    assert not is_superseded(old, replace(recovered, damage="x"), record)


@pytest.mark.parametrize("history_id", [0, 8])
def test_a_recovery_from_an_archive_does_not_supersede_an_empty_bootstrap(history_id):
    archive = replace(log("2a 2b 2c |", history_id=0), kind=SourceKind.ARCHIVE)
    empty = log("2x |", history_id=history_id, revision=2)
    empty = replace(empty, entries={1: empty.entries[1]._replace(write_id=5)})
    assert not is_superseded(empty, log("2d", cluster_id=2), record_of(archive))


CHOSEN = log("2a 2b 2c |")
SNAPSHOT = replace(log("2 |", revision=5), kind=SourceKind.SNAPSHOT)


@pytest.mark.parametrize(
    ("chosen", "other", "writes"),
    [
        (CHOSEN, log("2a 2b |"), 0),
        (CHOSEN, log("2a 2b 2c 2d 2- 2e |", revision=12), 2),
        (CHOSEN, log("2a 3x 3y |", revision=12), 2),
        (CHOSEN, log("2x 2- 2y |", history_id=8, revision=3), 2),
        (CHOSEN, log("1 2x |", history_id=8, revision=9), None),  # a restore's writes are not in the log
        (CHOSEN, log("2x 2y |", history_id=8, revision=None), None),
        (CHOSEN, log("2- |", history_id=0, revision=1), 0),
        (CHOSEN, log("", revision=3), None),  # the directory of etcd
        (CHOSEN, log("2a |", is_end_unknown=True), None),
        (CHOSEN, log("2a |", has_disagreement=True), None),
        (replace(CHOSEN, damage="salvaged"), log("2a |"), None),
        (SNAPSHOT, log("2a 2b |", revision=5), None),
    ],
)
def test_the_writes_that_a_result_lacks_are_counted_or_unknown(chosen, other, writes):
    result = Result(chosen, None, Decision(Code.REQUESTED, ""), (), has_moment=False)
    assert count_left_out(result, replace(other, name="other")) == writes


def test_a_log_that_an_earlier_recovery_has_kept_whole_lacks_nothing_unless_the_result_is_damaged():
    old = replace(log("2a 2b |"), name="old")
    recovered = log("2c |", cluster_id=2, history_id=8)
    result = Result(
        recovered, record_of(old), Decision(Code.REQUESTED, "", base="base"), (), has_moment=False
    )
    assert count_left_out(result, old) == 0
    assert count_left_out(result._replace(record=None), old) is None
    assert count_left_out(result._replace(chosen=replace(recovered, damage="x")), old) is None


@pytest.mark.parametrize(
    ("members", "revision", "writes"), [({1, 2}, 8, 0), ({8, 9}, 8, None), ({1, 2}, 7, None)]
)
def test_only_a_snapshot_of_the_same_history_is_older_by_its_revision(members, revision, writes):
    """The chosen log is at revision 10, two entries after the snapshot."""
    other = replace(SNAPSHOT, name="other", revision=revision, member_id=0, members=frozenset(members))
    result = Result(CHOSEN, None, Decision(Code.REQUESTED, ""), (), has_moment=False)
    assert count_left_out(result, other) == writes
