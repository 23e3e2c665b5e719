"""What a member takes over from Go's network library: TCP keepalive, and no proxy for its own machine."""

import asyncio
import signal
import socket
from contextlib import suppress
from pathlib import Path

import pytest

from etcdpy import embed
from etcdpy.client import Client
from etcdpy.config.logs.logger import Logger
from etcdpy.net.http1.client import HttpClient
from etcdpy.state.cluster.urls import Url
from tests.api.rpc.listening import on_both_loops
from tests.support.inprocess import configurations
from tests.support.programs import Kind
from tests.support.server import Server
from tests.support.span_receiver import SpanReceiver
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


def keepalive_of_other_end(client):
    """Return the keepalive options of the socket in this process that `client` is connected to."""
    for descriptor in [int(path.name) for path in Path("/dev/fd").iterdir() if path.is_socket()]:
        with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as one:
            if (one.getpeername(), one.getsockname()) == (client.getsockname(), client.getpeername()):
                is_on = one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
                return bool(is_on), one.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL)
    return None


@on_both_loops
async def test_accepted_sockets_have_keepalive(tmp_path):
    (config,) = configurations(tmp_path, 1)
    server = await embed.start(config, Logger.silent())
    try:
        for url in (*map(Url, server.client_urls), *config.listen_peer_urls):
            with socket.create_connection((url.host, url.port)) as client:
                await wait_until(lambda: keepalive_of_other_end(client))
                assert keepalive_of_other_end(client) == (True, 15)
    finally:
        await server.stop()


@on_both_loops
async def test_connections_to_peers_have_keepalive():
    client = HttpClient()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        request = asyncio.create_task(client.request("GET", url, "/", seconds=60))
        accepted, _ = await asyncio.to_thread(listener.accept)
        with accepted:
            await asyncio.to_thread(accepted.recv, 1)
            assert keepalive_of_other_end(accepted) == (True, 15)
            accepted.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
            await request
    await client.close()


@pytest.mark.release
def test_spans_for_a_loopback_collector_avoid_the_proxy(candidate, tmp_path):
    with SpanReceiver() as receiver, socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))  # it refuses connections
        variables = ("no_proxy=", "no_grpc_proxy=", f"http_proxy=http://127.0.0.1:{proxy.getsockname()[1]}")
        kind = Kind("proxied", ("env", "-u", "https_proxy", *variables, *candidate.command))
        flags = [
            "--enable-distributed-tracing",
            f"--distributed-tracing-address={receiver.address}",
            "--distributed-tracing-sampling-rate=1000000",
        ]
        with Server(kind, tmp_path, flags) as server, Client(server.endpoint) as client:
            client.put("a", "b")
            server.stop()
        assert "KV/Put" in "".join(receiver.traces().values())


def test_a_collector_that_never_responds_delays_neither_requests_nor_the_stop(candidate, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as collector:
        flags = [
            "--enable-distributed-tracing",
            f"--distributed-tracing-address=127.0.0.1:{collector.getsockname()[1]}",
            "--distributed-tracing-sampling-rate=1000000",
        ]
        settings = (
            "OTEL_BSP_MAX_QUEUE_SIZE=4",
            "OTEL_BSP_MAX_EXPORT_BATCH_SIZE=2",
            "OTEL_EXPORTER_OTLP_TIMEOUT=600",
        )
        kind = Kind("traced", ("env", *settings, *candidate.command))
        collector.settimeout(30)
        with Server(kind, tmp_path, flags) as server, Client(server.endpoint) as client:
            client.put("a", "b")
            with collector.accept()[0]:  # the export has begun, and the spans below overflow the queue
                revisions = [client.put("a", "b").header.revision for _ in range(20)]
                assert revisions == list(range(3, 23))
                assert server.stop() == -signal.SIGTERM
