"""The simulator's own reads of a store, which bypass the member's handling of damage."""

from unittest.mock import patch

import pytest

from etcdpy.state.mvcc.key_index import BAD_ENTRY
from etcdpy.storage.backend import BackendCorrupt
from tests.simulation.operators import HistoryOperator
from tests.simulation.quiet_cluster import QuietCluster
from tests.simulation.reads import try_read

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


@pytest.mark.parametrize("reader", ["client", "hash"])
def test_a_damaged_link_is_reported_to_the_member(reader):
    scenario = QuietCluster(1)
    process = scenario.machines[0].process
    store = process.member.state.store
    with (
        patch.object(store, "range", side_effect=BackendCorrupt(BAD_ENTRY)),
        patch.object(store.compactor, "is_pending", True),
    ):
        if reader == "client":
            assert not try_read(process, lambda: store.range(b"key"))
        else:
            HistoryOperator(scenario.simulator.world, 1).hash(process)
    assert process.member.state.damage.findings
