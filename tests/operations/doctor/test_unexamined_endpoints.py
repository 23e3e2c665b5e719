"""A cluster is never healthy if one of the given endpoints was not examined."""

import math
from dataclasses import replace

import pytest

from etcdpy.operations.doctor.causes import Failure, FailureCause
from etcdpy.operations.doctor.observations import Contact
from etcdpy.operations.doctor.report import Severity
from tests.operations.doctor.reports import member, report

pytestmark = pytest.mark.land

URL = "https://m3:2379"
WORKING = replace(member(3).contact, url=URL)
UNEXAMINED = {
    **{str(cause): Contact(url=URL, failure=Failure(cause)) for cause in FailureCause},
    "status-refused": replace(WORKING, status=None, read_s=None, refusal="etcdserver: permission denied"),
    "read-refused": replace(WORKING, read_s=None),
    "read-timed-out": replace(WORKING, read_s=math.inf),
}


@pytest.mark.parametrize("is_extra", [False, True])
@pytest.mark.parametrize("trouble", UNEXAMINED)
def test_an_unexamined_endpoint_is_a_finding(trouble, is_extra):
    contact = UNEXAMINED[trouble]
    third = member(3) if is_extra else replace(member(3), contact=contact, peer_urls=("https://m3:2380",))
    found = report(member(1), member(2), third, endpoints=(member(1).contact, contact))
    assert found.level is not Severity.HEALTHY


def test_a_backup_learner_need_not_confirm_a_read():
    learner = member(
        4, {"isLearner": True}, contact={"read_s": None, "metrics": None}, is_learner=True, name="backup"
    )
    voters = [member(number, metrics={"connected_peers": frozenset({1, 2, 3, 4})}) for number in (1, 2, 3)]
    assert not report(*voters, learner, endpoints=(voters[0].contact, learner.contact)).findings
