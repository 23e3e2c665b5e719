"""Runs one fuzzer input through the HTTP/2 engine and checks its invariants.

Fuzzing with atheris:

    python tests/net/http2/fuzz_engine.py tests/net/http2/corpus -max_total_time=120

The first octet of an input selects how the rest is used: as raw bytes or as a list of frames with correct
lengths, with or without a preface, with or without responses, and in which chunk size. `run_and_check`
then checks that the engine raises no exception, calls the handler in a valid order, uses limited memory, and
writes whole frames.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).resolve().parents[3]))

from etcdpy.net.http2 import Limits
from tests.net.http2.wire import (
    GOAWAY,
    PREFACE_AND_SETTINGS,
    RESPONSE_HEADERS,
    SETTINGS,
    Client,
    can_send,
    cut_frames,
    feed,
    frame,
)

FUZZ_LIMITS = Limits(stream_window_bytes=40_000, connection_window_bytes=70_000, streams_max=20)
STREAM_IDS = (0, 1, 3, 5, 2, 7, 2**31 - 1, 9)


class CheckingClient(Client):
    """A client that checks the order of the engine's callbacks."""

    def __init__(self, *, send_preface: bool, respond: bool) -> None:
        self.phase: dict[int, str] = {}
        super().__init__(FUZZ_LIMITS, send_preface=False, respond=respond)
        self.output = bytearray()
        if send_preface:
            self.feed(PREFACE_AND_SETTINGS)

    def _expect(self, stream_id: int, *phases: str) -> None:
        phase = self.phase.get(stream_id, "new")
        assert phase in phases, f"stream {stream_id} was {phase}"

    def on_headers(self, stream_id: int, headers: object, end_stream: bool) -> None:
        self._expect(stream_id, "new")
        assert stream_id & 1
        self.phase[stream_id] = "complete" if end_stream else "body"
        super().on_headers(stream_id, headers, end_stream)  # type: ignore[arg-type]  # passed on to the base class

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        self._expect(stream_id, "body")
        if end_stream:
            self.phase[stream_id] = "complete"
        super().on_data(stream_id, data, end_stream)

    def on_trailers(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        self._expect(stream_id, "body")
        self.phase[stream_id] = "complete"
        super().on_trailers(stream_id, trailers)

    def on_reset(self, stream_id: int, code: int) -> None:
        self._expect(stream_id, "body", "complete")
        assert not can_send(self.engine, stream_id)
        self.phase[stream_id] = "reset"
        super().on_reset(stream_id, code)

    def on_writable(self, stream_id: int) -> None:
        self._expect(stream_id, "body", "complete")

    def feed(self, data: bytes) -> None:
        feed(self.engine, data, self.now)
        self.output += self.engine.sender.data_to_send()


def expand(data: bytes) -> bytes:
    """Return frames. Each one is given as four octets (type, flags, stream, length) and its payload."""
    pieces = []
    position = 0
    while position + 4 <= len(data):
        kind, flags, stream, length = data[position : position + 4]
        payload = data[position + 4 : position + 4 + length]
        stream_id = STREAM_IDS[stream] if stream < len(STREAM_IDS) else stream
        pieces.append(frame(kind if kind > 200 else kind % 10, flags, stream_id, payload))
        position += 4 + length
    return b"".join(pieces)


def run_and_check(data: bytes) -> CheckingClient:
    """Run one input through an engine and check all invariants."""
    mode = data[0] if data else 0
    rest = expand(data[1:]) if mode & 1 else data[1:]
    client = CheckingClient(send_preface=not mode & 2, respond=bool(mode & 4))
    step = (len(rest) + 1, 1, 7, 100)[mode >> 3 & 3]
    for start in range(0, len(rest), step):
        client.feed(rest[start : start + step])
        client.now += 0.001
    for stream_id in client.phase:
        if mode & 32 and can_send(client.engine, stream_id):
            client.engine.sender.send_headers(stream_id, RESPONSE_HEADERS)
            if mode & 128:
                client.engine.sender.send_many_parts(stream_id, b"head", [b"z" * 100] * 500, 50_000)
            client.engine.sender.send_data(stream_id, b"z" * 50_000, end_stream=not mode & 64)
    client.now += 3.0
    client.engine.tick(client.now)
    while client.engine.sender.has_output:
        client.output += client.engine.sender.data_to_send()
    check_final_state(client)
    return client


def check_final_state(client: CheckingClient) -> None:
    engine = client.engine
    sent = cut_frames(bytes(client.output))
    assert sent[0].kind == SETTINGS
    assert engine.closed == (sent[-1].kind == GOAWAY), engine.fault
    assert len([one for one in sent if one.kind == GOAWAY]) <= 1
    open_streams = {
        stream_id
        for stream_id, phase in client.phase.items()
        if phase != "reset" and can_send(engine, stream_id)
    }
    assert not (open_streams and engine.closed)
    assert len(open_streams) <= FUZZ_LIMITS.streams_max
    engine.connection_lost()
    assert engine.open_streams == 0
    assert engine.sender.queued_bytes == 0
    assert all(client.phase[stream_id] == "reset" for stream_id in open_streams)


def main() -> None:
    import atheris  # type: ignore[import-not-found,import-untyped,unused-ignore]  # no stubs; needed only for fuzzing

    atheris.instrument_all()
    atheris.Setup(sys.argv, lambda data: run_and_check(data) and None)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
