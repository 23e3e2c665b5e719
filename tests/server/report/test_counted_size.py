"""Status, metrics and the quota use the same size, which leaves out the derived tables."""

import asyncio
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient, NoSpace
from etcdpy.config.settings import Config
from tests.support.scrape import scrape

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


def test_a_quota_of_13_pages_holds_a_few_keys_before_and_after_an_alarm(tmp_path: Path) -> None:
    async def fill(etcd: embed.Server, client: AsyncClient) -> None:
        for _ in range(13):
            await client.put("large", bytes(4096))
            etcd.member.state.backend.flush_sync()

    async def scenario() -> None:
        config = Config.for_test(tmp_path)
        config.quota_backend_bytes = 13 * 4096
        async with embed.member(config) as etcd, AsyncClient(etcd.client_urls) as client:
            await client.put("small", bytes(64))
            with pytest.raises(NoSpace):
                await fill(etcd, client)
            status = await client.status()
            assert status.header.revision > 5
            assert status.db_size + 4096 + 300 > status.db_size_quota
            metrics = await asyncio.to_thread(scrape, etcd.client_urls[0].removeprefix("http://"))
            assert metrics.value("etcd_mvcc_db_total_size_in_bytes") == status.db_size
            assert metrics.value("etcd_mvcc_db_total_size_in_use_in_bytes") == status.db_size_in_use
            assert metrics.value("etcdpy_db_file_size_bytes") > 1.5 * status.db_size

            await client.compact(status.header.revision, physical=True)
            await client.defragment()
            await client.disarm()
            await client.put("small", bytes(64))

    asyncio.run(scenario())
