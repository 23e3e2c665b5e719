"""Clients with the default limit for a message get old events: directly, through the proxy and as JSON."""

import http.client
import json
from base64 import b64encode

import grpc
import pytest

from tests.support.client import Client, WatchStream
from tests.support.proxies import GrpcProxy
from tests.support.server import Server
from tests.support.tiers import sized

pytestmark = pytest.mark.release


REVISIONS = list(range(2, 2 + sized(100, 1000)))


def write_history(server):
    with Client(server.endpoint) as client:
        for _ in REVISIONS:
            client.put(b"k", bytes(100_000))


def revisions_over_grpc(endpoint):
    def received():
        return [event.kv.mod_revision for response in stream.responses for event in response.events]

    with grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)]) as channel:
        stream = WatchStream(channel)
        stream.create(key=b"k", start_revision=1)
        stream.wait(lambda: len(received()) >= len(REVISIONS))
        refusal = stream.ended
        stream.close()
    assert refusal is None
    return received()


def test_a_member_sends_old_events_in_small_messages(candidate, tmp_path):
    with Server(candidate, tmp_path / "server", ("--unsafe-no-fsync",)) as server:
        write_history(server)
        assert revisions_over_grpc(server.endpoint) == REVISIONS
        connection = http.client.HTTPConnection(server.endpoint, timeout=60)
        creation = {"key": b64encode(b"k").decode(), "start_revision": 1}
        connection.request("POST", "/v3/watch", json.dumps({"create_request": creation}))
        received = []
        with connection.getresponse() as lines:
            while len(received) < len(REVISIONS):
                line = lines.readline()
                assert len(line) < 1 << 20
                events = json.loads(line)["result"].get("events", [])
                received += [int(event["kv"]["mod_revision"]) for event in events]
        connection.close()
        assert received == REVISIONS


def test_the_proxy_sends_old_events_in_small_messages(either_kind, candidate, tmp_path):
    with Server(either_kind, tmp_path / "server", ("--unsafe-no-fsync",)) as server:
        write_history(server)
        with GrpcProxy(candidate, tmp_path / "proxy", [server.endpoint]) as proxy:
            assert revisions_over_grpc(proxy.endpoint) == REVISIONS
