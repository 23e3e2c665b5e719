"""The files that a cluster has left, for the tests that recover it with descriptions or scripts."""

from types import SimpleNamespace

import pytest

from etcdpy.operations.fencing import files
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.server.startup.unfinished_recovery import unfinished_recovery
from tests.commands.utl.outages import Outage


@pytest.fixture(scope="module")
def lost(candidate, tmp_path_factory):
    """Three members. The first lags, the archive lacks the last write, and the snapshot lacks more."""
    found = SimpleNamespace()
    with Outage(tmp_path_factory.mktemp("lost"), candidate, 3) as outage:
        for _ in range(2):
            outage.write()
            outage.wait_archived()
        found.snapshot = outage.snapshot()
        found.early_revision = max(outage.acknowledged.values())
        found.early_keys = set(outage.acknowledged)
        lagging = outage.followers()[0]
        outage.stop_member(lagging)
        outage.write()
        outage.wait_archived()
        found.archive = outage.copy_of_archive()
        found.archived_keys = set(outage.acknowledged)
        outage.write()
        outage.kill_all()
        others = [member for member in outage.members if member is not lagging]
        found.volumes = [outage.copy_of(member) for member in (lagging, *others)]
        found.keys = set(outage.acknowledged)
        found.cluster = cluster_of(found.volumes[0])
        found.peer_url = lagging.peer_url
        yield found  # the ports stay reserved, because `recover` looks whether they listen


def cluster_of(data):
    """Return the id of the cluster in which a member would start, or None if it has no data."""
    layout = resolve_layout(str(data), "")
    return read_member(layout).identity.cluster_id if any(layout.wal_dir.glob("*.wal")) else None


def assert_one_cluster_at_most(directories):
    """Check what would happen if someone started all members now. An empty one would bootstrap."""
    layouts = [resolve_layout(str(data), "") for data in directories]
    starting = [layout for layout in layouts if not unfinished_recovery(layout)]
    clusters = {cluster_of(layout.data_dir) for layout in starting if not files.is_set_aside(layout)}
    assert len(clusters) <= 1
