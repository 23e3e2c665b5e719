"""A single member whose database cannot be written for lack of room goes on reading, and loses nothing."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from etcdpy import embed
from etcdpy.backend import backend as backend_module
from etcdpy.backend.committer import write_batch
from etcdpy.backend.errors import VolumeFull
from etcdpy.client import AsyncClient, NoSpace, prefix
from etcdpy.config.settings import Config
from etcdpy.logs.logger import Logger
from etcdpy.server.space import waiting_flush
from tests.server.test_long_work import result_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.patches


def fail_to_write(*_):
    raise VolumeFull("no space for the database")


@asynccontextmanager
async def running(directory):
    server = await embed.start(Config.for_test(directory), Logger.silent())
    server.member.state.store.rows_max = 4  # so that every delete is a large entry
    try:
        async with asyncio.timeout(60), AsyncClient(server.client_urls[0].removeprefix("http://")) as client:
            yield server, client
    finally:
        await server.stop()


async def keys_of(client):
    return [kv.key for kv in (await client.get(prefix(""))).kvs]


def test_reads_go_on_also_after_a_restart_and_the_flush_is_repeated(tmp_path, monkeypatch):
    async def scenario():
        async with running(tmp_path) as (server, client):
            await asyncio.gather(*(client.put(f"{name}{n}", "") for name in "ab" for n in range(20)))
            monkeypatch.setattr(backend_module, "write_batch", fail_to_write)
            await client.put("kept", "")
            await client.delete(prefix("a"))
            await client.delete(prefix("b"))
            await wait_until(lambda: server.member.state.alarms.active)
            assert await keys_of(client) == [b"kept"]
            with pytest.raises(NoSpace):
                await client.put("refused", "")
            for call in (server.api.hash, server.api.open_snapshot):
                with pytest.raises(VolumeFull):
                    await result_of(call)
        monkeypatch.setattr(backend_module, "write_batch", fail_to_write)
        async with running(tmp_path) as (server, client):
            backend = server.member.state.backend
            await wait_until(lambda: backend.lack_of_room)
            assert await keys_of(client) == [b"kept"]
            monkeypatch.setattr(backend_module, "write_batch", write_batch)
            monkeypatch.setattr(waiting_flush, "RETRY_S", 0)
            await wait_until(lambda: backend.lack_of_room is None)
        async with running(tmp_path) as (server, client):
            assert await keys_of(client) == [b"kept"]

    asyncio.run(scenario())
