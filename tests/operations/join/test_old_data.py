"""Which of its old copies a member deletes when it has joined again."""

from unittest.mock import Mock

import pytest

from etcdpy.lifecycle import old_data
from etcdpy.operations.recover.exchange import earlier_copies
from etcdpy.server.startup.bootstrap import layout
from tests.api.rpc.harness import run_async

OLD_CLUSTER = 0xC1
VOTER = 0xA1


@pytest.mark.parametrize(
    ("cluster_id", "removed", "is_deleted"),
    [
        pytest.param(OLD_CLUSTER, {VOTER}, True, id="demoted"),
        pytest.param(OLD_CLUSTER, set(), False, id="still listed"),
        # A recovery lists all old members as removed, although it may lack their last writes.
        pytest.param(0xC2, {VOTER}, False, id="recovered"),
    ],
)
@run_async
async def test_only_a_removal_by_its_own_cluster_deletes_a_voters_data(
    tmp_path, cluster_id, removed, is_deleted
):
    config = Mock(data_dir=tmp_path, wal_dir=None)
    where = layout(config)
    for path in (where.backend, where.wal_dir / "0000000000000000-0000000000000000.wal"):
        path.parent.mkdir(parents=True)
        path.write_bytes(b"data")
    old_data.mark_leaving(Mock(config=config, cluster_id=OLD_CLUSTER, member_id=VOTER))
    old_data.set_aside(config, Mock(), OLD_CLUSTER)
    assert len(earlier_copies(where)) == 1
    replica = Mock(config=config, cluster_id=cluster_id, member_id=0xA2)
    replica.state.membership.is_removed = removed.__contains__
    await old_data.delete_demoted(replica)
    assert (earlier_copies(where) == []) == is_deleted
