"""Clusters whose members share one event loop. Tests can block the connections between members."""

import asyncio
import itertools
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Any

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine
    from pathlib import Path

    from etcdpy.server.interfaces.proposals import Result

ELECTION_MS = 300
DEADLINE_S = 60.0

Servers = list[embed.Server]


def configurations(directory: Path, size: int, **settings: Any) -> list[Config]:
    peers = [Url(f"http://127.0.0.1:{port}") for port in free_ports(size)]
    initial_cluster = ",".join(f"m{number}={url}" for number, url in enumerate(peers))
    client = Url("http://127.0.0.1:0")
    return [
        Config(
            name=f"m{number}",
            data_dir=directory / f"m{number}",
            listen_client_urls=(client,),
            advertise_client_urls=(client,),
            listen_peer_urls=(url,),
            initial_advertise_peer_urls=(url,),
            initial_cluster=initial_cluster,
            heartbeat_interval_ms=ELECTION_MS // 10,
            election_timeout_ms=ELECTION_MS,
            **settings,
        )
        for number, url in enumerate(peers)
    ]


@asynccontextmanager
async def cluster(directory: Path, size: int = 3, **settings: Any) -> AsyncIterator[Servers]:
    """Run a cluster that has a leader.

    The members share the event loop, so a busy processor delays all of them and causes no election. A slow
    fsync would, because it holds back the heartbeats of one member. It is therefore off by default.
    """
    configs = configurations(directory, size, **{"unsafe_no_fsync": True, **settings})
    async with AsyncExitStack() as stack:
        starts = (embed.start(config, Logger.silent()) for config in configs)
        servers = list(await asyncio.gather(*starts))
        for server in servers:
            stack.push_async_callback(server.stop)
        await wait_until(lambda: leader_of(servers) is not None)
        yield servers
        for one, other in itertools.combinations(servers, 2):
            cut(one, other, heal=True)


def cut(one: embed.Server, other: embed.Server, *, heal: bool = False) -> None:
    """Close the raft streams between two members, and make their further raft connections fail."""
    for source, target in ((one, other), (other, one)):
        remote = source.peers.transport.find(target.member.member_id)
        if remote is None:
            continue
        if heal:
            vars(remote).pop("_url", None)
            continue
        # Not a closed port, because a refused connection would show that the member has exited.
        remote._url = lambda source=source: f"unix://{source.member.config.data_dir}/missing"
        for writer in remote.writers.values():
            writer.abort()
        remote._start_readers()


def isolate(servers: Servers, alone: embed.Server, *, heal: bool = False) -> None:
    for server in servers:
        if server is not alone:
            cut(server, alone, heal=heal)


def leader_of(servers: Servers) -> embed.Server | None:
    """Return the leader, if it is one of these servers and all of them follow it."""
    ids = {server.member.leader_id for server in servers}
    return next((one for one in servers if ids == {one.member.member_id}), None)


async def put(server: embed.Server, key: bytes, value: bytes) -> Result:
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    request = pb.PutRequest(key=key, value=value)
    server.member.propose("put", request.SerializeToString(), future.set_result)
    return await future


async def outrun(leader: embed.Server, isolated: embed.Server) -> None:
    """Write until the isolated member needs a snapshot.

    No number of writes is sure to be enough, because the leader drops entries only after a background flush.
    """
    while leader.member.node.first_index <= isolated.member.node.saved_index + 1:
        await put(leader, b"filler", b"")


async def read(server: embed.Server, key: bytes) -> bytes | Exception:
    """Return the value by a linearizable read, or the error of the read."""
    future: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
    server.member.confirm_read(future.set_result)
    error = await future
    if error is not None:
        return error
    kvs = server.member.state.store.range(key).kvs
    return pb.RangeResponse.FromString(b"\x12" + bytes([len(kvs[0])]) + kvs[0]).kvs[0].value if kvs else b""


def run(test: Coroutine[object, object, None]) -> None:
    asyncio.run(asyncio.wait_for(test, DEADLINE_S))
