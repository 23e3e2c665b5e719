"""Differences that the hashes of the keys do not show, and the advice while a difference is undecided."""

import itertools
import math
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcdpy.client.errors import EtcdError
from etcdpy.commands.ctl.doctor_text import report_text
from etcdpy.operations.doctor import rules
from etcdpy.operations.doctor.accounts import CHANGED, read_accounts
from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.observations import Contact, Write
from etcdpy.operations.doctor.report import report_json
from etcdpy.operations.doctor.visits import NO_RESPONSE, Visit, hash_if_cheap
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.doctor.reports import checked, codes, member, report, silent
from tests.operations.doctor.stage import change_auth_revision, finding, wait_for
from tests.support.console import PASSWORD, enable_auth

pytestmark = pytest.mark.land


def examined(number, members):
    """Return a healthy member that has answered doctor's requests with this member list."""
    usual = member(number)
    answers = {pb.StatusResponse: usual.status, pb.MemberListResponse: pb.MemberListResponse(members=members)}
    source = SimpleNamespace(call=lambda rpc, *_: answers[rpc.response], with_details=lambda contact: contact)
    visit = Visit(source, replace(usual.contact, listed=()))
    visit.examine()
    return replace(usual, contact=visit.contact)


@pytest.mark.parametrize(
    ("read_s", "reason"), [(math.inf, "a login needs a quorum"), (0.01, "name not found")]
)
def test_hash_that_is_refused_without_a_quorum_does_not_blame_the_user(read_s, reason):
    def refuse(*_):
        raise EtcdError("etcdserver: user name not found")

    contacts = [replace(member(number).contact, read_s=read_s) for number in (1, 2)]
    visits = [Visit(SimpleNamespace(call=refuse), contact) for contact in contacts]
    assert hash_if_cheap(visits, is_allowed=True)[1].endswith(reason)


def test_a_member_that_does_not_list_itself_is_reported_and_a_proxy_is_not():
    right, wrong = (
        [{"ID": one, "peerURLs": [f"http://m{one}:1"]} for one in (1, 2, last)] for last in (3, 9)
    )
    others = examined(1, right), examined(2, right)
    (found,) = report(*others, examined(3, wrong)).findings
    assert (found.code, found.member_ids) == ("different-members", (3,))
    assert codes(*others, examined(3, [{"name": "proxy"}])) == ""


@pytest.mark.parametrize(
    ("third", "usual"),
    [
        (silent(3, FailureCause.CLOSED_PORT), "unreachable-member"),
        (member(3, {"raftAppliedIndex": 5}, contact={"read_s": math.inf}), "lagging-member"),
    ],
)
def test_a_member_that_should_break_a_tie_gets_no_snapshot(third, usual):
    first, second = (member(number, **checked(differing_peers={3 - number})) for number in (1, 2))
    assert codes(first, second, third) == "different-data withheld-snapshot"
    assert codes(member(1), member(2), third) == usual
    outvoted = member(2, **checked(differing_peers={1}, is_outvoted=True))
    assert codes(first, outvoted, third) == f"outvoted-member {usual}"


def test_remedies_stand_without_the_manual_and_the_report_says_where_it_is():
    for path in Path(rules.__file__).parent.glob("*.py"):
        assert not re.search(r'(?m)^ +f?"[^"].*\bmanual\b', path.read_text()), path
    found = report(member(1), member(2), silent(3, FailureCause.CLOSED_PORT))
    assert "source archive" in report_text(found, has_borders=False)
    assert "source archive" in report_json(found)["manual"]


def visit(revisions=(), *, enabled=True, roles=("app",), key=b"a", range_end=b""):
    """Return a member with one user and one role. Its auth revision is 5 after `revisions`."""
    revisions = itertools.chain(revisions, itertools.repeat(5))
    answers = {
        pb.AuthUserListResponse: {"users": ["ann"]},
        pb.AuthUserGetResponse: {"roles": roles},
        pb.AuthRoleListResponse: {"roles": ["app"]},
        pb.AuthRoleGetResponse: {"perm": [{"key": key, "range_end": range_end}]},
    }

    def call(rpc, *_):
        return rpc.response(
            **answers.get(rpc.response) or {"enabled": enabled, "authRevision": next(revisions)}
        )

    return Visit(SimpleNamespace(call=call), Contact(url="", write=Write()))


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"revisions": [4]}, []),
        ({"range_end": b"a\0"}, []),
        ({"revisions": range(99)}, [f"m3 were not compared: {CHANGED}."]),
        ({"revisions": [4, 4]}, ["m1, m2 against m3, in the auth revision."]),
        ({"enabled": False}, ["m3, in whether authentication is enabled."]),
        ({"roles": ["app", "root"]}, ['m3, in user "ann".']),
        ({"key": b"b"}, ['m3, in role "app".']),
    ],
)
def test_accounts_are_compared_at_one_moment(changes, expected):
    results = read_accounts([visit(), visit(), visit(**changes)], math.inf).values()
    found = report(*(member(number, accounts=one) for number, one in enumerate(results, 1))).findings
    assert all(one.text.endswith(end) for one, end in zip(found, expected, strict=True))


def test_reading_accounts_has_a_deadline():
    assert set(read_accounts([visit(), visit()], -1).values()) == {NO_RESPONSE}


@pytest.mark.release
def test_an_auth_revision_that_only_one_member_has_is_found(own_stage):
    cluster = own_stage.cluster(kinds=[own_stage.kind] * 2)
    enable_auth(own_stage.client(cluster.members[0]))
    change_auth_revision(cluster, cluster.members[1])
    arguments = [cluster.members[0].endpoint, f"--user=root:{PASSWORD}", "--hash"]
    found = wait_for(own_stage, arguments, {"different-users", "even-size"})
    assert "the auth revision" in finding(found, "different-users")["text"]


@pytest.mark.release
def test_etcd_and_etcdpy_report_equal_accounts(own_stage, reference):
    cluster = own_stage.cluster(kinds=[own_stage.kind, reference, reference])
    client = own_stage.client(cluster.members[0])
    enable_auth(client)
    wait_for(own_stage, [cluster.members[0].endpoint, f"--user=root:{PASSWORD}", "--hash"], set())
