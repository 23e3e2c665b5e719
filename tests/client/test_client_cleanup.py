"""Closed clients leave no threads or tasks behind, and waits that have timed out leave no futures."""

import asyncio
import gc
import sys
import threading
from types import SimpleNamespace
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.client import AsyncClient, Client
from etcdpy.client.transport import sync_transport
from etcdpy.client.transport.async_transport import AsyncCondition, AsyncStream
from tests.support.live_objects import live_objects
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.land


TIMEOUT_S = 30.0
INTERRUPTIONS = 2


@pytest.mark.release
def test_closed_client_leaves_no_thread(server: Etcd) -> None:
    before = threading.active_count()
    with Client(server.endpoint) as client, client.watch("k") as watch, client.lease(60):
        for number in range(1 + INTERRUPTIONS):
            client.put("k", str(number))
            assert watch.next_batch(TIMEOUT_S).events[-1].value == b"%d" % number
            if number < INTERRUPTIONS:
                server.restart()
    eventually(lambda: threading.active_count() <= before)


def test_retired_channel_is_closed_after_its_last_call(shared_server: Etcd, monkeypatch) -> None:
    monkeypatch.setattr(sync_transport, "RETIRE_S", 0.001)
    with Client(shared_server.endpoint) as client:
        transport, endpoint = client._transport, client._caller.current_endpoint
        with client.watch("k") as watch:
            channel, stream = transport._channels[endpoint], client._watch_stream._stream
            transport.retire(endpoint)
            for _ in range(10):
                client.put("k", "v")
                watch.next_batch(TIMEOUT_S)
            assert (transport._retired, client._watch_stream._stream) == ([channel], stream)
            assert list(client.stream("k"))
        eventually(lambda: not transport._retired and not transport._calls)
        with pytest.raises(ValueError, match=r"(?i)closed"):
            channel.unary_unary("/etcdserverpb.KV/Range")(b"")


@pytest.mark.release
def test_closed_client_leaves_no_task(server: Etcd) -> None:
    reported: list[str] = []

    async def scenario() -> None:
        # Asyncio calls the exception handler when a pending task is destroyed.
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: reported.append(context["message"])
        )
        async with AsyncClient(server.endpoint) as client, client.watch("k") as watch, client.lease(60):
            for number in range(1 + INTERRUPTIONS):
                await client.put("k", str(number))
                assert (await watch.next_batch(TIMEOUT_S)).events[-1].value == b"%d" % number
                if number < INTERRUPTIONS:
                    await asyncio.to_thread(server.restart)
        await wait_until(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(scenario())
    gc.collect()
    assert reported == []


def test_stream_that_never_connects_leaves_no_task() -> None:
    async def scenario() -> None:
        async def send_forever(requests):
            async for _ in requests:
                is_waiting.set()
                await asyncio.Event().wait()  # as grpcio does if the call fails before its headers are sent

        def method(requests, **_options):
            tasks.append(asyncio.create_task(send_forever(requests)))
            return Mock()

        is_waiting, tasks = asyncio.Event(), []
        stream = AsyncStream(method, (), None, Mock())
        stream.send("request")
        await is_waiting.wait()
        stream.cancel()
        await asyncio.sleep(0)
        assert tasks[0].done()

    asyncio.run(scenario())


def test_waits_that_time_out_leave_no_futures() -> None:
    def count_futures() -> int:
        gc.collect()
        return len(live_objects(asyncio.Future))

    async def scenario() -> None:
        condition = AsyncCondition()
        counts = []
        for _ in range(3):
            assert not await condition.wait_for(lambda: False, 0.001)
            counts.append(count_futures())
        assert counts[0] == counts[-1]  # a task keeps the future for which it has waited last

    asyncio.run(scenario())


def test_stream_under_gevent_logs_the_missing_preparation(shared_server, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=lambda name: True))
    for errors in (1, 0):
        caplog.clear()
        with Client(shared_server.endpoint) as client, client.watch("k"):
            assert caplog.text.count("init_gevent()") == errors
        monkeypatch.setitem(sys.modules, "grpc.experimental.gevent", SimpleNamespace())
