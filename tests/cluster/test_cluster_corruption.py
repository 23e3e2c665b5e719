"""Corruption checks: a member whose data differs from that of the others is detected."""

import asyncio
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.tasks.corruption_check import DataInconsistent
from etcdpy.storage.backend import Bucket
from tests.support.inprocess import cluster, configurations, leader_of, put, run
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.release


def damage(server: embed.Server) -> None:
    """Change the value of the last revision."""
    backend = server.member.state.backend
    row = backend.last(Bucket.KEY)
    assert row is not None
    backend.put(Bucket.KEY, row[0], row[1][:-1] + b"!")


def alarmed(servers: list[embed.Server]) -> list[int]:
    return [alarm.memberID for alarm in servers[0].member.state.alarms.list(pb.AlarmType.CORRUPT)]


def test_periodic_check_detects_the_corrupt_member(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, corrupt_check_time_s=0.1) as servers:
            leader = leader_of(servers)
            assert leader is not None
            await put(leader, b"a", b"1")
            await wait_until(lambda: len({server.member.state.store.revision for server in servers}) == 1)
            wrong = next(server for server in servers if server is not leader)
            damage(wrong)
            await wait_until(lambda: alarmed(servers) == [wrong.member.member_id])
            refused = await put(leader, b"a", b"2")
            assert refused.error is not None

    run(scenario())


@pytest.mark.parametrize("is_leader", [True, False])
def test_compaction_hashes_detect_the_corrupt_member(tmp_path: Path, is_leader: bool) -> None:
    async def scenario() -> None:
        settings = {"feature_gates": "CompactHashCheck=true", "compact_hash_check_time_s": 0.1}
        async with cluster(tmp_path, **settings) as servers:
            leader = leader_of(servers)
            assert leader is not None
            for number in range(5):
                await put(leader, b"a", b"%d" % number)
            await wait_until(lambda: len({server.member.state.store.revision for server in servers}) == 1)
            wrong = leader if is_leader else next(server for server in servers if server is not leader)
            damage(wrong)
            revision = leader.member.state.store.revision
            leader.member.propose_internal("compaction", pb.CompactionRequest(revision=revision))
            await wait_until(lambda: alarmed(servers) == [wrong.member.member_id])

    run(scenario())


@pytest.mark.parametrize("is_damaged", [True, False])
def test_corrupt_member_does_not_start(tmp_path: Path, is_damaged: bool) -> None:
    async def scenario() -> None:
        configs = configurations(tmp_path, 3, feature_gates="InitialCorruptCheck=true")
        servers = list(await asyncio.gather(*(embed.start(config, Logger.silent()) for config in configs)))
        try:
            await wait_until(lambda: leader_of(servers) is not None)
            await put(servers[0], b"a", b"1")
            await wait_until(lambda: len({server.member.state.store.revision for server in servers}) == 1)
            if is_damaged:
                damage(servers[0])
            identity = servers[0].member.member_id
            await servers.pop(0).stop()
            if is_damaged:
                with pytest.raises(DataInconsistent, match=f"{identity:x} found data inconsistency"):
                    await embed.start(configs[0], Logger.silent())
            else:
                servers.append(await embed.start(configs[0], Logger.silent()))
        finally:
            for server in servers:
                await server.stop()

    run(scenario())


def test_equal_members_raise_no_alarm(tmp_path: Path) -> None:
    async def scenario() -> None:
        settings = {
            "feature_gates": "CompactHashCheck=true",
            "compact_hash_check_time_s": 0.05,
            "corrupt_check_time_s": 0.05,
        }
        async with cluster(tmp_path, **settings) as servers:
            leader = leader_of(servers)
            assert leader is not None
            for number in range(60):
                await put(leader, b"a", b"%d" % number)
                if number % 20 == 19:
                    leader.member.propose_internal("compaction", pb.CompactionRequest(revision=number))
            assert alarmed(servers) == []

    run(scenario())
