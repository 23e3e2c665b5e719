"""Three members under writes are lost together, and come back from a directory."""

import time

import pytest

from tests.operations.backup import drill
from tests.support.application import Application
from tests.support.quorum import MixedCluster
from tests.support.tiers import sized

pytestmark = pytest.mark.release


@pytest.mark.timeout(900)
def test_a_lost_cluster_is_restored(candidate, tmp_path, stack):
    url, revisions = (tmp_path / "archive").as_uri(), sized(4, 50)
    flags = [f"--backup-url={url}", f"--backup-interval={sized(200, 5000)}ms"]
    cluster = MixedCluster(tmp_path / "cluster", [candidate] * 3, flags)
    with cluster, drill.Writes(cluster.endpoints, pause_s=sized(100, 50) / 1000) as writes:
        application = stack.enter_context(Application(cluster.endpoints))
        drill.wait_until_archived(url, 1)
        writes.wait_for_moments(revisions + 4)
        drill.wait_until_archived(url, writes.moments[-1].revision)
        time.sleep(sized(0, 2 * drill.LOSS_SECONDS_MAX + 3))
        drill.lose_members(cluster, writes)
    drill.check_moments(url, writes, tmp_path, revisions)
    assert drill.backup_json("verify", url)["problems"] == []
    # The same flags as before: the restored members write a second timeline into the archive.
    # The short form runs beside other tests, where an upload may take any time.
    drill.check_restored_cluster(
        url, writes, cluster, loss_s=sized(900, drill.LOSS_SECONDS_MAX), application=application
    )
