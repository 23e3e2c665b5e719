"""The log in memory is limited in bytes, not only in entries."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.server.tasks.raft_snapshots import LOG_BYTES_MAX
from tests.support.inprocess import cluster, leader_of, put, run
from tests.support.tiers import sized
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.release

VALUE = bytes(1 << 20)
WRITES = sized(LOG_BYTES_MAX * 9 // 8, 2 * LOG_BYTES_MAX) // len(VALUE)


def test_the_log_in_memory_is_compacted_by_size(tmp_path: Path) -> None:
    """By number, it is compacted after 10,000 entries, which could occupy 15 GB."""

    async def scenario() -> None:
        async with cluster(tmp_path) as servers:
            leader = leader_of(servers)
            assert leader is not None
            for _ in range(WRITES):
                await put(leader, b"key", VALUE)
            await wait_until(
                lambda: all(server.member.state.store.revision == WRITES + 1 for server in servers)
            )
            await wait_until(lambda: all(server.member.node.log_bytes <= LOG_BYTES_MAX for server in servers))

    run(scenario())
