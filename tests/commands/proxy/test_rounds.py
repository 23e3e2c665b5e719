"""A round of deliveries is followed by a pause as long as itself, in which events can collect."""

import asyncio
from unittest.mock import Mock

import pytest
import uvloop

from etcdpy.commands.proxy.grpc.rounds import PAUSE_S_MAX, WAITING_BYTES_MAX, Rounds
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land


class ManualTime:
    """Makes an event loop's time move only when the test moves it."""

    now = 0.0
    cpu_share = 1.0

    def time(self):
        return self.now

    def advance(self, seconds=0.0):
        self.now += seconds
        for _ in range(3):
            self.run_until_complete(asyncio.sleep(0))


class ManualLoop(ManualTime, asyncio.SelectorEventLoop):
    pass


class ManualUvloop(ManualTime, uvloop.Loop):
    """Its timers still follow the real clock."""


@pytest.fixture(params=[ManualLoop])
def loop(request, monkeypatch):
    loop = request.param()
    monkeypatch.setattr("etcdpy.commands.proxy.grpc.rounds.thread_time", lambda: loop.now * loop.cpu_share)
    yield loop
    loop.close()


def rounds_after_one_of(seconds, loop):
    """Return `Rounds` whose last round has just ended. Its time went into the writes to the sockets."""

    async def start():
        rounds = Rounds(flush=lambda: setattr(loop, "now", max(loop.now, seconds)))
        rounds.add(Mock())
        return rounds

    rounds = loop.run_until_complete(start())
    loop.advance()
    return rounds


@pytest.mark.parametrize("cpu_share", [1.0, 0.02])
@pytest.mark.parametrize(("round_s", "pause_s"), [(0.03, 0.03), (5.0, PAUSE_S_MAX)])
def test_a_long_round_is_followed_by_a_pause(loop, round_s, pause_s, cpu_share):
    loop.cpu_share = cpu_share
    rounds = rounds_after_one_of(round_s, loop)
    delivery = Mock()
    for _ in range(2):
        rounds.add(delivery)
        loop.advance(0.45 * pause_s)
    assert delivery.call_count == 0
    loop.advance(0.2 * pause_s)
    assert delivery.call_count == 1


@pytest.mark.parametrize(("round_s", "cpu_share"), [(0.0005, 1.0), (0.03, 0.005)])
def test_a_round_with_little_work_has_no_pause(loop, round_s, cpu_share):
    loop.cpu_share = cpu_share
    rounds = rounds_after_one_of(round_s, loop)
    delivery = Mock()
    rounds.add(delivery)
    loop.advance()
    assert delivery.call_count == 1


def test_a_round_begins_after_the_next_read_and_writes_at_its_end(loop):
    steps = Mock()

    async def receive():
        rounds = Rounds(steps.flush)
        rounds.add(steps.deliver)
        rounds.count_waiting(pb.WatchResponse())
        steps.read()
        loop.call_soon(steps.other_work)

    loop.run_until_complete(receive())
    loop.advance()
    assert [name for name, *_ in steps.mock_calls] == ["read", "deliver", "flush", "other_work"]


@pytest.mark.parametrize("loop", [ManualLoop, ManualUvloop], indirect=True)
def test_large_events_end_a_pause(loop):
    rounds = rounds_after_one_of(0.03, loop)
    delivery = Mock()
    message = pb.WatchResponse(events=[{"kv": {"value": bytes(WAITING_BYTES_MAX // 2)}}])
    for calls in (0, 1):
        rounds.add(delivery)
        rounds.count_waiting(message)
        assert delivery.call_count == calls


def test_a_delivery_that_fails_does_not_stop_the_others(loop):
    rounds = rounds_after_one_of(0.0, loop)
    handler = Mock()
    loop.set_exception_handler(handler)
    delivery = Mock()
    rounds.add(Mock(side_effect=ValueError))
    rounds.add(delivery)
    loop.advance()
    assert (handler.call_count, delivery.call_count) == (1, 1)
