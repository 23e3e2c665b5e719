"""Fills a data directory by running a member on it."""

import asyncio
from typing import TYPE_CHECKING

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.startup.bootstrap import layout
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path


def run_member(directory: Path, puts: int, token: str = "etcd-cluster", snapshot_count: int = 10_000) -> None:
    """Start a member, write `puts` keys, wait for a Raft snapshot if one is due, and stop it."""

    async def run() -> None:
        config = Config.for_test(directory)
        config.initial_cluster_token = token
        config.snapshot_count = snapshot_count
        server = await embed.start(config, Logger.silent())
        try:
            for number in range(puts):
                request = pb.PutRequest(key=b"%d" % number)
                done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
                server.member.propose("put", request.SerializeToString(), done.set_result)
                await asyncio.wait_for(done, 60)
            if puts > snapshot_count:
                await wait_until(lambda: list(layout(config).snap_dir.glob("*.snap")))
        finally:
            await server.stop()

    asyncio.run(run())
