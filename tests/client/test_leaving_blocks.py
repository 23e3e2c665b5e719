"""A `with` block that ends during an outage cannot give up what it holds. That hides no other exception."""

import asyncio
import contextlib

import pytest

from etcdpy.client import AsyncClient, Client, EtcdError
from etcdpy.client.recipes import leader_task, waiting_line
from tests.support.waiting import eventually

pytestmark = [pytest.mark.land, pytest.mark.usefixtures("one_round")]

TTL_S = 600
RESOURCES = {
    "lease": lambda client: client.lease(TTL_S),
    "lock": lambda client: client.lock("name", ttl=TTL_S),
    "semaphore": lambda client: client.semaphore("name", 2, ttl=TTL_S),
    "election": lambda client: client.election("name", ttl=TTL_S),
    "registration": lambda client: client.register("name", "10.0.0.1:80", ttl=TTL_S),
}


def leave_in_outage(server, kind, error):
    with Client(server.endpoint) as client, RESOURCES[kind](client) as resource:
        if kind == "election":
            resource.campaign("value")
        server.kill()
        if error is not None:
            raise error


@pytest.mark.release
@pytest.mark.parametrize("kind", RESOURCES)
def test_an_exit_is_not_replaced(server, kind, caplog):
    with pytest.raises(SystemExit):
        leave_in_outage(server, kind, SystemExit())
    assert "could not be released" in caplog.text


def test_an_error_of_the_block_is_not_replaced(server):
    with pytest.raises(ZeroDivisionError):
        leave_in_outage(server, "lock", ZeroDivisionError())


def test_a_service_exits_quietly_while_the_server_hangs(server, connect_running, monkeypatch, caplog):
    """The client has no timeout, so only the limit for resigning and deregistering ends their requests."""
    for module in (leader_task, waiting_line):
        monkeypatch.setattr(module, "REMOVAL_WAIT_S", 0.05)
    client = connect_running(server.endpoint, timeout=None)

    def task(election, stop=None):
        return asyncio.Event().wait() if stop is None else stop.wait()

    with (
        RESOURCES["registration"](client),
        client.while_leader("job", task, ttl=TTL_S) as first,
        client.while_leader("job", task, ttl=TTL_S) as second,
    ):
        eventually(lambda: first.is_leader or second.is_leader)
        server.pause()
    server.resume()
    assert "Registration could not be released" in caplog.text
    assert "Deadline Exceeded" in caplog.text


@pytest.mark.release
def test_a_block_without_an_error_reports_the_failure(server):
    with pytest.raises(EtcdError):
        leave_in_outage(server, "lock", None)


@pytest.mark.release
@pytest.mark.parametrize("kind", RESOURCES)
def test_a_cancelled_task_ends_as_cancelled(server, kind):
    async def hold(client, is_held):
        async with RESOURCES[kind](client) as resource:
            if kind == "election":
                await resource.campaign("value")
            is_held.set()
            await asyncio.Event().wait()

    async def scenario():
        async with AsyncClient(server.endpoint) as client:
            is_held = asyncio.Event()
            task = asyncio.create_task(hold(client, is_held))
            await asyncio.wait_for(is_held.wait(), 60)
            await asyncio.to_thread(server.kill)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
            assert task.cancelled()

    asyncio.run(scenario())
