"""A single member whose database cannot be written for lack of room goes on reading, and loses nothing."""

import asyncio
import errno

import pytest

from etcdpy.client import NoSpace, prefix
from etcdpy.server.space import waiting_flush
from etcdpy.storage.backend import backend as backend_module
from etcdpy.storage.backend.committer import write_batch
from etcdpy.storage.backend.errors import VolumeFull
from etcdpy.storage.wal import snapshot_files
from tests.server.running_member import result_of, running
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.land, pytest.mark.patches]


def fail_to_write(*_):
    raise VolumeFull("no space for the database")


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


def test_a_stop_leaves_to_the_log_what_does_not_fit(tmp_path, monkeypatch):
    async def scenario():
        async with running(tmp_path, backend_batch_interval_s=3600) as (_, client):
            await client.put("kept", "")
            monkeypatch.setattr(backend_module, "write_batch", fail_to_write)
        monkeypatch.undo()
        async with running(tmp_path) as (_, client):
            assert await keys_of(client) == [b"kept"]

    asyncio.run(scenario())


def test_a_raft_snapshot_without_room_is_skipped(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def put_more(client):
        for number in range(len(await keys_of(client)), 30)[:10]:
            await client.put(str(number), "")

    async def scenario():
        monkeypatch.setattr(snapshot_files, "write_all", refuse)
        for _ in range(2):
            async with running(tmp_path, snapshot_count=3) as (server, client):
                await put_more(client)
                await result_of(server.api.hash)  # after the flush for the snapshot
                await client.delete("missing")  # after its file
        assert not list(tmp_path.rglob("*.snap"))
        async with running(tmp_path, snapshot_count=3) as (_, client):
            monkeypatch.undo()
            await put_more(client)
            await wait_until(lambda: list(tmp_path.rglob("0*.snap")))
            assert len(await keys_of(client)) == 30

    asyncio.run(scenario())
