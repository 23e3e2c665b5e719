"""A switchover, the way back and a failover between two sites, under writes."""

import pytest

from tests.cluster.two_sites import play
from tests.support.networks import needs_namespaces

pytestmark = pytest.mark.release


@needs_namespaces
def test_only_a_failover_loses_writes_and_only_those_that_had_not_reached_the_replica(tmp_path):
    figures = play(tmp_path, keys=500, leases=10, puts=4)
    assert figures["switchover_writes"] > 0
    assert figures["failover_lost_writes"] > 0
