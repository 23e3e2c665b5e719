"""Doctor's test write: it commits without a revision, and a cluster is not healthy if it does not."""

from dataclasses import replace

import pytest

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, PermissionDenied
from etcdpy.operations.doctor.observations import Write
from etcdpy.operations.doctor.report import Severity
from etcdpy.operations.doctor.visits import Visit
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.doctor import stage as staging
from tests.operations.doctor.reports import checked, codes, member, report
from tests.support.console import PASSWORD, enable_auth

pytestmark = pytest.mark.land

COMMITTED, STUCK = {"write": Write()}, {"write": Write("no response in time", is_stuck=True)}
REJECTED = {"write": Write("etcdserver: permission denied")}


def cluster(*contacts):
    return [member(number, contact=contact) for number, contact in enumerate(contacts, 1)]


def test_a_cluster_that_only_reads_fails():
    found = report(*cluster(STUCK, STUCK, REJECTED))
    assert [one.code for one in found.findings] == ["no-writes"]
    assert (found.level, found.failures_survived) == (Severity.FAILING, None)
    assert found.summary == "3 of 3 voting members run. The leader is m1."


def test_one_member_without_writes_and_rejected_writes_are_warnings():
    assert codes(*cluster(COMMITTED, COMMITTED, REJECTED)) == ""
    assert codes(*cluster(REJECTED, REJECTED, REJECTED)) == "not-examined"
    (finding,) = report(*cluster(COMMITTED, COMMITTED, STUCK)).findings
    assert (finding.code, finding.level, finding.member_ids) == (
        "member-without-writes",
        Severity.WARNING,
        (3,),
    )


class ScriptedSource:
    """A member in a given term, whose writes fail with the given errors and then succeed."""

    def __init__(self, term, *errors):
        self._term, self._errors = term, list(errors)

    def call(self, rpc, request, token):
        if rpc is rpcs.ALARM and self._errors:
            raise self._errors.pop(0)
        return pb.StatusResponse(raftTerm=self._term)


@pytest.mark.parametrize(
    ("term", "error", "expected"),
    [
        (0, DeadlineExceeded(""), STUCK),
        (1, DeadlineExceeded(""), COMMITTED),
        (1, PermissionDenied("etcdserver: permission denied"), REJECTED),
    ],
)
def test_a_write_is_repeated_only_after_an_election(term, error, expected):
    contact = member(1).contact
    visit = Visit(ScriptedSource(term, error), contact)
    visit.try_write()
    assert visit.contact == replace(contact, **expected)


def test_no_write_goes_through_a_member_that_is_known_to_refuse():
    visit = Visit(ScriptedSource(0), member(1, **checked(is_flush_stalled=True)).contact)
    visit.try_write()
    assert visit.contact.write is None


@pytest.mark.release
@pytest.mark.parametrize(
    "shared", ["candidate", pytest.param("reference", marks=pytest.mark.release)], indirect=True
)
def test_any_user_commits_the_write_during_an_alarm_without_a_revision(stage):
    server = stage.server("--quota-backend-bytes=100000000")
    enable_auth(stage.client(server))
    root = stage.client(server, user="root", password=PASSWORD)
    token = stage.client(server).call(
        rpcs.AUTHENTICATE, pb.AuthenticateRequest(name="alice", password=PASSWORD)
    )
    root.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE))
    before = root.call(rpcs.STATUS, pb.StatusRequest())
    found = stage.doctor(server.endpoint, f"--auth-jwt-token={token.token}")
    after = root.call(rpcs.STATUS, pb.StatusRequest())
    assert staging.codes(found) - staging.BY_LOAD == {"alarm-nospace"}
    assert after.raftIndex > before.raftIndex
    assert after.header.revision == before.header.revision
