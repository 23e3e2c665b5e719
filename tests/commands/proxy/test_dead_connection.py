"""The gRPC proxy after a member's host has rebooted, and has forgotten its connections."""

import pytest

from etcdpy.client import Client
from etcdpy.testing.ports import free_ports
from tests.support.proxies import GrpcProxy
from tests.support.relay import Relay
from tests.support.server import Server

pytestmark = pytest.mark.release


WAIT_S = 60


class RebootingRelay(Relay):
    """A connection from an earlier boot carries nothing, and ends only when the client sends on it."""

    boots = 0

    async def _copy(self, first, reader, writer, sender, change, is_response=False):
        boot = self.boots

        def pass_if_known(data):
            if boot == self.boots:
                return change(data)
            if is_response:
                return b""
            raise ConnectionResetError

        await super()._copy(first, reader, writer, sender, pass_if_known, is_response)


def test_a_watch_resumes_although_no_client_sends_a_request(candidate, tmp_path):
    with (
        Server(candidate, tmp_path / "server") as server,
        RebootingRelay(free_ports(1)[0], server.client_port) as relay,
        GrpcProxy(candidate, tmp_path / "proxy", [relay.endpoint]) as proxy,
        Client(server.endpoint) as direct,
        Client(proxy.endpoint) as through,
        through.watch("key") as watch,
    ):
        direct.put("key", "before")
        assert watch.next_batch(WAIT_S).events[0].value == b"before"
        relay.boots += 1
        direct.put("key", "after")
        assert watch.next_batch(WAIT_S).events[0].value == b"after"
