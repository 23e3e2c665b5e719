"""How events are divided into responses, and which revision each header has, on etcd and on etcdpy.

Each round of writes waits for the events of the one before. So the client keeps up, however busy the machine.
"""

import asyncio
import json
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count

import aiohttp
import pytest
from google.protobuf import json_format

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.proxies import GrpcProxy

pytestmark = pytest.mark.land


SECONDS_MAX = 60.0
WRITERS = 20


def to_json(fields):
    return json_format.MessageToJson(
        pb.WatchRequest(create_request=fields), preserving_proto_field_name=True, indent=None
    )


def from_json(text):
    return json_format.ParseDict(json.loads(text)["result"], pb.WatchResponse())


@contextmanager
def over_grpc(server, creations):
    """Create watches on one stream, and yield a function that returns its next response."""
    positions = count()

    def receive():
        position = next(positions)
        assert stream.wait(lambda: len(stream.responses) > position, SECONDS_MAX)
        return stream.responses[position]

    with Client(server.endpoint) as client, closing(client.watch_stream()) as stream:
        for fields in creations:
            stream.create(**fields)
        yield receive


@contextmanager
def over_proxy(server, creations):
    with (
        GrpcProxy(server.kind, server.directory / "proxy", [server.endpoint]) as proxy,
        over_grpc(proxy, creations) as receive,
    ):
        yield receive


@contextmanager
def over_gateway(server, creations):
    with closing(HTTPConnection(server.endpoint, timeout=SECONDS_MAX)) as connection:
        connection.request("POST", "/v3/watch", "\n".join(map(to_json, creations)))
        with connection.getresponse() as body:
            yield lambda: from_json(body.readline())


@contextmanager
def over_websocket(server, creations):
    async def connect():
        session = aiohttp.ClientSession()
        socket = await session.ws_connect(f"http://{server.endpoint}/v3/watch")
        for fields in creations:
            await socket.send_str(to_json(fields))
        return session, socket

    with asyncio.Runner() as runner:
        session, socket = runner.run(connect())
        try:
            yield lambda: from_json(runner.run(socket.receive_str(timeout=SECONDS_MAX)))
        finally:
            runner.run(session.close())


TRANSPORTS = pytest.mark.parametrize("transport", [over_grpc, over_gateway, over_websocket, over_proxy])


def read_borders(receive, events):
    """Read so many events. Return for each watch the header's and the events' revisions of each response."""
    borders = defaultdict(list)
    while events > 0:
        response = receive()
        revisions = [event.kv.mod_revision for event in response.events]
        borders[response.watch_id].append((response.header.revision, revisions))
        events -= len(revisions)
    return list(borders.values())


def write_at_once(client, value=b"v"):
    """Let all writers write, every fourth with a Txn. Return what `read_borders` should find for a watch."""

    def write(number):
        keys = [b"live/%d/%d" % (number, part) for part in range(1 if number % 4 else 2)]
        request = pb.TxnRequest(success=[{"request_put": {"key": key, "value": value}} for key in keys])
        revision = client.call(request).header.revision
        return revision, [revision] * len(keys)

    with ThreadPoolExecutor(WRITERS) as pool:
        return sorted(pool.map(write, range(WRITERS)))


def check_live_borders(server, transport, watches, value=b"v"):
    creations = [{"key": b"live/", "range_end": b"live0"}] * watches
    with Client(server.endpoint) as client, transport(server, creations) as receive:
        assert all(receive().created for _ in range(watches))
        for _ in range(3):
            expected = write_at_once(client, value)
            events = watches * sum(len(revisions) for _, revisions in expected)
            assert read_borders(receive, events) == [expected] * watches


@pytest.mark.release
@TRANSPORTS
def test_each_revision_has_its_own_response(either_server, transport):
    check_live_borders(either_server, transport, 1)


@pytest.mark.release
@TRANSPORTS
def test_large_values_are_no_backlog(either_server, transport):
    check_live_borders(either_server, transport, 1, bytes(100_000))


@pytest.mark.release
@TRANSPORTS
@pytest.mark.parametrize("value_bytes", [1, 10_000])
@pytest.mark.parametrize("either_server", ["candidate"], indirect=True)
def test_three_hundred_responses_are_no_backlog(either_server, transport, value_bytes):
    """Not run on etcd, where chance decides whether 128 of these responses are unsent at some moment."""
    check_live_borders(either_server, transport, 300 // WRITERS, bytes(value_bytes))


@TRANSPORTS
def test_past_revisions_share_a_response(either_server, either_client, transport):
    past = [either_client.put(b"past").header.revision for _ in range(5)]
    with transport(either_server, [{"key": b"past", "start_revision": past[0]}]) as receive:
        assert receive().created
        assert read_borders(receive, len(past)) == [[(past[-1], past)]]


def test_revisions_behind_a_large_one_have_their_own_responses(either_server, either_client):
    for first in range(0, 3000, 100):
        puts = [{"request_put": {"key": b"live/many/%d" % (first + number)}} for number in range(100)]
        either_client.call(pb.TxnRequest(success=puts))
    creation = {"key": b"live/", "range_end": b"live0", "prev_kv": True}
    with over_grpc(either_server, [creation]) as receive, ThreadPoolExecutor(1) as pool:
        assert receive().created
        deletion = pool.submit(
            either_client.call, pb.DeleteRangeRequest(key=b"live/many/", range_end=b"live/many0")
        )
        written = write_at_once(either_client)
        revision = deletion.result().header.revision
        expected = sorted([*written, (revision, [revision] * 3000)])
        assert read_borders(receive, sum(len(revisions) for _, revisions in expected)) == [expected]
