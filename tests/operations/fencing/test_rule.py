"""The tables of the rule, and the forms in which its facts are stored and sent."""

import ast
import json
from dataclasses import replace
from pathlib import Path

import pytest

from etcdpy.operations.fencing import codec, files, rule
from etcdpy.operations.fencing.records import (
    UNKNOWN_HISTORY,
    UNKNOWN_WRITE,
    Exemptions,
    History,
    LogTail,
    MemberReport,
    Record,
    SnapshotMark,
)
from etcdpy.operations.fencing.rule import Verdict
from etcdpy.storage import wal

OLD = History(1, 5)
NEW_ID = 2
# The recovery has read 100 entries. It names the writes among the last ten.
READ = LogTail(OLD, 91, {92: 192, 95: 195, 100: 200}, 98, {2: 60, 3: 100}, frozenset({1, 2, 3}))
RECORD = Record(50, frozenset({OLD}), (READ,), ("http://old:2380",), {"timeline": 50}, READ.members)
OF_SNAPSHOT = Record(
    50,
    frozenset({UNKNOWN_HISTORY}),
    member_ids=READ.members,
    snapshots=(SnapshotMark(READ.members, 100, 10**8),),
)
LEADING = MemberReport(OLD, 2, "m2", ("http://old:2380",), revision=50, has_leader=True)
RECOVERED = MemberReport(
    History(NEW_ID, 6), 9, revision=10**9, has_leader=True, is_restored=True, record=RECORD
)
SIBLING = replace(RECOVERED, history=History(3, 7))
OF_COPY = replace(RECORD, peer_urls=(), archived={}, only_reports=True)


def tail(first_index, writes, terms, **fields):
    return replace(READ, first_index=first_index, writes=writes, terms=terms, **fields)


@pytest.mark.parametrize(
    ("other", "verdict"),
    [
        pytest.param(LEADING, Verdict.FENCE, id="the old cluster"),
        pytest.param(SIBLING, Verdict.FENCE, id="another recovery"),
        pytest.param(replace(LEADING, has_leader=False), Verdict.REFUSE, id="a lone survivor"),
        pytest.param(replace(LEADING, revision=2), Verdict.REFUSE, id="a replaced empty bootstrap"),
        pytest.param(replace(LEADING, history=History(1, 8)), Verdict.REFUSE, id="another history"),
        pytest.param(replace(LEADING, history=History(1)), Verdict.REFUSE, id="an unknown history"),
        pytest.param(MemberReport(History(1)), Verdict.REFUSE, id="etcd"),
        pytest.param(replace(SIBLING, has_leader=False), Verdict.REFUSE, id="a starting recovery"),
        pytest.param(replace(SIBLING, record=OF_SNAPSHOT), Verdict.REFUSE, id="a recovery of a snapshot"),
        pytest.param(replace(LEADING, history=History(4, 5)), Verdict.GO_ON, id="the same member id"),
        pytest.param(
            replace(SIBLING, record=replace(RECORD, histories=frozenset({History(4, 9)}))),
            Verdict.GO_ON,
            id="an unrelated recovery",
        ),
        pytest.param(replace(SIBLING, record=OF_COPY), Verdict.GO_ON, id="a copy with --skip-peer-check"),
        pytest.param(RECOVERED, Verdict.GO_ON, id="itself"),
    ],
)
def test_a_recovered_member_checks_its_premise(other, verdict):
    assert rule.check_premise(NEW_ID, RECORD, other) is verdict


def test_an_unknown_history_fences_no_recovered_member():
    record = replace(RECORD, histories=frozenset({History(1)}))
    assert rule.check_premise(NEW_ID, record, replace(LEADING, history=History(1))) is Verdict.REFUSE
    assert rule.check_premise(NEW_ID, OF_SNAPSHOT, LEADING) is Verdict.GO_ON


def test_only_a_timeline_that_was_read_and_has_grown_counts():
    assert rule.find_grown_timeline(RECORD, {"timeline": 51}) == "timeline"
    assert not rule.find_grown_timeline(RECORD, {"timeline": 50, "other": 99})
    assert not rule.find_grown_timeline(RECORD, {})


@pytest.mark.parametrize(
    ("own", "is_read", "unread"),
    [
        pytest.param(READ, True, 0, id="the same log"),
        pytest.param(tail(1, {92: 192}, {3: 93}), True, 0, id="a short lag"),
        pytest.param(tail(1, {40: 140}, {2: 45}), True, 0, id="a long lag"),
        pytest.param(tail(101, {}, {3: 100}), True, 0, id="a snapshot of what was read"),
        pytest.param(tail(91, READ.writes, {3: 100, 4: 110}), True, 0, id="elections since"),
        pytest.param(tail(91, {100: 200, 101: 201, 105: 205}, {3: 105}), False, 2, id="later writes"),
        pytest.param(tail(106, {}, {3: 105}), False, 5, id="a later snapshot"),
        pytest.param(tail(91, {95: 195, 100: 300}, {3: 100}), False, 1, id="another write at an index"),
        pytest.param(tail(91, {93: 300}, {3: 93}), False, 1, id="a write that the log lacks"),
        pytest.param(
            tail(1, {70: 170}, {2: 70}, committed=69), False, 0, id="beyond the known end of a term"
        ),
        pytest.param(tail(1, {20: 120}, {1: 20}, committed=20), True, 0, id="committed, in a forgotten term"),
        pytest.param(tail(1, {40: 140}, {2: 45}, members=frozenset({2})), False, 1, id="forced"),
        pytest.param(
            tail(1, {40: 140}, {2: 45}, members=frozenset({2, 4})), False, 1, id="forced, and grown"
        ),
        pytest.param(tail(31, {40: 140}, {2: 45}, members=frozenset({1, 2})), True, 0, id="missed a join"),
        pytest.param(tail(1, {40: 140}, {2: 45}, members=frozenset({1, 2, 4})), True, 0, id="was replaced"),
        pytest.param(
            tail(91, {93: 300}, {3: 93}, members=frozenset({1, 2})), False, 1, id="missed one, ahead"
        ),
        pytest.param(tail(2, {}, {1: 1}, history=History(3)), False, 0, id="a recovery that never started"),
        pytest.param(tail(1, {40: 140}, {2: 45}, members=frozenset()), False, 1, id="unknown members"),
        pytest.param(tail(31, {40: 140}, {2: 45}, history=History(1, 8)), False, 31, id="another history"),
        pytest.param(tail(1, {}, {2: 4}, history=History(1, 8)), True, 0, id="an idle empty bootstrap"),
        pytest.param(replace(READ, history=History(1)), True, 0, id="an unknown history"),
    ],
)
def test_the_writes_that_a_recovery_has_not_read_are_counted(own, is_read, unread):
    assert (rule.is_read(own, RECORD.logs), rule.count_unread(own, RECORD.logs)) == (is_read, unread)


def test_an_unused_recovery_has_the_writes_of_the_replaced_logs_that_it_has_read():
    unused = tail(2, {}, {1: 1}, history=History(3))
    ahead = tail(91, {100: 200, 101: 201, 105: 205}, {3: 105})
    of_earlier_cluster = tail(31, {40: 140}, {2: 45}, history=History(7, 7))
    assert rule.count_set_aside(unused, [READ, of_earlier_cluster], RECORD) == 0
    assert rule.count_set_aside(unused, [READ, ahead], RECORD) == 2


def test_entries_that_cannot_be_judged_match_no_others():
    unknown = tail(91, {95: UNKNOWN_WRITE}, {3: 95})
    assert not rule.is_read(unknown, [unknown])


def test_only_a_successor_with_a_leader_fences_and_only_a_member_that_has_had_none():
    def is_fenced(peer=RECOVERED, history=OLD, *, has_had_leader=False, **exempt):
        exemptions = Exemptions(**{name: frozenset({cluster_id}) for name, cluster_id in exempt.items()})
        own = MemberReport(history)
        return rule.check_old_member(own, exemptions, peer, has_had_leader=has_had_leader) is Verdict.FENCE

    assert is_fenced()
    assert is_fenced(outlived=3, overruled=4)
    assert not is_fenced(has_had_leader=True)
    assert not is_fenced(outlived=NEW_ID)
    assert not is_fenced(overruled=NEW_ID)
    assert not is_fenced(replace(RECOVERED, has_leader=False))
    assert not is_fenced(replace(RECOVERED, record=None))
    assert not is_fenced(history=History(1, 8))
    assert not is_fenced(history=History(1))


@pytest.mark.parametrize(
    ("changes", "verdict"),
    [
        pytest.param({}, Verdict.FENCE, id="a member of the snapshot"),
        pytest.param({"member_id": 4}, Verdict.GO_ON, id="another member"),
        pytest.param({"last_index": 99}, Verdict.GO_ON, id="a new bootstrap"),
        pytest.param({"revision": 10**8}, Verdict.GO_ON, id="a later restore"),
    ],
)
def test_a_snapshot_fences_only_members_that_can_have_continued_it(changes, verdict):
    own = replace(LEADING, **{"last_index": 100} | changes)
    for record, expected in (
        (OF_SNAPSHOT, verdict),
        (replace(OF_SNAPSHOT, only_reports=True), Verdict.GO_ON),
    ):
        peer = replace(RECOVERED, record=record)
        assert rule.check_old_member(own, Exemptions(), peer, has_had_leader=False) is expected


def test_a_replica_follows_only_one_serving_successor_that_has_kept_all_its_writes():
    kept = replace(RECORD, logs=(replace(READ, is_kept=True),))
    successor = replace(RECOVERED, record=kept)
    replica = replace(LEADING, has_leader=False, is_learner=True, tail=READ)
    none = Exemptions()
    assert rule.choose_successor(replica, none, [successor, successor]) == NEW_ID
    assert rule.check_premise(NEW_ID, kept, replica) is Verdict.GO_ON
    ahead = tail(91, {100: 200, 101: 201}, {3: 101})
    for changes in ({"is_learner": False}, {"has_leader": True}, {"tail": ahead}, {"tail": None}):
        assert rule.choose_successor(replace(replica, **changes), none, [successor]) is None
        assert rule.check_premise(NEW_ID, kept, replace(replica, **changes)) is not Verdict.GO_ON
    for record in (RECORD, OF_SNAPSHOT, replace(kept, only_reports=True)):
        assert rule.choose_successor(replica, none, [replace(successor, record=record)]) is None
    assert rule.choose_successor(replica, none, [replace(successor, has_leader=False)]) is None
    assert rule.choose_successor(replica, none, [successor, replace(SIBLING, record=kept)]) is None
    assert rule.choose_successor(replica, Exemptions(overruled=frozenset({NEW_ID})), [successor]) is None


def test_a_recovery_can_be_outlived_only_after_its_first_election():
    assert rule.may_succeed(OLD, replace(RECOVERED, has_leader=False))
    assert not rule.may_succeed(OLD, replace(RECOVERED, has_leader=False, history=History(NEW_ID)))


def test_only_a_peer_of_the_same_history_passes_on_what_it_has_outlived():
    peers = [MemberReport(History(1, id_), outlived=frozenset({10 + id_})) for id_ in (0, 5, 8)]
    assert rule.outlived_by_peers(OLD, peers) == {15}


def test_the_record_of_a_copy_is_reported_and_fences_nobody():
    copy = codec.load_report(codec.dump_report(replace(RECOVERED, record=OF_COPY)))
    assert copy.record == OF_COPY
    assert rule.check_old_member(LEADING, Exemptions(), copy, has_had_leader=False) is Verdict.GO_ON
    assert rule.are_rivals(LEADING, copy)


def test_the_stored_record_of_a_copy_from_0_11_0_is_read_whole():
    fields = codec.encode(OF_COPY)
    reported = {name: fields[name] for name in ("histories", "member_ids")}
    stored = fields | {"histories": [], "member_ids": [], "reported": reported}
    assert codec.decode_record(stored) == OF_COPY


def test_member_ids_make_rivals_only_if_the_cluster_id_is_unknown():
    unrelated = replace(LEADING, history=History(4, 5))
    of_snapshot = replace(RECOVERED, record=OF_SNAPSHOT)
    for first, second, are_rivals in (
        (RECOVERED, LEADING, True),
        (RECOVERED, SIBLING, True),
        (of_snapshot, LEADING, True),
        (RECOVERED, unrelated, False),
        (of_snapshot, replace(unrelated, member_id=4), False),
        (RECOVERED, RECOVERED, False),
    ):
        assert rule.are_rivals(first, second) == rule.are_rivals(second, first) == are_rivals


def test_only_the_reports_about_contacts_read_a_clock():
    for path in Path(rule.__file__).parent.glob("*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        names = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
        names |= {node.name for node in nodes if isinstance(node, ast.alias)}
        allowed = {"clock"} if path.name == "contacts.py" else set()
        assert names & {"time", "datetime", "clock", "unix_ns", "st_mtime"} == allowed, path.name


def test_a_report_arrives_unchanged():
    report = replace(RECOVERED, unread=3, record=replace(RECORD, logs=(replace(READ, is_kept=True),)))
    report = replace(
        report, outlived=frozenset({7}), is_fenced=True, is_learner=True, last_index=4, tail=READ
    )
    report = replace(report, record=replace(report.record, snapshots=OF_SNAPSHOT.snapshots))
    assert codec.load_report(codec.dump_report(report)) == report


@pytest.mark.parametrize("wrong", [None, [], "text", {"write": 1}, float("nan"), 1e400])
def test_a_malformed_report_raises_only_value_error(wrong):
    fields = json.loads(codec.dump_report(RECOVERED))
    for name in ("history", "revision", "record", "member_id"):
        body = json.dumps(fields | {name: wrong}).encode()
        if (name, wrong) != ("record", None):
            with pytest.raises(ValueError, match=r"."):
                codec.load_report(body)


def test_a_record_counts_as_missing_if_it_is_damaged_or_of_another_cluster(tmp_path):
    notes = files.Notes(RECORD, {"member.before-1": 7})
    files.write_notes(wal.RealFiles(), tmp_path, NEW_ID, notes)
    assert files.read_notes(tmp_path, NEW_ID) == notes
    assert files.read_notes(tmp_path, 3) is None
    path = tmp_path / "recovery"
    path.write_bytes(path.read_bytes().replace(b"192", b"193"))
    assert files.read_notes(tmp_path, NEW_ID) is None
