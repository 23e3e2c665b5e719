"""A single member whose file is larger than its memory takes every kind of write."""

import asyncio

import pytest

from etcdpy.client import EtcdError, op, prefix
from etcdpy.server.startup import databases
from tests.server.running_member import running

pytestmark = [pytest.mark.land, pytest.mark.patches]


def test_an_unread_index_entry_is_not_taken_for_damage(tmp_path, monkeypatch):
    async def scenario():
        async with running(tmp_path) as (_, client):
            await client.txn(then=[op.put(f"k/{number}", bytes(100_000)) for number in range(10)])
        monkeypatch.setattr(databases, "memory_bytes", lambda: 1 << 20)
        async with running(tmp_path) as (server, client):
            assert server.member.state.backend.is_cold
            await client.put("new", "v")
            await client.put("k/0", "v")
            await client.put("k/1", "v", prev_kv=True)
            await client.delete("k/2")
            await client.txn(then=[op.put("k/3", "v"), op.delete("k/4")])
            assert (await client.get(prefix(""))).count == 9
            assert server.member.state.damage.is_healthy

            # A write without permission gets no fetch, so it must not read the index either.
            await client.user_add("root", "password")
            await client.user_grant_role("root", "root")
            await client.auth_enable()
            with pytest.raises(EtcdError, match="user name is empty"):
                await client.put("k/5", "v")
            assert b"k/5" not in server.member.state.store.checked_entries

    asyncio.run(scenario())
