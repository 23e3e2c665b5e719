"""A start with `--force-new-cluster` whose log has more unapplied entries than one step applies."""

import asyncio
import shutil
import socket

import pytest

from etcdpy import embed
from etcdpy.api.peer.transport import PeerTransport
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.scheduler import ROWS_MAX
from etcdpy.server.startup.bootstrap import layout

pytestmark = pytest.mark.release


async def call(start):
    done = asyncio.get_running_loop().create_future()
    start(done.set_result)
    assert (await asyncio.wait_for(done, 30)).error is None


async def leave_backlog(config, peer_urls):
    """Leave a directory as after a crash: its database has two learners, and lacks a large entry."""
    server = await embed.start(config, Logger.silent())
    for url in peer_urls:
        add = pb.MemberAddRequest(peerURLs=[url], isLearner=True)
        await call(lambda done, add=add: server.api.change_members(add, done))
    await server.stop()
    database = layout(config).backend
    early = shutil.copy(database, config.data_dir / "early")
    server = await embed.start(config, Logger.silent())
    puts = pb.TxnRequest(success=[{"request_put": {"key": b"%d" % n}} for n in range(ROWS_MAX + 1)])
    await call(lambda done: server.member.propose("txn", puts.SerializeToString(), done))
    await server.stop()
    shutil.copy(early, database)


@pytest.mark.patches
def test_the_former_members_are_never_connected(tmp_path, monkeypatch):
    """They may still run, and would take this member for one of theirs."""
    connected = []

    async def run(peer_urls):
        config = Config.for_test(tmp_path)
        config.max_learners = 2
        await leave_backlog(config, peer_urls)
        config.force_new_cluster = True
        monkeypatch.setattr(PeerTransport, "add", lambda self, member_id, urls: connected.append(member_id))
        server = await embed.start(config, Logger.silent())
        try:
            assert server.member.state.store.counts.total == ROWS_MAX + 1
            assert set(connected) == {server.member.member_id}
        finally:
            await server.stop()

    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        asyncio.run(run([f"http://127.0.0.1:{peer.getsockname()[1]}" for peer in (one, other)]))
