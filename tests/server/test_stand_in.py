"""A member of several that starts without its database: its advice, and how it finds its peers."""

import pytest

from etcdpy.storage.backend import BackendCorrupt
from tests.server.test_repair_cluster import Cluster

pytestmark = pytest.mark.patches  # the simulator replaces the disk


def test_a_member_of_several_that_cannot_start_is_advised_a_replacement():
    cluster = Cluster(auto_maintenance=False)
    with pytest.raises(BackendCorrupt, match="Remove this member from the cluster") as refused:
        cluster.restart(cluster.roles[1], is_unreadable=True)
    assert "restore" not in str(refused.value)
