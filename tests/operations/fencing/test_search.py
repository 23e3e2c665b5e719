"""The search for sequences of steps that break a promise of fencing."""

import pytest

from tests.operations.fencing.model import rule_of_0_7_0
from tests.operations.fencing.search import Search
from tests.support.groups import sized


@pytest.mark.sized
@pytest.mark.timeout(1800)
def test_no_sequence_breaks_a_promise():
    search = Search()
    search.try_all(sized(1, 3))
    search.try_random(seed=1, count=sized(80, 3000))
    assert search.violations == []
    assert search.sequences > 1000


def test_the_search_finds_the_faults_of_the_rule_of_0_7_0():
    search = Search(rule_of_0_7_0)
    search.try_random(seed=1, count=150, size=3, length=10)
    found = {(kind, any(step[0] == "partition" for step in steps)) for kind, _, steps in search.violations}
    # An abandoned recovery, a recovery in a partition, and recoveries on several hosts.
    assert found >= {("stopped", False), ("stopped", True), ("several", False)}
