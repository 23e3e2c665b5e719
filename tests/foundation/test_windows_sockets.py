"""Differences of Windows' sockets, imitated on other systems."""

import asyncio
import runpy
import socket
import sys
from importlib.util import find_spec
from unittest.mock import patch

import grpc
import pytest

from etcdpy.api.rpc.port.listeners import BACKLOG
from etcdpy.client import Client
from etcdpy.net.dialing import dial, dial_blocking
from etcdpy.net.http1.listening import bind, start_listeners


class LoopWithProactor(asyncio.SelectorEventLoop):
    """Stands in for the proactor loop. Both leave Nagle's algorithm on if a socket names no protocol."""

    def __init__(self, proactor):
        super().__init__()


def test_accepted_connections_have_no_nagle():
    path = find_spec("etcdpy.foundation.systems.windows_loop").origin
    with (
        patch.object(sys, "platform", "win32"),
        patch.multiple(asyncio, create=True, ProactorEventLoop=LoopWithProactor, IocpProactor=object),
    ):
        new_loop = runpy.run_path(path)["EventLoop"]

    async def scenario():
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()),
        ):
            accepted, _ = listener.accept()
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
                asyncio.Protocol, accepted
            )
            option = accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
            transport.close()
            assert option

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())


def test_the_first_listen_has_a_large_backlog(monkeypatch):
    backlogs = []  # Windows ignores all but the first
    listen = socket.socket.listen

    def record(listener, backlog=128):
        backlogs.append(backlog)
        listen(listener, backlog)

    async def scenario():
        monkeypatch.setattr(socket.socket, "listen", record)
        async with await bind(asyncio.Protocol, "127.0.0.1", 0, backlog=BACKLOG) as server:
            await start_listeners([server])

    asyncio.run(scenario())
    assert backlogs[0] >= BACKLOG


def test_a_wildcard_is_dialled_at_loopback(monkeypatch):
    connect = socket.socket.connect

    def refuse_wildcard(connection, address):
        assert address[0] != "0.0.0.0"
        connect(connection, address)

    async def scenario(port):
        _, writer = await dial(asyncio.open_connection, "0.0.0.0", port)
        writer.close()

    monkeypatch.setattr(socket.socket, "connect", refuse_wildcard)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        asyncio.run(scenario(port))
        dial_blocking("0.0.0.0", port, 30).close()


@pytest.mark.release
def test_the_client_reaches_a_wildcard_at_loopback(etcd):
    port = etcd.endpoint.rpartition(":")[2]
    with (
        patch.object(grpc, "insecure_channel", wraps=grpc.insecure_channel) as open_channel,
        Client(f"0.0.0.0:{port}") as client,
    ):
        assert client.status().version
    assert {call.args[0] for call in open_channel.call_args_list} == {f"127.0.0.1:{port}"}
