"""The benchmark of incidents calls a figure passed only if both servers were measured."""

import pytest

from benchmarks.incidents.incident import Incident, Limit
from benchmarks.incidents.verdicts import judge, markdown

pytestmark = pytest.mark.land

INCIDENT = Incident("name", "text", None, dict, (Limit("wait", "longest wait", 500, noise=100),))


@pytest.mark.parametrize(
    ("ours", "theirs", "verdict"),
    [
        ({"wait": 90}, {"wait": 5}, "passed"),
        ({"wait": 400}, {"wait": 7000}, "passed"),
        ({"wait": 400}, {"wait": 200}, "worse than etcd"),
        ({"wait": 501}, {"wait": 7000}, "above the limit"),
        ({"error": "no leader"}, {"wait": 5}, "error"),
        ({"wait": 5}, {"error": "no leader"}, "error with etcd"),
        ({"not_run": "needs root"}, {"not_run": "needs root"}, "not run: needs root"),
    ],
)
def test_verdict(ours, theirs, verdict):
    assert markdown([judge(INCIDENT, ours, theirs)], 1).endswith(f"| 500 | {verdict} |")
