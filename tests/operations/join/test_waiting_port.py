"""The peer port of a member without data remembers which members dial it."""

import asyncio
from contextlib import suppress

from etcdpy.api.peer.headers import CLUSTER_ID, RAFT_TO, SERVER_FROM
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.join import waiting_port
from etcdpy.operations.join.decision import Dial
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.support.inprocess import run


def test_the_dials_of_a_hundred_members_are_all_remembered(tmp_path, monkeypatch):
    monkeypatch.setattr(waiting_port, "DIAL_AGE_S_MAX", 3600)
    config, (number,) = Config.for_test(tmp_path), free_ports(1)
    config.listen_peer_urls, config.listen_client_urls = (Url(f"http://127.0.0.1:{number}"),), ()
    members = range(2, 102)

    async def dial(member, stream):
        reader, writer = await asyncio.open_connection("127.0.0.1", number)
        headers = f"Host: peer\r\n{CLUSTER_ID}: 7\r\n{SERVER_FROM}: {member:x}\r\n{RAFT_TO}: 1\r\n"
        writer.write(f"GET /raft/stream/{stream}/{member:x} HTTP/1.1\r\n{headers}\r\n".encode())
        with suppress(ConnectionError):
            await reader.read()
        writer.close()

    async def scenario():
        port = waiting_port.WaitingPort(None, Logger.silent(), None)
        async with port.serving(config):
            for member in members:
                await asyncio.gather(dial(member, "message"), dial(member, "msgapp"))
            assert port.recent_dials() == {Dial(7, member, 1) for member in members}

    run(scenario())
