"""A member accepts connections before it has a quorum, and answers them afterwards."""

import asyncio
import socket
from contextlib import suppress
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.support.inprocess import configurations, run
from tests.support.waiting import wait_until

RANGE = b'POST /v3/kv/range HTTP/1.0\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}'


def at_port(config, port):
    urls = (Url(f"http://127.0.0.1:{port}"),)
    return replace(config, listen_client_urls=urls, advertise_client_urls=urls)


def is_accepting(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize(("password", "answer"), [("", b'"revision":"1"'), ("secret", b"user name is empty")])
def test_members_start_in_order_and_an_early_request_waits(tmp_path, password, answer):
    first, second = configurations(tmp_path, 2, unsafe_no_fsync=True, bcrypt_cost=4)
    (port,) = free_ports(1)

    def start(config):
        return asyncio.create_task(embed.start(config, Logger.silent(), root_password=password))

    async def main():
        starts = [start(at_port(first, port))]
        await wait_until(lambda: is_accepting(port))
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(RANGE)
        assert not starts[0].done()
        servers = await asyncio.gather(*starts, start(second))
        response = await reader.read()
        writer.close()
        await writer.wait_closed()
        for server in servers:
            await server.stop()
        assert answer in response

    run(main())


@pytest.mark.parametrize("waits_for", ["quorum", "discovery"])
def test_port_closes_if_the_start_is_cancelled(tmp_path, waits_for):
    port, discovery_port = free_ports(2)
    config = at_port(configurations(tmp_path, 2, unsafe_no_fsync=True)[0], port)
    if waits_for == "discovery":
        endpoints = (f"http://127.0.0.1:{discovery_port}",)
        config = replace(config, initial_cluster="", discovery_endpoints=endpoints, discovery_token="token")

    async def main():
        starting = asyncio.create_task(embed.start(config, Logger.silent()))
        await wait_until(lambda: starting.done() or is_accepting(port))
        starting.cancel()
        with suppress(asyncio.CancelledError):
            await starting
        assert starting.cancelled()
        assert not is_accepting(port)

    run(main())
