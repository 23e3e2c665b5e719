"""A quiet member flushes rarely, and nothing that clients see depends on it."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient, NoSpace
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.startup import databases
from etcdpy.storage.backend import Bucket
from tests.support.inprocess import run
from tests.support.live_copy import copy_live
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.land, pytest.mark.patches]


@pytest.fixture(autouse=True)
def small_batches_wait_for_ever(monkeypatch):
    monkeypatch.setattr(databases, "SMALL_BATCH_WAIT_S", 1e9)


@asynccontextmanager
async def running(directory, **settings):
    """Run a member that has flushed what it writes at its start."""
    config = replace(Config.for_test(directory), unsafe_no_fsync=True, **settings)
    server = await embed.start(config, Logger.silent())
    try:
        state = server.member.state
        await wait_until(lambda: state.membership.cluster_version is not None)
        state.backend.flush_sync()
        async with AsyncClient(server.client_urls) as client:
            yield state.backend, client
    finally:
        await server.stop()


def test_a_copy_of_the_data_directory_has_the_writes_that_its_database_lacks(tmp_path):
    async def scenario():
        async with running(tmp_path / "live") as (backend, client):
            size = (await client.status()).db_size
            await client.put("key", bytes(100_000))
            await asyncio.sleep(0.3)
            assert backend.entries(Bucket.KEY) == 0
            assert (await client.status()).db_size >= size + 100_000
            copy_live(tmp_path / "live", tmp_path / "copy")
        async with running(tmp_path / "copy") as (_, client):
            assert (await client.get("key")).value == bytes(100_000)

    run(scenario())


@pytest.mark.parametrize(
    "settings", [{"backend_batch_interval_s": 0.1}, {"quota_backend_bytes": 1 << 20}], ids=["flag", "quota"]
)
def test_an_explicit_interval_and_a_near_quota_end_the_wait(tmp_path, settings):
    async def scenario():
        async with running(tmp_path, **settings) as (backend, client):
            await client.put("key", "value")
            await wait_until(lambda: backend.entries(Bucket.KEY) == 1)

    run(scenario())


def test_a_physical_compaction_lowers_the_size_in_use_at_once_but_not_the_size(tmp_path):
    async def scenario():
        async with running(tmp_path, backend_batch_interval_s=3600) as (backend, client):
            for _ in range(10):
                await client.put("key", bytes(50_000))
            backend.flush_sync()
            status = await client.status()
            await client.compact(status.header.revision, physical=True)
            assert (await client.status()).db_size_in_use < 100_000
            assert backend.quota_bytes >= status.db_size

    run(scenario())


def test_the_quota_stops_writes_that_are_not_flushed(tmp_path):
    quota = 1 << 20

    async def fill(client):
        for _ in range(30):
            await client.put("key", bytes(50_000))

    async def scenario():
        settings = {"quota_backend_bytes": quota, "backend_batch_interval_s": 3600}
        async with running(tmp_path, **settings) as (backend, client):
            with pytest.raises(NoSpace):
                await fill(client)
            assert backend.entries(Bucket.KEY) == 0
            backend.flush_sync()
            assert quota - 60_000 < backend.quota_bytes < quota + 10_000

    run(scenario())
