"""What the layer above can decide: how much the peer may send, and how queued data is counted."""

import pytest

from etcdpy.net.http2 import Engine, Limits, QueueMemory
from tests.net.http2 import wire
from tests.net.http2.wire import Client, body, request, reset, settings, window_update

pytestmark = pytest.mark.land


def increments(frames, stream_id):
    return [one.number for one in frames if (one.kind, one.stream_id) == (wire.WINDOW_UPDATE, stream_id)]


def test_expected_bytes_are_granted_once():
    client = Client(Limits(first_window_bytes=4000))
    assert increments(client.send(request(1), body(1, bytes(500))), 1) == []
    client.engine.windows.expect(1, 30_000)
    assert increments(client.read(), 1) == [30_500]
    assert increments(client.send(body(1, bytes(15_000)), body(1, bytes(15_000))), 1) == []
    assert increments(client.send(body(1, bytes(1000))), 1) == [1000]


def test_narrower_window_does_not_block_streams_that_are_being_read():
    client = Client(Limits(first_window_bytes=65_535))
    client.send(request(1), request(3), body(1, bytes(10_000)), body(3, bytes(10_000)))
    client.engine.windows.pause_reading(3)
    client.engine.windows.set_first_window(4096)
    frames = client.read()
    assert frames[0].payload == settings((4, 4096))[9:]
    assert (increments(frames, 1), increments(frames, 3)) == ([10_000], [])


def test_queued_parts_count_once_and_until_their_last_stream_has_ended():
    memory, client = QueueMemory(), Client()
    engine = client.engine = Engine(client, now=0.0, memory=memory)
    client.send(wire.PREFACE + settings((4, 0)), window_update(0, 1 << 30))
    client.send(*(request(stream_id, end=True) for stream_id in (1, 3, 5, 7)))
    large, parts = bytes(100_000), [bytes(1000)] * 100 + [b""]
    for stream_id in (1, 3):
        engine.sender.send_data(stream_id, (b"own", large, b""))
    for stream_id in (5, 7):
        engine.sender.send_many_parts(stream_id, b"own", parts, 100_000)
    assert (memory.used, engine.sender.queued_bytes) == (200_012, 400_012)
    client.send(reset(1), reset(5))
    assert memory.used == 200_006
    client.send(window_update(3, 1 << 20), window_update(7, 1 << 20))
    client.read_all()
    assert (memory.used, memory.holds(large)) == (0, False)


def test_a_ping_is_acknowledged_at_once_but_after_the_data_of_a_small_window():
    client = Client()
    client.send(settings((4, 0)), request(1, end=True))
    sender = client.engine.sender
    sender.send_data(1, bytes(1000))
    ping = wire.frame(wire.PING, payload=bytes(8))
    assert [frame.kind for frame in client.send(ping, window_update(1, 100))] == [wire.DATA, wire.PING]
    assert [frame.kind for frame in client.send(ping, ping)] == [wire.PING, wire.PING]
    sender.acknowledge_ping(bytes(8))
    assert sender.has_output
    client.engine.connection_lost()
    assert not sender.has_output
