"""A client for the tests of work queues, and the faults that they cause: lost leases and responses."""

import contextlib

import grpc
import pytest

from etcdpy.client import Unavailable, prefix, rpcs
from etcdpy.client.recipes import waiting_line

TTL_S = 600
TIMEOUT_S = 30.0

both_leases = pytest.mark.parametrize("is_lease_given", [False, True], ids=["own leases", "one lease"])


@pytest.fixture
def client(either_server, monkeypatch):
    monkeypatch.setattr(waiting_line, "RETRY_PAUSE_S", 0)
    with either_server.client() as client:
        client.delete(prefix(""))
        yield client


def drain(queue):
    values = []
    with contextlib.suppress(TimeoutError):
        while True:
            with queue.get(0) as item:
                values.append(item.value)
    return values


def revoke_unnoticed(client, lease_id):
    client.call(rpcs.LEASE_REVOKE, rpcs.LEASE_REVOKE.request(ID=lease_id))


def no_response():
    return Unavailable("no response", grpc.StatusCode.DEADLINE_EXCEEDED)


def intercept(client, text, handle):
    """Pass the next transaction that writes a key with this text to `handle`, as a function that sends it."""
    transport = client._transport
    send = transport.send

    async def intercepting_send(endpoint, rpc, request, *arguments):
        if rpc is not rpcs.TXN or not any(text in one.request_put.key for one in request.success):
            return await send(endpoint, rpc, request, *arguments)
        transport.send = send
        return handle(lambda: client.call(rpc, request))

    transport.send = intercepting_send


def lose_response(send):
    send()
    raise no_response()
