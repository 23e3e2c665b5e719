"""The engine and a client on Python's `h2`, an independent and strict implementation, exchange random data.

The client sends random requests with bodies and trailers, changes its settings, opens its windows in small
steps, and resets streams. The data is delivered in random chunks. There must be no protocol error, and every
exchange that was not reset must be complete.
"""

import random
from typing import Any

import pytest

from etcdpy.net.http2 import Engine, Limits, RequestHeaders, prepare_headers

h2_connection = pytest.importorskip("h2.connection")
h2_config = pytest.importorskip("h2.config")
h2_events = pytest.importorskip("h2.events")

RESPONSE_HEADERS = prepare_headers([(":status", "200"), ("content-type", "application/grpc")])
TRAILERS = prepare_headers([("grpc-status", "0")])


class EchoServer:
    """Responds with the body of the request, using the engine's methods for sending in turn."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        limits = Limits(stream_window_bytes=70_000, connection_window_bytes=100_000, write_bytes=30_000)
        self.engine = Engine(self, limits, now=0.0)
        self.bodies: dict[int, list[bytes]] = {}
        self.received: dict[int, tuple[bytes, tuple[tuple[str, str], ...]]] = {}

    def on_headers(self, stream_id: int, headers: RequestHeaders, end_stream: bool) -> None:
        self.bodies[stream_id] = []
        if end_stream:
            self.finish(stream_id, ())

    def on_request(self, stream_id: int, headers: RequestHeaders, data: bytes) -> None:
        self.on_headers(stream_id, headers, False)
        self.on_data(stream_id, data, True)

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        self.bodies[stream_id].append(data)
        if end_stream:
            self.finish(stream_id, ())

    def on_trailers(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        self.finish(stream_id, trailers)

    def on_reset(self, stream_id: int, code: int) -> None:
        del self.bodies[stream_id]

    def on_writable(self, stream_id: int) -> None:
        pass

    def finish(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        parts = self.bodies[stream_id]
        self.received[stream_id] = (b"".join(parts), trailers)
        method = self.rng.randrange(3)
        if method == 0:
            self.engine.sender.send_response(stream_id, RESPONSE_HEADERS, b"".join(parts), TRAILERS)
        elif method == 1:
            self.engine.sender.send_headers(stream_id, [(":status", "200"), ("x-number", str(stream_id))])
            for part in parts:
                self.engine.sender.send_data(stream_id, part)
            self.engine.sender.send_headers(
                stream_id, [("grpc-status", "0"), ("x-number", str(stream_id))], end_stream=True
            )
        else:
            self.engine.sender.send_headers(stream_id, RESPONSE_HEADERS)
            self.engine.sender.send_data(stream_id, parts, end_stream=True)


class RandomClient:
    """A client on `h2` that performs random actions."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.connection: Any = h2_connection.H2Connection(h2_config.H2Configuration(header_encoding="utf-8"))
        self.connection.initiate_connection()
        self.sending: dict[int, tuple[bytes, bool]] = {}
        self.sent: dict[int, tuple[bytes, tuple[tuple[str, str], ...]]] = {}
        self.responses: dict[int, bytes] = {}
        self.ended: set[int] = set()
        self.reset: set[int] = set()
        self.unacknowledged_data: list[tuple[int, int]] = []
        self.pending_settings = 1

    def send_request(self) -> None:
        stream_id = self.connection.get_next_available_stream_id()
        fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", f"/{stream_id % 3}"),
            (":authority", "a"),
        ]
        fields += [("grpc-timeout", f"{self.rng.randrange(10**8)}n")] * self.rng.randrange(2)
        size = self.rng.choice([0, 1, 500, 20_000, 150_000])
        body = self.rng.randbytes(size)
        self.connection.send_headers(stream_id, fields)
        self.sending[stream_id] = (body, self.rng.random() < 0.3)
        self.sent[stream_id] = (body, ())
        self.responses[stream_id] = b""

    def send_bodies(self) -> None:
        """Send as much of each body as the windows allow."""
        for stream_id, (body, with_trailers) in list(self.sending.items()):
            window = self.connection.local_flow_control_window(stream_id)
            size = min(window, len(body), 16_000, self.rng.randrange(1, 20_000))
            last = size == len(body)
            if size or last:
                padding = self.rng.choice([None, None, 3]) if size + 10 < window else None
                end = last and not with_trailers
                self.connection.send_data(stream_id, body[:size], end_stream=end, pad_length=padding)
            self.sending[stream_id] = (body[size:], with_trailers)
            if last:
                del self.sending[stream_id]
                if with_trailers:
                    self.connection.send_headers(stream_id, [("sum", "7")], end_stream=True)
                    self.sent[stream_id] = (self.sent[stream_id][0], (("sum", "7"),))

    def do_random_action(self) -> None:
        action = self.rng.randrange(12)
        if action == 0:
            window, largest = (
                self.rng.choice([0, 10, 1000, 65_535, 2**20]),
                self.rng.choice([16_384, 50_000]),
            )
            self.change_settings({4: window, 5: largest})
        elif action == 1:
            self.change_settings({1: self.rng.choice([0, 100, 4096])})
        elif action == 2 and self.sending:
            stream_id = self.rng.choice(sorted(self.sending))
            self.connection.reset_stream(stream_id, 8)
            del self.sending[stream_id]
            self.reset.add(stream_id)
        elif action == 3:
            self.open_windows()

    def change_settings(self, values: dict[int, int]) -> None:
        """Change settings unless a change is pending. h2 treats an acknowledgement as one for all changes."""
        if not self.pending_settings:
            self.connection.update_settings(values)
            self.pending_settings += 1

    def open_windows(self) -> None:
        """Acknowledge the received data."""
        for stream_id, size in self.unacknowledged_data:
            if stream_id not in self.ended and stream_id not in self.reset:
                self.connection.acknowledge_received_data(size, stream_id)
            elif size:
                self.connection.increment_flow_control_window(size)
        self.unacknowledged_data.clear()

    def read(self, data: bytes) -> None:
        for event in self.connection.receive_data(data):
            if isinstance(event, h2_events.DataReceived):
                self.responses[event.stream_id] += event.data
                self.unacknowledged_data.append((event.stream_id, event.flow_controlled_length))
            elif isinstance(event, h2_events.StreamEnded):
                self.ended.add(event.stream_id)
            elif isinstance(event, h2_events.SettingsAcknowledged):
                self.pending_settings -= 1
            elif isinstance(event, h2_events.ResponseReceived):
                assert dict(event.headers)[":status"] == "200"
            else:
                assert not isinstance(event, (h2_events.StreamReset, h2_events.ConnectionTerminated)), event


def exchange(client: RandomClient, server: EchoServer, rng: random.Random) -> None:
    """Deliver the data of both sides in random pieces."""
    data = client.connection.data_to_send()
    while data:
        size = rng.choice([1, 9, 100, 5000, len(data)])
        server.engine.receive_data(data[:size], 0.0)
        data = data[size:]
    if rng.random() < 0.2:
        server.engine.sender.pause_writing()
        assert server.engine.sender.data_to_send() == b""
        server.engine.sender.resume_writing()
    response = server.engine.sender.data_to_send()
    while response:
        size = rng.choice([50, 5000, len(response)])
        client.read(response[:size])
        response = response[size:]


@pytest.mark.parametrize("seed", range(12))
def test_random_exchanges_with_h2_are_complete(seed: int) -> None:
    rng = random.Random(seed)
    client, server = RandomClient(rng), EchoServer(rng)
    for _ in range(60):
        if rng.random() < 0.5:
            client.send_request()
        client.send_bodies()
        client.do_random_action()
        exchange(client, server, rng)
    while client.pending_settings:
        exchange(client, server, rng)
    client.change_settings({4: 2**20})
    for _ in range(2000):
        client.send_bodies()
        client.open_windows()
        exchange(client, server, rng)
        if not client.sending and client.ended | client.reset >= set(client.sent):
            break
    assert server.engine.fault is None
    complete = set(client.sent) - client.reset
    assert len(complete) > 5
    for stream_id in complete:
        assert server.received[stream_id] == client.sent[stream_id]
        assert client.responses[stream_id] == client.sent[stream_id][0]
    assert server.engine.open_streams == 0
    assert server.engine.sender.queued_bytes == 0
