"""The relay's faults look to both ends like those of a network."""

import asyncio
import contextlib
import random
import socket
from collections import Counter

import pytest

from etcdpy.testing.ports import free_ports
from tests.faults.relay import Action, FaultyRelay, Rule
from tests.support.relay import HOST
from tests.support.waiting import SECONDS_MAX, wait_until

pytestmark = pytest.mark.land

REQUEST = b"POST /raft HTTP/1.1\r\nX-Server-From: ab\r\n\r\n"


@contextlib.asynccontextmanager
async def relayed_echo():
    """Yield a relay in front of an echo server, and the bytes of each connection that has ended there."""
    received = []

    async def echo(reader, writer):
        seen = b""
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1000):
                seen += data
                writer.write(data)
        received.append(seen)

    port, target_port = free_ports(2)
    relay = FaultyRelay(port, target_port, "peer", random.Random(1), Counter())
    async with await asyncio.start_server(echo, HOST, target_port):
        await relay.listen()
        try:
            yield relay, received
        finally:
            await relay.close()


async def exchange(relay):
    reader, writer = await asyncio.open_connection(HOST, relay.port)
    with contextlib.closing(writer):
        writer.write(REQUEST)
        return await reader.readexactly(len(REQUEST))


def test_resets_deliver_nothing_a_part_or_all_of_a_request():
    async def run():
        async with relayed_echo() as (relay, received):
            with relay.applying(Rule(Action.RESET)):
                errors = await asyncio.gather(*(exchange(relay) for _ in range(30)), return_exceptions=True)
                await wait_until(lambda: len(received) == 30)
        assert all(isinstance(error, ConnectionResetError) for error in errors)
        assert all(map(REQUEST.startswith, received))
        assert {b"", REQUEST} < set(received)

    asyncio.run(run())


@pytest.mark.parametrize("turns", range(6))
def test_connection_that_is_still_being_accepted_is_reset_with_the_others(turns):
    async def run():
        async with relayed_echo() as (relay, _):
            with socket.create_connection((HOST, relay.port)) as caller:
                for _ in range(turns):
                    await asyncio.sleep(0)
                relay.refuse()
                caller.setblocking(False)
                with pytest.raises(ConnectionResetError):
                    await asyncio.wait_for(asyncio.get_running_loop().sock_recv(caller, 1), SECONDS_MAX)

    asyncio.run(run())


def test_rule_hits_only_its_sender_and_a_closed_port_refuses():
    async def run():
        async with relayed_echo() as (relay, received):
            with relay.applying(Rule(Action.REJECT, sender=0xCD)):
                assert await exchange(relay) == REQUEST
            with relay.applying(Rule(Action.REJECT, sender=0xAB)), pytest.raises(ConnectionResetError):
                await exchange(relay)
            await wait_until(lambda: sorted(received) == [b"", REQUEST])
            relay.refuse()
            with pytest.raises(ConnectionRefusedError):
                await exchange(relay)

    asyncio.run(run())
