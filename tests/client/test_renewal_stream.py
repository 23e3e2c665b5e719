"""`RenewalStream` without a server: when a timeout makes it leave a member."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from etcdpy.client import AsyncClient, DeadlineExceeded, renewal_stream
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land

FIRST, SECOND = "127.0.0.1:1", "127.0.0.1:2"
TIMEOUT_S = 10


@pytest.mark.parametrize(
    ("meanwhile", "is_left"), [("nothing", True), ("a response", False), ("a new stream", False)]
)
def test_a_timeout_leaves_only_a_member_that_was_silent_for_long(monkeypatch, meanwhile, is_left):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(renewal_stream, "time", clock)

    async def scenario():
        async with AsyncClient([FIRST, SECOND]) as client:
            stream, opened, wire = client._renewal_stream, asyncio.Event(), Mock()
            caller = stream.caller
            first = caller.current_endpoint

            async def open_stream(*_):
                return wire

            async def responses():
                opened.set()
                await asyncio.Event().wait()
                yield

            async def time_out(*_):
                await opened.wait()
                clock.monotonic = lambda: TIMEOUT_S
                if meanwhile == "a response":
                    stream.on_response(pb.LeaseKeepAliveResponse(ID=2))
                elif meanwhile == "a new stream":
                    stream.on_open()
                return False

            wire.responses = responses
            monkeypatch.setattr(caller.transport, "open_stream", open_stream)
            monkeypatch.setattr(caller.transport, "new_condition", lambda _: Mock(wait_for=time_out))
            stream._waiting[renewal_stream._Renewal(3, Mock())] = None  # keeps the stream needed
            with pytest.raises(DeadlineExceeded):
                await stream._renew_on_stream(1, TIMEOUT_S)
            return wire.cancel.called, caller.current_endpoint is not first

    assert asyncio.run(scenario()) == (is_left, is_left)
