"""Findings about members that differ, are outvoted or cannot flush, on made-up observations."""

import math

import pytest

from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.operations.doctor.observations import Hash, Integrity
from etcdpy.operations.doctor.report import Severity
from etcdpy.server.report import status
from tests.operations.doctor.reports import checked, codes, member, report

pytestmark = pytest.mark.land

DIFFERS = {"errors": ["etcdserver: data differs from member 3 [different-data]"]}
STALLED = {"errors": ["etcdserver: the database's flush has stalled [flush-stalled]"]}
DAMAGED = {"errors": ["etcdserver: damaged database: the record at revision 3 is damaged [damaged-database]"]}
NO_READ, NO_METRICS = {"read_s": math.inf}, {"metrics": None}


def differing(number, *peers, hash_value=None, **fields):
    own_hash = hash_value and Hash(9, 2, hash_value)
    return member(number, DIFFERS, hash=own_hash, **checked(differing_peers=frozenset(peers), **fields))


def test_the_gauges_are_parsed():
    lines = [
        'etcd_server_id{server_id="1"} 1',
        'etcdpy_db_disagreement{peer="9e737febb6b99eee"} 1',
        'etcdpy_db_disagreement{peer="a"} 1',
        "etcdpy_db_disagreements 2",
        "etcdpy_db_outvoted 1",
        "etcdpy_db_flush_stalled 1",
    ]
    expected = Integrity(
        differing_peers=frozenset({0x9E737FEBB6B99EEE, 10}), is_outvoted=True, is_flush_stalled=True
    )
    assert parse_metrics("\n".join(lines)).integrity == expected


@pytest.mark.parametrize(
    ("labels", "code"),
    [
        ('code="not-compared",reason="any text"', "not-compared"),
        ('code="future",reason="it has no database"', "future"),
        ('reason="it is being checked"', ""),
    ],
)
def test_an_obstacle_is_known_by_its_code(labels, code):
    text = f'etcd_server_id{{server_id="1"}} 1\netcdpy_db_repair_obstacle_info{{{labels}}} 1'
    assert parse_metrics(text).integrity.obstacle_code == code


@pytest.mark.parametrize(
    ("error", "finding"),
    [
        ("any text [damaged-database]", "damaged-database"),
        ("any text [different-data]", "different-data"),
        ("any text [flush-stalled]", "flush-stalled"),
        (f"{status.STALLED} [future]", ""),
        (f"{status.DAMAGED}a bad record (key 'a [flush-stalled]') [damaged-database]", "damaged-database"),
    ],
)
def test_a_status_error_is_known_by_its_code(error, finding):
    assert codes(member(1), member(2), member(3, {"errors": [error]}, contact=NO_METRICS)) == finding


def test_a_difference_is_one_finding_however_it_is_known():
    (finding,) = report(differing(1, 3), member(2), differing(3, 1)).findings
    assert (finding.code, finding.level, finding.member_ids) == ("different-data", Severity.FAILING, (1, 3))
    assert finding.text.endswith(": m1 against m3.")
    assert report(differing(1, 3), member(2), member(3, DIFFERS, contact=NO_METRICS)).findings == (finding,)
    assert len(report(differing(1, 3, hash_value=5), member(2), differing(3, 1, hash_value=6)).findings) == 1
    assert codes(member(1, DIFFERS, contact=NO_METRICS), member(2), member(3)) == "different-data"


def test_members_that_refuse_until_a_decision_are_named_with_the_way_to_choose():
    sides = [differing(number, 3 - number, obstacle_code="undecided") for number in (1, 2)]
    found = report(*sides)
    assert "so they serve no keys" in found.findings[0].text
    assert "delete their member/snap/disagreement" in found.findings[0].remedy
    assert found.summary.startswith("0 of 2 voting members work.")


@pytest.mark.parametrize(
    ("subject", "level"), [("leases", Severity.WARNING), ("users and roles", Severity.FAILING)]
)
def test_a_tie_that_stops_nobody_is_reported_with_its_subject(subject, level):
    text = f'etcd_server_id{{server_id="1"}} 1\netcdpy_db_tie{{subject="{subject}"}} 1'
    tie = parse_metrics(text).integrity.tie
    found = report(*(differing(number, 3 - number, tie=tie) for number in (1, 2)))
    (finding,) = (finding for finding in found.findings if finding.code == "different-data")
    assert finding.level == level
    assert finding.text.endswith(f"whose {subject} are right. They keep serving.")
    assert "revoke or delete what differs" in finding.remedy
    assert found.summary.startswith("2 of 2 voting members work.")


def test_a_higher_revision_is_not_called_right():
    (finding,) = report(member(1, hash=Hash(9, 2, 5)), member(2), member(3, hash=Hash(9, 2, 6))).findings
    assert "may be wrong, and so may a higher revision" in finding.remedy


@pytest.mark.parametrize(
    ("fields", "level", "remedy"),
    [
        ({"obstacle": "it has no damage"}, Severity.FAILING, "because it has no damage. Keep a copy"),
        ({"is_damaged": True}, Severity.WARNING, "Wait"),
        ({"obstacle": "any text", "obstacle_code": "not-compared"}, Severity.WARNING, "Wait: any text"),
        ({"is_damaged": True, "obstacle": "it is off"}, Severity.FAILING, "because it is off."),
    ],
)
def test_an_outvoted_member_is_one_finding(fields, level, remedy):
    majority = [differing(number, 3, hash_value=5) for number in (1, 2)]
    (finding,) = report(*majority, differing(3, 1, 2, hash_value=6, is_outvoted=True, **fields)).findings
    assert (finding.code, finding.level, finding.member_ids) == ("outvoted-member", level, (3,))
    assert remedy in finding.remedy


def test_a_member_without_a_database_is_not_told_to_move_it():
    majority = [differing(number, 3, hash_value=5) for number in (1, 2)]
    obstacle = {"obstacle": "start them", "obstacle_code": "no-majority"}
    empty = differing(3, 1, 2, hash_value=6, is_outvoted=True, is_damaged=True, **obstacle)
    (finding,) = report(*majority, empty).findings
    assert "start them" in finding.remedy
    assert "member/snap/db" not in finding.remedy


def test_a_stalled_flush_is_reported_instead_of_its_symptoms():
    def stalled(number):
        return member(number, STALLED, contact=NO_READ, **checked(is_flush_stalled=True))

    found = report(member(1), member(2), stalled(3))
    assert [(one.code, one.level) for one in found.findings] == [("flush-stalled", Severity.WARNING)]
    assert found.failures_survived == 0
    assert [(one.code, one.level) for one in report(stalled(1)).findings] == [
        ("flush-stalled", Severity.FAILING)
    ]


@pytest.mark.parametrize(
    "third",
    [
        member(3, **checked(is_damaged=True)),
        member(3, contact=NO_READ, **checked(is_damaged=True, is_halted=True)),
        member(3, {"raftAppliedIndex": 10}, contact=NO_READ, **checked(is_damaged=True, is_halted=True)),
        member(3, **checked(is_outvoted=True)),
        member(3, **checked(is_flush_stalled=True)),
        member(3, STALLED, contact=NO_METRICS),
        member(3, DAMAGED, contact=NO_METRICS),
    ],
)
def test_a_member_that_serves_nothing_does_not_work(third):
    found = report(member(1), member(2), third, endpoints=(third.contact,))
    assert found.summary.startswith("2 of 3 voting members work.")
    assert len(found.findings) == 1
    assert third.contact.url not in found.endpoints
