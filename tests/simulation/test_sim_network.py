"""The simulated event loop and connections behave like asyncio's and TCP's, also when they fail."""

import asyncio
import random
from collections import Counter

import pytest

from etcdpy.net.http1.client import HttpClient
from tests.simulation.clock import SimClock
from tests.simulation.loop import Cpu, SimLoop
from tests.simulation.network import Cut, SimNetwork

pytestmark = pytest.mark.land

DATA = bytes(range(20))


class Recorder(asyncio.Protocol):
    def __init__(self):
        self.pieces, self.end = [], None

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.pieces.append(data)

    def connection_lost(self, error):
        self.end = "closed" if error is None else "reset"

    @property
    def data(self):
        return b"".join(self.pieces)


class Pair:
    """Machine 1 dials machine 2."""

    def __init__(self, seed=1):
        self.clock, rng = SimClock(), random.Random(seed)
        self.network = SimNetwork(self.clock, rng, Counter())
        self.hosts = [self.network.add_host(number, f"10.0.0.{number}") for number in (1, 2)]
        self.cpus = [Cpu(), Cpu()]
        self.loop, other = (
            SimLoop(self.clock, rng, cpu, host, lambda: 0.0)
            for cpu, host in zip(self.cpus, self.hosts, strict=True)
        )
        self.client, self.server = Recorder(), Recorder()
        self.hosts[1].listener = (other, lambda: self.server)

    def run_for(self, seconds):
        ended = []
        self.clock.later(seconds, ended.append)
        while not ended:
            handler, argument = self.clock.next()
            handler(argument)

    def connect(self):
        """Return the error, or None."""

        async def dial():
            try:
                async with asyncio.timeout(2):
                    await self.loop.create_connection(lambda: self.client, "10.0.0.2", 2380)
            except OSError as error:
                return type(error)

        task = self.loop.create_task(dial())
        self.loop.run_event()
        self.run_for(3)
        return task.result()

    def send(self, data=DATA, seconds=5):
        self.client.transport.write(data)
        self.run_for(seconds)


def test_bytes_arrive_in_order_in_any_pieces():
    pair = Pair()
    pair.connect()
    pair.network.jitter_s, pair.network.loss = 0.1, 0.2
    for _ in range(200):
        pair.send(seconds=0.01)
    pair.client.transport.close()
    pair.run_for(5)
    assert (pair.server.data, pair.server.end) == (DATA * 200, "closed")
    assert len(pair.server.pieces) > 200


def test_a_connection_is_reset_at_any_byte():
    lengths = set()
    for seed in range(300):
        pair = Pair(seed)
        pair.connect()
        pair.network.resets = 1.0
        pair.send()
        assert DATA.startswith(pair.server.data)
        assert (pair.client.end, pair.server.end) == ("reset", "reset")
        lengths.add(len(pair.server.data))
    assert lengths == set(range(len(DATA) + 1))


def test_bytes_can_arrive_after_their_sender_has_seen_the_reset():
    def is_late(seed):
        pair = Pair(seed)
        pair.connect()
        pair.network.resets = pair.network.late = 1.0
        pair.send(seconds=0.01)
        before = (pair.client.end, pair.server.data)
        pair.run_for(5)
        return before == ("reset", b"") and pair.server.data == DATA

    assert any(map(is_late, range(20)))


def test_only_one_end_of_a_half_open_connection_is_notified():
    pair = Pair()
    pair.connect()
    pair.network.resets = pair.network.half_open = 1.0
    pair.send()
    assert {pair.client.end, pair.server.end} == {"reset", None}


@pytest.mark.parametrize("is_power_lost", [False, True])
def test_an_upload_notices_that_its_server_is_gone(is_power_lost):
    """A leader waits up to an hour for the response to a snapshot, and replicates nothing meanwhile."""
    pair = Pair()

    async def body():
        yield DATA

    async def upload():
        with pytest.raises(ConnectionResetError):
            await HttpClient().upload(
                "http://10.0.0.2:2380", "/", body(), len(DATA), {}, piece_seconds=60, response_seconds=3600
            )

    task = pair.loop.create_task(upload())
    pair.loop.run_event()
    pair.run_for(1)
    assert pair.server.data.endswith(DATA)
    if is_power_lost:
        pair.hosts[1].end_process(has_power=False)
    else:
        pair.network.rng.choice = lambda ends: next(one for one in ends if one.is_dialler)
        pair.server.transport.reset(is_half_open=True)
    pair.run_for(5)
    assert not task.done()
    pair.run_for(20)
    assert task.done()


def test_a_cut_in_one_direction_holds_bytes_back_until_it_ends():
    pair = Pair()
    pair.connect()
    pair.send(b"1")
    pair.network.cut([(1, 2)])
    pair.server.transport.write(b"back")
    pair.send(b"2")
    assert (pair.server.data, pair.client.data) == (b"1", b"back")
    pair.network.cut([])
    pair.run_for(1)
    assert pair.server.data == b"12"


@pytest.mark.parametrize(
    ("kind", "error"),
    [(Cut.DROP, TimeoutError), (Cut.REFUSE, ConnectionRefusedError), (Cut.NO_ROUTE, OSError)],
)
def test_a_dial_through_a_cut_fails(kind, error):
    pair = Pair()
    pair.network.cut([(1, 2)], kind)
    assert pair.connect() is error


@pytest.mark.parametrize(
    ("has_power", "end", "error"), [(True, "closed", ConnectionRefusedError), (False, None, TimeoutError)]
)
def test_only_a_kernel_that_runs_reports_the_end_of_its_process(has_power, end, error):
    pair = Pair()
    pair.connect()
    pair.hosts[1].end_process(has_power=has_power)
    pair.send()
    assert (pair.client.end, pair.connect()) == (end, error)


def test_a_restarted_machine_resets_the_connections_of_before():
    pair = Pair()
    pair.connect()
    pair.hosts[1].end_process(has_power=False)
    pair.hosts[1].has_power = True
    pair.send()
    assert pair.client.end == "reset"


def test_a_starved_process_runs_rarely_but_runs():
    pair, times = Pair(), []

    def tick():
        times.append(pair.clock.now)
        pair.loop.call_later(0.1, tick)

    pair.cpus[0].starved_until, pair.cpus[0].gap_s = 10.0, 0.4
    pair.loop.call_later(0.1, tick)
    pair.run_for(20.05)
    assert sum(time <= 10.001 for time in times) == 20
    assert sum(time > 10.001 for time in times) >= 95


def test_an_exception_in_a_task_ends_the_simulation():
    async def fail():
        raise KeyError

    pair = Pair()
    pair.loop.create_task(fail())
    with pytest.raises(KeyError):
        pair.loop.run_event()
