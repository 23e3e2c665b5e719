"""Doctor's steps for a failover, and for what a failover or a switchover has left undone."""

import math
from dataclasses import replace

import pytest

from etcdpy.commands.ctl.doctor_text import report_text
from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.observations import Backup, Contact, Integrity, PeerAnswer
from etcdpy.server.member.switchover import SwitchoverTracker
from tests.operations.doctor.reports import codes, durations, listing, member, report, silent

LOST = [silent(number, FailureCause.NO_ROUTE) for number in (1, 2, 3)]
FLAGS = {"data-dir": "/var/lib/etcdpy", "max-learners": "4"}


def orphan(number, log_end, lag_s=90.0, **metrics):
    """Return a replica without a leader, which has refused doctor's login."""
    usual = {
        "has_leader": False,
        "connected_peers": frozenset(),
        "listed": listing(1, 2, 3, 4, 5, 6),
        "log_end": log_end,
        "replica_lag_s": lag_s,
        "flags": FLAGS,
    }
    contact = {"status": None, "read_s": None, "listed": ()}
    return member(number, is_learner=True, metrics=usual | metrics, contact=contact)


def cluster(voters, replicas, **metrics):
    everyone = (*voters, *replicas)
    metrics = {"connected_peers": frozenset(everyone), "flags": FLAGS} | metrics
    contact = {"listed": listing(*everyone)}
    status = {"leader": voters[0]}
    return [member(n, status, metrics, contact, is_learner=n in replicas) for n in everyone]


def finding(code, *members, **fields):
    return next(found for found in report(*members, **fields).findings if found.code == code)


def test_the_best_replica_has_the_newest_log_whatever_its_lag():
    backup = Backup()
    members = [
        orphan(4, (2, 900), lag_s=1),
        orphan(5, (3, 800), lag_s=99, backup=backup),
        orphan(6, (3, 799)),
    ]
    found = finding("failover", *members, *LOST)
    assert (found.member_ids, found.endpoints) == ((5,), ("https://10.0.0.5:2379",))
    assert "--backup-url" in found.remedy
    assert found.remedy.endswith("etcdpyctl switchover m4 m5 m6")
    text = report_text(report(*members, *LOST), has_borders=False)
    assert "`etcdpyutl recover /var/lib/etcdpy --data-dir=/var/lib/etcdpy --in-place`" in text
    assert not any(words in text for words in ("--set-aside", "member remove", "could not ask"))


def test_a_damaged_replica_is_the_last_choice():
    damaged = orphan(4, (3, 900), integrity=Integrity(is_damaged=True))
    assert finding("failover", damaged, orphan(5, (3, 800)), *LOST).member_ids == (5,)


def test_the_command_has_the_paths_of_the_replica():
    found = finding("failover", orphan(4, (2, 9), flags={"data-dir": "/a b", "wal-dir": "/wal"}), LOST[0])
    assert "recover '/a b' '--data-dir=/a b' --wal-dir=/wal --in-place`" in found.remedy
    assert "switchover" not in found.remedy


def test_a_replica_that_does_not_respond_is_named():
    restarted = replace(silent(6, FailureCause.NO_RESPONSE), is_learner=True, peer_answer=PeerAnswer())
    found = finding("failover", orphan(4, (2, 9)), orphan(5, (2, 9)), restarted, *LOST)
    assert "could not ask m6," in found.text
    assert found.remedy.endswith("switchover m4 m5 m6")


def test_a_voter_that_runs_is_not_left_behind_but_an_empty_one_is():
    replica = orphan(4, (2, 9))
    survivor = member(1, {"leader": 0}, {"connected_peers": frozenset()}, {"read_s": math.inf})
    assert "stop all members" in finding("failover", replica, survivor, *LOST[1:]).remedy
    empty = [replace(voter, peer_answer=PeerAnswer(is_empty=True)) for voter in LOST]
    assert "Stop m4" in finding("failover", replica, *empty).remedy


def test_no_second_failover_is_advised_beside_a_recovered_replica():
    others = [orphan(5, (2, 9)), orphan(6, (2, 9))]
    stray = replace(silent(4, FailureCause.WRONG_URL), is_learner=True, peer_answer=PeerAnswer(cluster_id=8))
    assert "failover" not in codes(*others, stray, *LOST)
    recovered = Contact(url="https://10.0.0.4:2379", metrics=member(9).metrics)
    assert "failover" not in codes(*others, *LOST, endpoints=(others[0].contact, recovered))


@pytest.mark.parametrize(("voters", "replicas"), [((4,), (5, 6)), ((4, 5), (6,)), ((4,), (1, 2, 5, 6))])
def test_too_few_voters_after_a_recovery_get_the_nearest_replicas(voters, replicas):
    trips = {number: durations(0.04 if number < 4 else 0.001) for number in replicas}
    members = cluster(voters, replicas, is_restored=True, round_trips=trips)
    (found,) = report(*members).findings
    assert (found.code, found.remedy.partition("etcdpyctl ")[2]) == ("lone-voter", "switchover m4 m5 m6")


@pytest.mark.parametrize(
    ("voters", "replicas", "is_restored"),
    [
        ((1,), (2,), True),
        ((1,), (2, 3, 4), False),
        ((1, 2, 3), (4, 5, 6), True),
        ((1, 2, 3, 4, 5), (6,), True),
    ],
)
def test_an_intended_set_up_has_no_finding(voters, replicas, is_restored):
    assert codes(*cluster(voters, replicas, is_restored=is_restored)) == ""


def test_an_unfinished_switchover_replaces_the_advice_about_an_even_size():
    voters = (1, 2, 3, 4, 5, 6)
    (found,) = report(*cluster(voters, (), switchover_names=("m6", "m4", "m5"))).findings
    assert found.code == "unfinished-switchover"
    assert found.remedy.endswith("etcdpyctl switchover m4 m5 m6")
    assert "switchover" in finding("even-size", *cluster(voters, ())).remedy


def test_the_removal_of_a_replica_that_is_cut_off_is_not_advised():
    voters = cluster((1, 2, 3), ())
    assert codes(*voters, replace(silent(4, FailureCause.NO_ROUTE), is_learner=True)) == "dead-member"


@pytest.mark.parametrize(
    "steps",
    [
        # Each step is voters/learners, and then the voters that doctor should name.
        "123/456 1234/56=456 12345/6 123456/=456 23456/ 23456/a=456 3456/a=456 456/a 456/abc",
        "123/456 1234/56=456 12345/6 123456/=456 12356/ 12356/d=123 1236/d=123 123/d",
        "1/2 12/=2 2/ 2/a 2a/=a a/",
        "123/45 1234/5 12345/ 12345/6",
        "1/23 12/3 123/ 123/456 1234/56=456 12345/6",
        "123/456 13/456 13/456b 13b/456",
        "123/456 1234/56=456 124/56 124/56c",
    ],
    ids=["switch", "call off", "two hosts and back", "grow", "fail over", "replace", "exchange one"],
)
def test_a_switchover_is_recognized_by_its_promotions(steps):
    tracker = SwitchoverTracker()
    for step in steps.split():
        members, _, wanted = step.partition("=")
        tracker.observe(*(set(map(ord, names)) for names in members.split("/")))
        assert tracker.wanted == set(map(ord, wanted)), step


def test_lost_writes_are_replayed_from_the_old_member_that_has_the_most():
    members = cluster((4, 5, 6), (), left_out_writes={"m1": 3, "m2": 40, "m3": 1})
    (found,) = report(*members).findings
    assert "m2 may have 40 writes" in found.text
    assert found.remedy.startswith("On the host of m2, ")
