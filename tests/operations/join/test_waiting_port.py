"""The peer port of a member without data remembers which members dial it."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

import pytest

from etcdpy.api.peer.headers import CLUSTER_ID, RAFT_TO, SERVER_FROM
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.join import waiting_port
from etcdpy.operations.join.decision import Dial
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.support.inprocess import run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


@asynccontextmanager
async def serving(directory):
    """Yield the port, and a function that sends it the request of a member."""
    config, (number,) = Config.for_test(directory), free_ports(1)
    config.listen_peer_urls, config.listen_client_urls = (Url(f"http://127.0.0.1:{number}"),), ()

    async def send(member, request):
        reader, writer = await asyncio.open_connection("127.0.0.1", number)
        headers = f"Host: peer\r\n{CLUSTER_ID}: 7\r\n{SERVER_FROM}: {member:x}\r\n{RAFT_TO}: 1\r\n"
        writer.write(f"{request} HTTP/1.1\r\n{headers}\r\n".encode())
        with closing(writer), suppress(ConnectionError):
            assert await reader.read() == b""

    port = waiting_port.WaitingPort(None, Logger.silent(), None)
    async with port.serving(config):
        yield port, send


def test_the_dials_of_a_hundred_members_are_all_remembered(tmp_path, monkeypatch):
    monkeypatch.setattr(waiting_port, "DIAL_AGE_S_MAX", 3600)
    monkeypatch.setattr(waiting_port, "HOLD_S", 0.001)
    members = range(2, 102)

    async def scenario():
        async with serving(tmp_path) as (port, send):
            for member in members:
                for stream in ("message", "msgapp"):
                    await send(member, f"GET /raft/stream/{stream}/{member:x}")
            assert port.recent_dials() == {Dial(7, member, 1) for member in members}

    run(scenario())


def test_peers_are_kept_waiting_and_their_dials_count_until_they_hang_up(tmp_path, monkeypatch):
    monkeypatch.setattr(waiting_port, "DIAL_AGE_S_MAX", 0.05)
    monkeypatch.setattr(waiting_port, "HOLD_S", 3600)
    monkeypatch.setattr(waiting_port, "STREAMS_CLOSE_TIMEOUT_S", 3600)

    async def scenario():
        async with serving(tmp_path) as (port, send):
            message = asyncio.create_task(send(2, "POST /raft"))
            staying = asyncio.create_task(send(2, "GET /raft/stream/message/2"))
            leaving = asyncio.create_task(send(3, "GET /raft/stream/message/3"))
            await wait_until(lambda: len(port.recent_dials()) == 2)
            leaving.cancel()
            await wait_until(lambda: port.recent_dials() == {Dial(7, 2, 1)})
            await send(2, "GET /version")
            assert not message.done()
            assert not staying.done()
        await asyncio.gather(message, staying)

    run(scenario())
