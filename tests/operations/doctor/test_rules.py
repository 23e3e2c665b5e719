"""The limits of the rules, on made-up observations, and the forms of the report."""

import json
import math
import re
from dataclasses import replace
from pathlib import Path

import pytest

from etcdpy.commands.ctl.doctor_text import report_text
from etcdpy.foundation.systems.shells import PosixShell
from etcdpy.operations.doctor.causes import Failure, FailureCause
from etcdpy.operations.doctor.metrics import SHARED_FLAGS, parse_command_line, parse_metrics
from etcdpy.operations.doctor.observations import (
    Backup,
    ClockOffset,
    Contact,
    Hash,
    Observations,
    PeerAnswer,
    Volume,
)
from etcdpy.operations.doctor.pages import PAGES, page_of
from etcdpy.operations.doctor.report import Severity, report_json
from etcdpy.operations.doctor.rules import judge
from etcdpy.operations.doctor.urls import may_receive_token
from etcdpy.server.repair.obstacles import SOURCES_DIFFER
from tests.operations.doctor.reports import (
    DAY,
    MB,
    NOW,
    archiving,
    checked,
    codes,
    durations,
    listing,
    member,
    port,
    report,
    silent,
)


def revision(number):
    return {"header": {"cluster_id": 7, "member_id": 3, "revision": number}}


def volume(available, size=1000 * MB):
    volumes = (Volume("data", 1000 * MB, 900 * MB), Volume("wal", size, available))
    return {"metrics": {"volumes": volumes, "quota_bytes": 2048 * MB}}


def trips(*seconds, **flags):
    return {"metrics": {"round_trips": {1: durations(*seconds), 2: durations(0.001, 0.001)}, "flags": flags}}


def test_damage_is_reported_with_its_remedy_instead_of_its_symptoms():
    halted = {"is_damaged": True, "is_halted": True}
    third = member(3, contact={"read_s": math.inf}, **checked(**halted, obstacle="it is off: restart"))
    (finding,) = report(member(1), member(2), third).findings
    assert (finding.code, finding.level) == ("damaged-database", Severity.WARNING)
    assert "because it is off: restart." in finding.remedy
    found = report(member(1, contact={"read_s": math.inf}, **checked(**halted, is_last_copy=True)))
    assert [(one.code, one.level) for one in found.findings] == [("damaged-database", Severity.FAILING)]


def test_repairs_and_the_last_pass_of_the_scrubber_are_reported():
    assert codes(member(1, **checked(repairs=2))) == "repaired-database"
    assert codes(member(1, **checked(scrubbed_at=NOW - 3 * DAY - 1))) == "scrub-overdue"
    assert codes(member(1, **checked(scrubbed_at=NOW - 3 * DAY - 1, scrub_period_s=0))) == ""
    assert codes(member(1, **checked(scrubbed_at=0))) == ""
    (note,) = report(member(1, **checked()), member(2, **checked(scrub_findings=2)), member(3)).notes
    assert note.endswith("m1 1m0s ago, no findings; m2 1m0s ago, 2 findings.")
    (note,) = report(member(1, **checked(scrub_findings=1))).notes
    assert note.endswith("m1 1m0s ago, 1 finding.")


def test_an_outvoted_member_loses_only_its_database_and_the_page_is_named_once():
    found = report(member(1), member(2), member(3, **checked(is_outvoted=True, obstacle=SOURCES_DIFFER.text)))
    (finding,) = found.findings
    assert "move only its member/snap/db away" in finding.remedy
    assert "--join" not in finding.remedy.partition("outvoted again, its log is wrong too")[0]
    assert "corruption.md" not in finding.remedy
    assert "".join(report_text(found, has_borders=False).split()).count("corruption.md") == 1


@pytest.mark.parametrize(
    ("expected", "third"),
    [
        ("split-cluster", lambda: member(3, {"raftTerm": 9})),
        (
            "different-clusters",
            lambda: replace(silent(3, FailureCause.CLOSED_PORT), peer_answer=PeerAnswer(cluster_id=8)),
        ),
        ("different-histories", lambda: member(3, {"leader": 0}, {"history_id": 2}, contact=NO_READ)),
    ],
)
def test_the_writes_of_the_other_side_are_copied_before_its_data_is_moved(expected, third):
    others = [member(number, metrics={"connected_peers": frozenset({1, 2})}) for number in (1, 2)]
    (remedy,) = (one.remedy for one in report(*others, third()).findings if one.code == expected)
    assert remedy.index("Copy the other side's writes") < remedy.index("--set-aside")


@pytest.mark.parametrize("cause", [FailureCause.CLOSED_PORT, FailureCause.NO_RESPONSE])
def test_endpoints_that_may_be_mistyped_get_no_advice_to_recover(cause):
    seen = Observations(now=NOW, endpoints=(silent(1, cause).contact, silent(2, cause).contact))
    findings = judge(seen).findings
    assert {finding.code for finding in findings} == {cause}
    assert not any("recover" in finding.remedy for finding in findings)


def test_a_member_of_another_history_gets_that_remedy_instead_of_a_restart():
    refusing = [member(number, metrics={"foreign_peers": frozenset({3})}) for number in (1, 2)]
    (finding,) = report(*refusing, silent(3, FailureCause.NO_RESPONSE)).findings
    assert (finding.code, finding.level, finding.member_ids) == (
        "different-histories",
        Severity.WARNING,
        (3,),
    )
    metrics = {"foreign_peers": frozenset({1, 2}), "has_leader": False}
    cut_off = member(3, status={"leader": 0}, metrics=metrics, contact={"read_s": math.inf})
    assert report(*refusing, cut_off).findings == (finding,)


def test_two_histories_that_both_serve_are_a_failure():
    refusing = member(1, metrics={"foreign_peers": frozenset({3})})
    assert report(refusing, member(2), member(3)).level is Severity.FAILING


def test_the_remedy_without_a_quorum_names_recover_and_the_archive():
    survivor = member(1, contact={"read_s": math.inf}, metrics={"connected_peers": frozenset()})
    finding = report(
        survivor, silent(2, FailureCause.CLOSED_PORT), silent(3, FailureCause.CLOSED_PORT)
    ).findings[0]
    assert re.search("stop all members.*etcdpyutl recover.*--backup-url.*--join", finding.remedy)
    assert "--force-new-cluster" not in finding.remedy


NO_READ = {"read_s": math.inf}
THIRD_MEMBER = [
    ("", {}),
    ("force-flag", {"metrics": {"flags": {"force-new-cluster": "true"}}}),
    ("", {"metrics": {"flags": {"force-new-cluster": "false"}}}),
    ("cut-off-member", {"status": {"leader": 0}, "contact": NO_READ}),
    ("lagging-member", {"status": {"raftAppliedIndex": 8990}, "contact": NO_READ}),
    ("lagging-member", {"contact": {"applied_before": 2000, "read_s": 3}}),
    ("", {"contact": {"applied_before": 2000, "read_s": 0.3}}),
    ("", {"contact": {"read_s": 3}}),
    ("mixed-versions", {"status": {"version": "3.6.18"}}),
    ("", {"status": {"version": "3.7.0"}}),
    ("alarm-nospace", {"status": {"errors": ["memberID:3  alarm:NOSPACE "]}}),
    ("alarm-corrupt", {"status": {"errors": ["alarm:CORRUPT"]}}),
    ("quota", {"status": {"dbSize": 1700 * MB, "dbSizeInUse": 1000 * MB}, "metrics": {"keys": 5000}}),
    ("", {"status": {"dbSize": 1600 * MB, "dbSizeInUse": 1000 * MB}, "metrics": {"keys": 5000}}),
    ("different-flags", {"status": {"dbSizeQuota": -1}}),
    ("partial-audit", {"metrics": {"dropped_audit_lines": 0}}),
    ("audit-lines-dropped partial-audit", {"metrics": {"dropped_audit_lines": 3}}),
    ("different-data", {"status": revision(4999), "contact": {"revision_before": 4999}}),
    ("", {"status": revision(5001), "contact": {"revision_before": 5000}}),
    ("different-histories", {"metrics": {"history_id": 2}, "contact": NO_READ, "status": {"leader": 0}}),
    ("split-cluster", {"status": {"leader": 3}, "contact": {"listed": listing(3)}}),
    ("split-cluster", {"status": {"raftTerm": 9}}),
    ("", {"status": {"leader": 3, "raftTerm": 9}, "contact": {"is_steady": False}}),
    ("different-members", {"contact": {"listed": listing(1, 2, 3, 4)}}),
    ("broken-link", {"metrics": {"connected_peers": frozenset({1})}}),
    ("volume-full", volume(0)),
    ("volume-full", volume(200 * MB, 50_000 * MB)),
    ("volume-low", volume(150 * MB)),
    ("", volume(250 * MB)),
    ("", volume(50_000 * MB, 1_000_000 * MB)),
    ("fragmented", {"status": {"dbSize": 50 * MB}}),
    ("never-compacted", {"status": revision(20_000)}),
    ("never-compacted", {"status": {"dbSize": 80 * MB, "dbSizeInUse": 70 * MB}}),
    ("", {"status": revision(20_000), "metrics": {"flags": {"auto-compaction-retention": "1h"}}}),
    ("", {"status": revision(20_000), "metrics": {"flags": {"compact-on-quota": "true"}}}),
    ("", {"status": revision(20_000), "metrics": {"keys": 15_000}}),
    ("", {"status": revision(2_000_000), "metrics": {"compact_revision": 9, "compacted_at": NOW - 300}}),
    (
        "never-compacted",
        {"status": revision(2_000_000), "metrics": {"compact_revision": 9, "compacted_at": NOW - 2 * DAY}},
    ),
    ("slow-disk", {"metrics": {"log_syncs": durations(*[0.02] * 10)}}),
    ("slow-disk", {"metrics": {"log_syncs": durations(*[0.001] * 400, *[0.2] * 5)}}),
    ("", {"metrics": {"log_syncs": durations(0.001, *[2] * 4)}}),
    ("slow-disk", {"metrics": {"commits": durations(*[0.2] * 10)}}),
    ("slow-network", trips(0.12, 0.12)),
    ("", trips(0.12, 0.12, **{"election-timeout": "2000"})),
    ("slow-network", trips(0.03, 0.03, **{"election-timeout": "200"})),
    ("", trips(0.001, 3)),
    ("", trips(3)),
    ("frequent-elections", {"metrics": {"leader_changes": 5}}),
    ("", {"metrics": {"leader_changes": 4}}),
    ("", {"metrics": {"leader_changes": 20, "started_at": NOW - 30 * DAY}}),
    ("clock-drift", {"contact": {"clock": ClockOffset(1.6, 1.7)}}),
    ("", {"contact": {"clock": ClockOffset(0.9, 1.9)}}),
    ("certificate-expires", {"contact": {"port": port(27)}}),
    ("", {"contact": {"port": port(29)}}),
    ("certificate-expired", {"peer_ports": {"https://10.0.0.3:2380": port(-1)}}),
    ("open-client-port", {"contact": {"port": port(needs_certificate=False)}}),
    ("open-client-port", {"metrics": {"flags": {"listen-client-urls": "https://[::]:1,http://0.0.0.0:2"}}}),
    ("", {"metrics": {"flags": {"listen-client-urls": "https://[::]:1,http://localhost:2"}}}),
    ("open-peer-port", {"peer_urls": ("http://10.0.0.3:2380",), "peer_ports": {}}),
    ("open-peer-port", {"peer_ports": {"https://10.0.0.3:2380": port(needs_certificate=False)}}),
    ("not-examined", {"contact": {"status": None, "read_s": None, "refusal": "permission denied"}}),
]


@pytest.mark.parametrize(("expected", "changes"), THIRD_MEMBER)
def test_findings_of_one_member(expected, changes):
    others = (member(number, contact={"revision_before": 5000}) for number in (1, 2))
    assert codes(*others, member(3, **changes)) == expected


def linked(size, missing):
    """Return members under the leader 1. `missing` has the dials that fail: `12` is from 1 to 2."""
    numbers = range(1, size + 1)
    members = []
    for one in numbers:
        peers = frozenset(other for other in numbers if other != one and f"{one}{other}" not in missing)
        is_cut_off = f"1{one}" in missing and f"{one}1" in missing
        changes = {"status": {"leader": 0}, "contact": NO_READ} if is_cut_off else {}
        members.append(member(one, metrics={"connected_peers": peers}, **changes))
    return members


@pytest.mark.parametrize(
    ("size", "missing", "survived", "expected"),
    [
        (3, "", 1, ""),
        (3, "23", 1, "broken-link"),
        (3, "23 32", 0, "broken-link"),
        (3, "13 23", 1, "wrong-peer-url"),
        (3, "13 23 12 32", 0, "wrong-peer-url"),
        (3, "13 31", 0, "cut-off-member broken-link"),
        (5, "", 2, ""),
        (5, "23 32", 1, "broken-link"),
        (5, "12 21 13 31", 1, "cut-off-member broken-link"),
        (5, "23 32 24 42 25 52 34 43 35 53 45 54", 0, "broken-link"),
        (5, "34 43 35 53 45 54", 0, "broken-link"),
    ],
)
def test_the_connections_decide_how_many_may_fail(size, missing, survived, expected):
    members = linked(size, missing.split())
    assert (report(*members).failures_survived, codes(*members)) == (survived, expected)


def test_no_failure_is_promised_without_room_or_with_an_alarm_or_a_split():
    def survived(**changes):
        return report(member(1), member(2), member(3, **changes)).failures_survived

    assert (survived(**volume(0)), survived(**volume(150 * MB))) == (0, 1)
    assert survived(status={"errors": ["alarm:NOSPACE"]}) is None
    assert survived(status={"leader": 3}) is None
    assert survived(status={"raftAppliedIndex": 8990}, contact=NO_READ) == 0


def with_writable_bytes(members, by_id):
    def changed(one):
        metrics = replace(one.metrics, writable_bytes=by_id.get(one.id))
        return replace(one, contact=replace(one.contact, metrics=metrics))

    return map(changed, members)


@pytest.mark.parametrize(
    ("size", "missing", "writable", "survived"),
    [
        (3, "", {3: -1}, 0),  # in spite of free space, as when the next log segment does not fit
        (3, "", {3: 10 * MB}, 1),
        (5, "", {5: -1}, 1),
        (5, "", {1: -1}, 1),
        (5, "", {4: -1, 5: -1}, 0),
        (5, "54", {5: -1}, 0),  # after a failure it reaches only two others, and raises NOSPACE
        (5, "", {4: 10 * MB, 5: -1}, 0),  # it does not count on a peer that is nearly full
        (5, "51 52 53 54 15 25 35 45", {5: -1}, 1),  # its alarm reaches no other member
        (7, "", {7: -1}, 2),
        (7, "76", {7: -1}, 1),
    ],
)
def test_a_full_member_can_stop_a_cluster_that_has_a_quorum_without_it(size, missing, writable, survived):
    found = report(*with_writable_bytes(linked(size, missing.split()), writable))
    assert found.failures_survived == survived
    full = [one.member_ids for one in found.findings if one.code == "volume-full"]
    assert full == [(number,) for number, left in writable.items() if left < 0]


def test_no_failure_is_promised_above_a_quota_that_only_the_metrics_report():
    third = member(3, status={"dbSizeQuota": 0}, metrics={"quota_bytes": 20 * MB})
    assert report(member(1), member(2), third).failures_survived is None


def test_a_member_is_not_called_down_on_the_word_of_a_minority():
    alone = member(1, contact=NO_READ, metrics={"connected_peers": frozenset()})
    _, closed, hidden = report(
        alone, silent(2, FailureCause.CLOSED_PORT), silent(3, FailureCause.UNKNOWN_NAME)
    ).findings
    assert "is down. " in closed.text
    assert "is down, or cannot be reached from here. " in hidden.text


def test_a_split_gets_no_remedy_that_discards_a_side():
    forced = member(1, metrics={"connected_peers": frozenset()}, contact={"listed": listing(1)})
    others = [member(one, {"leader": 2}, {"connected_peers": frozenset({2, 3})}) for one in (2, 3)]
    hashed = [replace(one, hash=Hash(9, 2, one.status.leader)) for one in (forced, *others)]
    (finding,) = report(*hashed).findings
    assert (finding.code, finding.level, finding.member_ids) == ("split-cluster", Severity.FAILING, (1,))
    assert "Save a snapshot of each side" in finding.remedy


@pytest.mark.parametrize(
    ("forced", "leaders", "others"),
    [
        (NO_READ, (2, 2), {}),
        ({}, (2, 3), {"is_steady": False}),
        ({}, (0, 0), {}),
        (NO_READ, (0, 3), {"is_steady": False}),
    ],
)
def test_a_forced_member_is_a_split_also_during_elections_or_without_its_read(forced, leaders, others):
    alone = member(1, contact={"listed": listing(1), **forced})
    found = report(alone, *(member(n, {"leader": leaders[n - 2]}, contact=others) for n in (2, 3)))
    (finding,) = found.findings
    assert (finding.code, finding.member_ids, found.failures_survived) == ("split-cluster", (1,), None)
    assert "has 2 leaders" in finding.text


def test_an_outdated_list_or_an_election_alone_is_no_split():
    founder = member(1, contact={"listed": listing(1), **NO_READ})
    assert report(founder, member(2), member(3)).level is Severity.WARNING
    lagging = member(3, {"leader": 3}, contact={"listed": listing(1, 3), **NO_READ})
    assert report(member(1), member(2), lagging).level is Severity.WARNING
    assert codes(member(1), member(2), member(3, {"leader": 3}, contact={"is_steady": False})) == ""


def test_endpoints_that_are_a_copy_or_were_removed():
    members = [member(number) for number in (1, 2, 3)]

    def with_endpoint(other):
        return codes(*members, endpoints=(members[0].contact, replace(other.contact, url="https://other:1")))

    assert with_endpoint(member(1)) == ""
    assert with_endpoint(member(1, metrics={"started_at": NOW})) == "duplicate-member"
    assert with_endpoint(member(4, contact=NO_READ)) == "removed-member"


@pytest.mark.parametrize(
    ("flag", "one", "other", "differs"),
    [
        ("auto-compaction-retention", "1", "60m", False),
        ("auto-compaction-retention", "0", "", False),
        ("auto-compaction-retention", "1h", "0", True),
        ("pre-vote", "true", "1", False),
        ("max-request-bytes", "1572864", "9000000", True),
        ("listen-peer-urls", "https://a:1", "https://b:1", False),
    ],
)
def test_flags_are_compared_by_their_meaning(flag, one, other, differs):
    members = (member(1, metrics={"flags": {flag: one}}), member(2, metrics={"flags": {flag: other}}))
    assert codes(*members, member(3)) == ("different-flags" if differs else "")


@pytest.mark.parametrize(
    ("cause", "answer", "expected", "advice"),
    [
        (FailureCause.CLOSED_PORT, None, "dead-member", "start it with its data directory"),
        (FailureCause.UNKNOWN_NAME, None, "dead-member", "start it with its data directory"),
        (FailureCause.CLOSED_PORT, PeerAnswer(is_empty=True), "waiting-member", "Do not start it again"),
        (FailureCause.NO_RESPONSE, PeerAnswer(cluster_id=7), "waiting-member", "Leave it running"),
        (
            FailureCause.CLOSED_PORT,
            PeerAnswer(cluster_id=8),
            "different-clusters",
            "save a snapshot of each side",
        ),
    ],
)
def test_the_peer_port_tells_a_stopped_member_from_a_running_one(cause, answer, expected, advice):
    others = [member(number, metrics={"connected_peers": frozenset({1, 2})}) for number in (1, 2)]
    found = report(*others, replace(silent(3, cause), peer_answer=answer))
    assert ([one.code for one in found.findings], found.failures_survived) == ([expected], 0)
    assert advice in found.findings[0].remedy


def test_the_names_of_containers_need_not_resolve_on_the_host():
    def hidden(number):
        contact = Contact(url=f"https://m{number}:2379", failure=Failure(FailureCause.UNKNOWN_NAME))
        return replace(member(number), contact=contact, peer_urls=(f"https://m{number}:2380",))

    found = report(member(1), hidden(2), hidden(3))
    assert (found.level, found.failures_survived) == (Severity.HEALTHY, None)
    assert {one.member for one in found.unchecked} >= {"m2", "m3"}
    assert report(member(1), member(2), hidden(3)).failures_survived == 1


def test_each_page_of_a_finding_exists():
    for code in (*PAGES, "another", "backup-another"):
        path, _, anchor = page_of(code).partition("#")
        headings = re.findall(r"^#+ (.*)", (Path(__file__).parents[3] / path).read_text(), re.MULTILINE)
        assert anchor in ("", *(re.sub(r"[^\w -]", "", one).lower().replace(" ", "-") for one in headings)), (
            code
        )


def test_a_login_protects_the_client_port():
    assert codes(member(1, contact={"port": port(needs_certificate=False)}), is_auth_enabled=True) == ""


def test_other_members_tell_whether_a_silent_one_runs():
    others = (member(1), member(2))
    assert report(*others, silent(3, FailureCause.UNKNOWN_NAME)).failures_survived == 1
    assert codes(*others, silent(3, FailureCause.UNKNOWN_NAME)) == "unreachable-member"
    assert codes(*others, silent(3, FailureCause.NO_RESPONSE)) == "dead-member"
    others = [member(number, metrics={"connected_peers": frozenset({1, 2})}) for number in (1, 2)]
    assert report(*others, silent(3, FailureCause.UNKNOWN_NAME)).failures_survived == 0
    assert codes(*others, silent(3, FailureCause.UNKNOWN_NAME)) == "dead-member"


def test_a_learner_is_no_part_of_the_quorum():
    learner = member(3, contact={"read_s": None}, is_learner=True)
    found = report(member(1), learner)
    assert (found.failures_survived, [one.code for one in found.findings]) == (0, ["learner"])
    assert found.findings[0].remedy.endswith("etcdpyctl member promote 3")


def test_a_read_replica_is_no_part_of_the_quorum_and_stays_a_learner():
    replica = member(3, is_learner=True, metrics={"flags": {"max-learners": "1"}})
    found = report(member(1), replica)
    assert (found.failures_survived, found.findings) == (0, ())
    assert [note.split(",")[0] for note in found.notes] == [
        "m3 is a read replica. It serves clients",
        "--max-learners=1 is reached",
    ]
    failed = {"contact": {"read_s": math.inf}, "status": {"leader": 0}}
    assert codes(member(1), member(3, is_learner=True, **failed)) == "cut-off-member"
    alone = member(1, **failed, metrics={"connected_peers": frozenset({3})})
    replica = member(3, is_learner=True, **failed, metrics={"connected_peers": frozenset({1})})
    assert (
        "until 1 more member runs"
        in report(alone, silent(2, FailureCause.CLOSED_PORT), replica).findings[0].text
    )


def test_no_remedy_promotes_a_learner_that_is_down():
    voter = member(1, metrics={"connected_peers": frozenset()})
    found = report(voter, replace(silent(3, FailureCause.CLOSED_PORT), is_learner=True))
    assert not any(word in report_text(found, has_borders=False).lower() for word in ("promote", "--join"))


def test_read_replicas_do_not_outvote_a_voter():
    replicas = [member(number, is_learner=True, hash=Hash(5000, 0, 2)) for number in (2, 3)]
    (finding,) = report(member(1, hash=Hash(5000, 0, 1)), *replicas).findings
    assert (finding.code, finding.member_ids) == ("different-data", (2, 3))


def test_the_remedy_for_an_unstarted_learner_has_a_command_that_can_be_copied(monkeypatch):
    monkeypatch.setattr("etcdpy.operations.doctor.report.SHELL", PosixShell())
    found = report(member(1), replace(member(3, is_learner=True), contact=None))
    command = "etcdpyctl --endpoints=https://10.0.0.1:2379 member remove 3"
    assert f"      {command}" in report_text(found, has_borders=False).splitlines()
    (shown,) = report_json(found, lambda *words, endpoints: f"{words} at {endpoints}")["findings"]
    assert shown["command"] == "('member', 'remove', '3') at ('https://10.0.0.1:2379',)"


def test_the_best_informed_member_tells_the_age_of_the_backup():
    found = report(archiving(1, 3.2, is_uploader=True), archiving(2, 90), member(3))
    assert (found.level, report_json(found)["unarchived_age_seconds"]) == (Severity.HEALTHY, 3)
    assert "not archived is 3s old." in report_text(found, has_borders=False)
    assert found.notes[0].endswith("Uploads come from m1.")
    (note,) = report(archiving(1)).notes
    assert note == "The backup reaches revision 4990; no change is waiting. No member has checked its files."
    assert (report(member(1)).notes, report(member(1)).unarchived_age_s) == ((), None)
    assert codes(archiving(1, 60)) == ""
    (finding,) = report(archiving(1, 200), archiving(2, 125), member(3)).findings
    assert (finding.code, finding.text) == (
        "backup-lags",
        "The changes of the last 2m5s are not in the backup.",
    )


def test_a_long_backup_interval_is_no_lag():
    def hourly(age_s):
        backup = Backup(unarchived_age_s=age_s)
        return member(1, metrics={"backup": backup, "flags": {"backup-interval": "1h0m0s"}})

    assert [codes(hourly(age_s)) for age_s in (3700, 11_000)] == ["", "backup-lags"]
    assert codes(hourly(100), archiving(2, 100), member(3)) == "backup-lags"


def test_a_gap_in_the_backup_is_reported_for_a_day():
    assert [codes(archiving(1, gap_closed_at=NOW - hours * 3600)) for hours in (23, 25)] == ["backup-gap", ""]


def test_one_member_that_finds_damage_outweighs_the_others():
    found = report(archiving(1), archiving(2, is_damaged=True, damage_found_at=NOW), archiving(3))
    assert [finding.code for finding in found.findings] == ["backup-damaged"]
    assert found.notes[0].startswith("The backup is damaged.")
    found_at = [NOW - hours * 3600 for hours in (23, 25)]
    assert [codes(archiving(1, damage_found_at=one)) for one in found_at] == ["backup-lost-files", ""]


def test_the_age_of_the_last_check_of_the_backup_is_shown():
    assert "checked 1m0s ago, their contents not yet" in report(archiving(1, checked_at=NOW - 60)).notes[0]
    assert [codes(archiving(1, checked_at=NOW - hours * 3600)) for hours in (2, 4)] == [
        "",
        "backup-unchecked",
    ]


def test_pruning_that_keeps_failing_is_reported():
    assert [codes(archiving(1, pruning_failures=count)) for count in (2, 3)] == ["", "backup-not-pruned"]


def test_a_member_that_receives_nothing_does_not_vouch_for_the_backup():
    cut_off = archiving(3, changes={"status": {"leader": 0}, "contact": NO_READ})
    assert codes(archiving(1, 200), member(2), cut_off) == "cut-off-member backup-lags"
    assert codes(member(1), member(2), cut_off) == "cut-off-member backup-stopped"
    assert report(member(1), member(2), cut_off).unarchived_age_s is None


def test_a_learner_for_backup_is_neither_promoted_nor_removed():
    learner = archiving(3, changes={"contact": {"read_s": None}, "is_learner": True})
    found = report(member(1, status={"version": "3.6.18"}), learner)
    assert found.findings == ()
    assert all(word in found.notes[1] for word in ("m3 is a learner", "--max-learners", "--cluster"))
    assert codes(archiving(1), learner) == "learner"
    replica = archiving(3, changes={"is_learner": True})
    assert not any("should stay one" in note for note in report(member(1), replica).notes)

    old = member(1, status={"version": "3.6.18"}, metrics={"connected_peers": frozenset()})
    down = replace(silent(3, FailureCause.CLOSED_PORT), is_learner=True)
    assert codes(old, down) == "dead-member learner"
    found = report(old, replace(down, name="etcd-backup"))
    assert [one.code for one in found.findings] == ["dead-member", "backup-stopped"]
    assert not any(word in report_text(found, has_borders=False).lower() for word in ("promote", "remove"))


def test_members_without_a_quorum():
    assert codes(*(member(number, contact=NO_READ) for number in (1, 2, 3))) == "no-leader"
    alone = member(1, contact=NO_READ, metrics={"connected_peers": frozenset()})
    found = report(alone, silent(2, FailureCause.CLOSED_PORT), silent(3, FailureCause.NO_ROUTE))
    assert (found.level, found.title) == (Severity.FAILING, "The cluster has no quorum")
    assert found.findings[0].text == "The cluster cannot write until 1 more member runs."


def test_only_hashes_of_the_same_revisions_are_compared():
    equal = [member(number, hash=Hash(9, 2, 100)) for number in (1, 2)]
    assert codes(*equal, member(3, hash=Hash(9, 2, 100))) == ""
    assert codes(*equal, member(3, hash=Hash(9, 5, 666))) == "hash-not-compared"
    (finding,) = report(*equal, member(3, hash=Hash(9, 2, 666))).findings
    assert (finding.code, finding.member_ids) == ("different-data", (3,))


def test_what_was_not_checked_is_not_called_healthy():
    blind = {"metrics": None, "clock": None, "port": None, "metrics_problem": "it serves no HTTP"}
    text = report_text(report(member(1, contact=blind)), has_borders=False)
    assert text.startswith("HEALTHY: Nothing was found, but some checks were not possible.")
    for check in ("disk, round trips", "the client port's certificate of m1", "authentication of m1"):
        assert f"Not checked: {check}" in text


def test_many_findings_fit_on_a_screen_and_show_no_secret():
    changes = {"status": {"dbSize": 1900 * MB}, "metrics": {"log_syncs": durations(*[0.02] * 10)}}
    changes["metrics"]["flags"] = dict.fromkeys(SHARED_FLAGS, "1000")
    odd = member(3, **changes, name="\x1b[2Jhttp://me:hunter2@host")
    found = report(member(1, **changes), member(2, **changes), odd)
    text = report_text(found, has_borders=False)
    assert len(found.findings) == 9
    assert text.count("\n") <= 24
    assert text.count("local SSD") == 1
    for output in (text, json.dumps(report_json(found), ensure_ascii=False)):
        assert not any(part in output for part in ("hunter2", "\x1b", "\\u001b"))


@pytest.mark.parametrize(
    ("given", "advertised", "is_allowed"),
    [
        ("https://a:1", "https://b:1", True),
        ("https://a:1", "http://b:1", False),
        ("https://127.0.0.1:1", "http://127.0.0.1:2", False),
        ("http://127.0.0.1:1", "http://b:1", False),
        ("unix:///socket", "http://b:1", False),
        ("http://a:1", "http://localhost:1", False),
        ("http://a:1", "http://b:1", True),
        ("http://127.0.0.1:1", "http://localhost:2", True),
    ],
)
def test_which_advertised_urls_receive_the_token(given, advertised, is_allowed):
    assert may_receive_token(advertised, [given]) is is_allowed


def test_only_known_flags_of_a_command_line_are_kept():
    def flags(line):
        return parse_command_line(json.dumps({"cmdline": line.split()}))

    found = flags(
        "etcd -election-timeout 5000 --discovery-password=hunter2 --trusted-ca-file=ca --listen-peer-urls=a"
    )
    assert found == {"election-timeout": "5000", "client-cert-auth": "true", "listen-peer-urls": "a"}
    assert flags("etcd --election-timeout=5000 --config-file etcd.yml") == {}


@pytest.mark.parametrize(
    "text", ["", "<html>", 'etcd_server_id{server_id="xyz"} 1', "etcd_server_has_leader yes"]
)
def test_other_pages_are_not_taken_for_metrics(text):
    with pytest.raises(ValueError, match=r"member|invalid literal|convert"):
        parse_metrics(text)


def test_a_replica_is_known_by_its_lag_although_it_has_confirmed_no_read():
    replica = member(3, is_learner=True, contact={"read_s": None}, metrics={"replica_lag_s": 0.3})
    found = report(member(1), replica)
    assert (found.findings, [row.lag_seconds for row in found.members]) == ((), [None, 1])
    assert report_text(found, has_borders=False).split("\n\n")[1].endswith(" 1 s")
    assert " LAG" not in report_text(report(member(1)), has_borders=False).upper()
