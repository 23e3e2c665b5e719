"""Floods of requests, frames and TLS records. Other clients must not have to wait."""

import gzip
from itertools import chain
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.protobuf import encode_varint
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.api.rpc.listening import WATCH
from tests.attacks.harness import run
from tests.net.http2 import wire
from tests.support import tls_records
from tests.support.tiers import sized

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.api.rpc.listening import GrpcPeer
    from tests.attacks.harness import AttackedServer

pytestmark = pytest.mark.release


RANGE = "/etcdserverpb.KV/Range"
LAST_PING = b"the last"
READ = pack_message(pb.RangeRequest(key=b"a").SerializeToString())


def range_requests(count: int) -> bytes:
    """Return requests that read one key, each on its own stream."""
    headers, body = MemoryClient.headers_frame(1, [], RANGE), wire.body(1, READ, end=True)
    ids = (stream_id.to_bytes(4, "big") for stream_id in range(1, 2 * count, 2))
    return b"".join(
        chain.from_iterable((headers[:5], name, headers[9:], body[:5], name, body[9:]) for name in ids)
    )


async def discard_responses(peer: GrpcPeer) -> int:
    """Read until the last PING is acknowledged or the connection is closed. Return the number of bytes."""
    size = 0
    try:
        while data := await peer.reader.read(1 << 20):
            size += len(data)
            if data.endswith(LAST_PING):
                break
    except ConnectionError:
        pass
    return size


def flood(under_attack: AttackedServer, data: bytes) -> None:
    """Send the data and a PING, and read until the PING is acknowledged or the connection is closed."""

    async def attack() -> None:
        async with under_attack.attacker() as peer:
            peer.write(data + wire.frame(wire.PING, 0, 0, LAST_PING))
            assert await discard_responses(peer)

    with under_attack.background_client():
        run(attack)


def test_flood_of_requests(under_attack: AttackedServer) -> None:
    flood(under_attack, range_requests(sized(25_000, 100_000)))


def rapid_resets(count: int) -> bytes:
    """Return requests that are reset immediately."""
    return b"".join(
        MemoryClient.headers_frame(stream_id, [], RANGE) + wire.reset(stream_id)
        for stream_id in range(1, 2 * count, 2)
    )


@pytest.mark.explore
@pytest.mark.parametrize(
    "frames",
    [
        lambda: wire.frame(wire.PING, 0, 0, bytes(8)) * 200_000,
        lambda: wire.settings((4, 65_535)) * 200_000,
        lambda: wire.window_update(0, 1) * 500_000,
        lambda: rapid_resets(20_000),
        lambda: MemoryClient.headers_frame(1, [], WATCH) + wire.body(1) * 200_000,
        lambda: wire.frame(wire.HEADERS, 0, 1, b"\x82") + wire.frame(wire.CONTINUATION, 0, 1) * 200_000,
    ],
    ids=["ping", "settings", "window updates", "resets", "empty data", "continuation"],
)
def test_floods_of_frames(under_attack: AttackedServer, frames: Callable[[], bytes]) -> None:
    flood(under_attack, frames())


@pytest.mark.explore
def test_compressed_messages_with_huge_content(under_attack: AttackedServer) -> None:
    """Each megabyte is decompressed to a gigabyte."""
    # Cancelling an unknown watch has no effect. The padding is an unknown field, which is ignored.
    cancel = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=1)).SerializeToString()
    padding = bytes(2_000_000)
    message = pack_message(gzip.compress(cancel + b"\x7a" + encode_varint(len(padding)) + padding), 1)

    async def attack() -> None:
        async with under_attack.attacker() as peer:
            with under_attack.background_client():
                stream_id = peer.open_stream(WATCH, ("grpc-encoding", "gzip"))
                data = message * (sized(1_000_000, 4_000_000) // len(message))
                for start in range(0, len(data), 16_384):
                    peer.write(wire.body(stream_id, data[start : start + 16_384]))
                await peer.writer.drain()
            assert not peer.responses.get(stream_id)

    run(attack)


@pytest.mark.parametrize("pause", [b"", wire.window_update(0, 1)], ids=["alone", "between data"])
def test_flood_of_tls_key_updates(under_attack: AttackedServer, tmp_path: Path, pause: bytes) -> None:
    client, records = tls_records.connect(under_attack.tls_port, tmp_path)
    with client, under_attack.background_client():
        client.settimeout(60)
        client.sendall(records.data(wire.PREFACE_AND_SETTINGS))
        data = b"".join(
            records.key_update() + (records.data(pause) if pause else b"") for _ in range(sized(7500, 30_000))
        )
        try:
            # The invalid last frame makes the server close the connection when it has handled the rest.
            client.sendall(data + records.data(bytes(9)))
            while client.recv(1 << 16):
                pass
        except ConnectionError:
            pass
