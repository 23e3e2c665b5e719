"""Made-up reports of members about their differences, for tables of decisions."""

import pytest

from etcdpy.server.agreement import votes
from etcdpy.server.agreement.disagreement import Difference
from etcdpy.server.interfaces.comparison_messages import DataReport, Found

OPEN, LATER = Difference(10, 5), Difference(15, 7)
CONFIRMED = Difference(10, 5, is_confirmed=True)


def says(member_id, found=Found.NOTHING, **fields):
    return DataReport(member_id, 20, found, **fields)


def known(differences, *reports, majority=(), voters=(1, 2, 3), awaited=()):
    by_id = {report.member_id: report for report in reports}
    return votes.Evidence(by_id.pop(1, says(1)), by_id, differences, majority, voters, awaited)


def table(names, rows):
    """Parametrize a test with rows whose keys are their ids."""
    return pytest.mark.parametrize(names, list(rows.values()), ids=list(rows))


PEERS_AGREE, THIRD_AGREES = says(2, agreed={3: 10}), says(1, agreed={3: 10})
