"""Measures views that get a watch response for each single put, as etcd sends them.

    python -m benchmarks.client_events [--rate 10000] [--changes 30000] [--rounds 3] [--save client_events]

On a small machine, etcd and a writer leave a view no processor at such rates. So a stand-in sends prepared
responses, every millisecond those that are due. The view has 100,000 keys, decodes JSON and is read by an
iterator. The results are medians. `lag_s` is how late the last change was read; a view that does not keep up
shows its highest rate. The exit code is 1 if that lag exceeds 0.1 s.
"""

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import select
import socket
import statistics
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from typing import TYPE_CHECKING

import h2.config
import h2.connection
import h2.events

from etcdpy.client import AsyncClient, Client, Settings
from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb

from .client import KEYS, STRIDE, TIMEOUT_S, Stopwatch
from .tools import machine, report

if TYPE_CHECKING:
    from google.protobuf.message import Message

LAG_S_MAX = 0.1
TICK_S = 0.001
# Without checks of the member, a view that falls behind does not list the keys again.
SETTINGS = Settings(
    timeout=TIMEOUT_S, dial_timeout=TIMEOUT_S, keepalive_time=3600, keepalive_timeout=TIMEOUT_S
)


def framed(message: Message) -> bytes:
    return b"\0" + message.ByteSize().to_bytes(4) + message.SerializeToString()


def header(revision: int) -> pb.ResponseHeader:
    return pb.ResponseHeader(cluster_id=1 << 63, member_id=1 << 63, revision=revision, raft_term=2)


def stored(number: int, revision: int) -> kv_pb2.KeyValue:
    value = json.dumps({"number": number, "text": "x" * 70}).encode()
    key = b"view/%09d" % number
    return kv_pb2.KeyValue(key=key, value=value, create_revision=1, mod_revision=revision, version=revision)


def change(watch_id: int, kv: kv_pb2.KeyValue) -> bytes:
    events = [kv_pb2.Event(kv=kv)]
    return framed(pb.WatchResponse(header=header(kv.mod_revision), watch_id=watch_id, events=events))


class StandIn:
    """Serves one view on one connection. A call of Status starts the changes."""

    def __init__(self, options: argparse.Namespace) -> None:
        self._rate = options.rate
        kvs = [stored(number, 1) for number in range(options.keys)]
        self._list = framed(pb.RangeResponse(header=header(1), kvs=kvs, count=len(kvs)))
        self._changed = [stored(one * STRIDE % options.keys, one + 2) for one in range(options.changes)]
        self._changes: list[bytes] = []
        self._http2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        self._unsent: dict[int, bytearray] = {}
        self._watch_stream = self._released = 0
        self._began: float | None = None

    def serve(self, connection: socket.socket) -> None:
        """Answer until the client has ended its watch."""
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._http2.initiate_connection()
        while not self._watch_stream or self._watch_stream in self._unsent:
            if select.select([connection], [], [], TICK_S)[0]:
                if not (data := connection.recv(1 << 16)):
                    return
                for event in self._http2.receive_data(data):
                    self._handle(event)
            if self._began is not None and self._watch_stream in self._unsent:
                due = int((time.monotonic() - self._began) * self._rate)
                self._unsent[self._watch_stream] += b"".join(self._changes[self._released : due])
                self._released = due
            for stream in list(self._unsent):
                self._send(stream)
            connection.sendall(self._http2.data_to_send())

    def _handle(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived):
            stream = event.stream_id
            method = dict(event.headers)[b":path"].rpartition(b"/")[2]
            self._http2.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
            self._unsent[stream] = bytearray()
            if method == b"Watch":
                self._watch_stream = stream
            elif method == b"Range":
                self._unsent[stream] += self._list
            else:
                self._unsent[stream] += framed(pb.StatusResponse())
                self._began = time.monotonic()
        elif isinstance(event, h2.events.DataReceived) and event.stream_id == self._watch_stream:
            if watch_id := pb.WatchRequest.FromString(event.data[5:]).create_request.watch_id:
                created = pb.WatchResponse(header=header(1), watch_id=watch_id, created=True)
                self._unsent[event.stream_id] += framed(created)
                self._changes = self._changes or [change(watch_id, kv) for kv in self._changed]
        elif isinstance(event, h2.events.StreamReset):
            self._unsent.pop(event.stream_id, None)

    def _send(self, stream: int) -> None:
        http2, unsent = self._http2, self._unsent[stream]
        while size := min(len(unsent), http2.local_flow_control_window(stream), 1 << 14):
            http2.send_data(stream, bytes(unsent[:size]))
            del unsent[:size]
        if not unsent and stream != self._watch_stream:
            http2.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            del self._unsent[stream]


def serve(listener: socket.socket, options: argparse.Namespace) -> None:
    stand_in = StandIn(options)
    listener.settimeout(TIMEOUT_S)
    with listener, listener.accept()[0] as connection, contextlib.suppress(ConnectionError):
        stand_in.serve(connection)


def follow_blocking(endpoint: str, changes: int) -> tuple[float, float]:
    with (
        Client(endpoint, settings=SETTINGS) as client,
        client.view(KEYS, decode=json.loads).changes() as change_sets,
    ):
        client.status()
        following, seen = Stopwatch(), 0
        while seen < changes:
            seen += len(change_sets.next(TIMEOUT_S).changes)
        return following.read()


def follow_asyncio(endpoint: str, changes: int) -> tuple[float, float]:
    async def follow() -> tuple[float, float]:
        async with (
            AsyncClient(endpoint, settings=SETTINGS) as client,
            (await client.view(KEYS, decode=json.loads)).changes() as change_sets,
        ):
            await client.status()
            following, seen = Stopwatch(), 0
            while seen < changes:
                seen += len((await change_sets.next(TIMEOUT_S)).changes)
            return following.read()

    return asyncio.run(follow())


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--changes", type=int, default=30_000)
    parser.add_argument("--rate", type=int, default=10_000, help="changes a second")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    results = {}
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        for name, follow in (("Client", follow_blocking), ("AsyncClient", follow_asyncio)):
            times = []
            for _ in range(options.rounds):
                with socket.create_server(("127.0.0.1", 0)) as listener:
                    serving = pool.submit(serve, listener, options)
                    times.append(follow(f"127.0.0.1:{listener.getsockname()[1]}", options.changes))
                    serving.result()
            seconds, cpu_s = map(statistics.median, zip(*times, strict=True))
            results[name] = {
                "changes_per_s": round(options.changes / seconds),
                "lag_s": round(max(seconds - options.changes / options.rate, 0), 3),
                "cpu_us_per_change": round(cpu_s / options.changes * 1e6, 1),
            }
    report({"machine": machine(), "offered_per_s": options.rate, **results}, options.save)
    return 0 if all(one["lag_s"] <= LAG_S_MAX for one in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
