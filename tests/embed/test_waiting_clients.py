"""A member accepts connections before it has a quorum, and answers them afterwards."""

import asyncio
import socket
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.operations.join import cluster_api, joiner
from etcdpy.operations.join.decision import Found
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.support.inprocess import configurations, run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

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


def test_a_founder_does_not_wait_for_the_client_port_of_one_that_needs_it(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_api, "LIST_TIMEOUT_S", 3600)
    ports = free_ports(2)
    first, second = map(at_port, configurations(tmp_path, 2, unsafe_no_fsync=True), ports, strict=False)
    second = replace(second, join=first.advertise_client_urls + second.advertise_client_urls)

    async def main():
        starting = asyncio.create_task(embed.start(first, Logger.silent()))
        await wait_until(lambda: is_accepting(ports[0]))
        try:
            async with asyncio.timeout(30):
                assert isinstance(await joiner.find_place(second, Logger.silent(), None, ""), Found)
        finally:
            starting.cancel()
            await asyncio.wait([starting])

    run(main())


def test_a_learner_does_not_ask_its_own_port_for_the_promotion(tmp_path, monkeypatch):
    config = at_port(configurations(tmp_path, 1)[0], 1)
    other = Url("http://127.0.0.1:2")
    learner = SimpleNamespace(
        config=replace(config, join=(*config.advertise_client_urls, other)),
        state=SimpleNamespace(membership={}),
        is_learner=True,
        leader_id=0,
        cluster_id=1,
        member_id=2,
    )
    asked = []

    async def list_at(_, url):
        asked.append(url)
        learner.is_learner = False
        return cluster_api.Listing(url)

    monkeypatch.setattr(cluster_api.ClusterApi, "list_at", list_at)
    run(joiner.promote(learner, Logger.silent(), ""))
    assert asked == [other]
