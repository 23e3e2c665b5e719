"""The cached status is updated after every change."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from etcdpy import embed
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.report.status import versions_json
from etcdpy.state.cluster.version import Version
from tests.api.rpc.fakes import FakeMember
from tests.support.client import UNARY


class StatusClient:
    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    async def call(self, request: object) -> object:
        path, answer_type = UNARY[type(request)]
        answer = await self._channel.unary_unary(path)(request.SerializeToString(), timeout=60)
        return answer_type.FromString(answer)

    async def status(self) -> pb.StatusResponse:
        """Return the first response that is repeated, because a flush may change the status at any time."""
        before = None
        while (answer := await self.call(pb.StatusRequest())) != before:
            before = answer
        return answer


async def _follow_changes(client: StatusClient) -> None:
    first = await client.status()
    assert first.version
    assert first.leader == first.header.member_id
    assert not first.errors

    await client.call(pb.PutRequest(key=b"k", value=b"v"))
    put = await client.status()
    assert put.header.revision == first.header.revision + 1
    assert put.raftIndex > first.raftIndex
    assert put.raftAppliedIndex > first.raftAppliedIndex

    for alarm, name in ((pb.CORRUPT, "CORRUPT"), (pb.NOSPACE, "NOSPACE")):
        change = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=7, alarm=alarm)
        await client.call(change)
        assert list((await client.status()).errors) == [f"memberID:7 alarm:{name}"]
        change.action = pb.AlarmRequest.DEACTIVATE
        await client.call(change)
        assert not (await client.status()).errors

    before = (await client.status()).dbSize
    for number in range(50):
        await client.call(pb.PutRequest(key=b"large", value=bytes([number]) * 100_000))
    await client.call(pb.HashRequest())  # flushes the backend
    after = await client.status()
    assert after.dbSize > before
    assert 0 < after.dbSizeInUse <= after.dbSize


def test_every_change_is_in_the_next_response() -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60), embed.member() as etcd:
            target = etcd.client_urls[0].removeprefix("http://")
            async with grpc.aio.insecure_channel(target) as channel:
                await _follow_changes(StatusClient(channel))

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("cluster", "version", "storage"),
    [
        (None, "not_decided", "unknown"),
        (Version(3, 4), "3.4.0", "3.5.0"),
        (Version(3, 5), "3.5.0", "3.5.0"),
        (Version(3, 6), "3.6.0", "3.6.0"),
        (Version(3, 7), "3.7.0", "3.7.0"),
    ],
)
def test_the_storage_version_follows_the_cluster_version(
    cluster: Version | None, version: str, storage: str
) -> None:
    """As in etcd 3.6 and 3.7, also after a downgrade."""
    member = FakeMember()
    state: Any = member.state
    state.membership = SimpleNamespace(cluster_version=cluster)
    versions = json.loads(versions_json(state))
    assert (versions["etcdcluster"], versions["storage"]) == (version, storage)
