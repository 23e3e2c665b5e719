"""Clients that ask one member for more than it can serve at once."""

import shutil
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from itertools import count
from select import select
from typing import TYPE_CHECKING

from benchmarks.tools import memory_bytes, try_loadgen
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.net.http2 import wire
from tests.support.quorum import MixedCluster

from .incident import FAILED, Incident, Limit, NotRun, duration
from .scene import CALL_S_MAX

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import BinaryIO

    from .scene import Figures, Scene

MIB = 1 << 20
MEMORY_BYTES = 1024 * MIB
SAMPLE_S = 0.02
FLOOD_S = 6
QUIET_S = 2
PROBES = ("get", "list", "put")
# Keys of 2,000 bytes: lists of 1 MB and of 7 MB.
VALUE_BYTES = 2000
ONE_MB = {"prefix": "/one/", "keys": 500, "value": VALUE_BYTES}
SEVEN_MB = {"prefix": "/seven/", "keys": 3500, "value": VALUE_BYTES}
FLOODS: dict[str, tuple[str, dict[str, int | str]]] = {
    "lists": ("bare-list", {**ONE_MB, "callers": 2000}),
    "gateway_lists": ("gateway-list", {**SEVEN_MB, "callers": 50}),
    "puts": ("bare-put", {"callers": 10_000}),
    "large_puts": ("bare-put", {"callers": 200, "keys": 10, "value": 1_000_000}),
    "watches": ("rewatch", {**ONE_MB, "callers": 2000}),
}
PUT, RANGE, WATCH, RENEW = (
    f"/etcdserverpb.{one}" for one in ("KV/Put", "KV/Range", "Watch/Watch", "Lease/LeaseKeepAlive")
)
HEADS = {path: MemoryClient.headers_frame(1, [], path)[9:] for path in (PUT, RANGE, WATCH, RENEW)}
# This is a request for both Put and Range.
KEY = pack_message(pb.PutRequest(key=b"/flood").SerializeToString())
# The frames of a flood, for an unused stream id. Stream 1 is open.
FRAME_FLOODS: dict[str, Callable[[int], bytes]] = {
    "resets": lambda stream_id: request(stream_id, PUT, KEY) + wire.reset(stream_id),
    "provoked_resets": lambda stream_id: request(stream_id, RANGE, KEY) + wire.body(stream_id, b"x"),
    "pings": lambda _: wire.frame(wire.PING, 0, 0, bytes(8)),
    "settings": lambda stream_id: wire.settings((4, 65_535 + stream_id % 4)),
    "empty_frames": lambda _: wire.body(1),
}
FLOOD_CONNECTIONS = 8
FLOOD_BATCH = 1000
PAUSE_S = 10

PEAK = Limit("peak_mib", "the member's own memory at its peak, MiB", MEMORY_BYTES / MIB / 2)


def start_small_member(scene: Scene) -> None:
    """Start one member. That of etcdpy may use 1 GiB; etcd does not look at its limit, and would end."""
    if not shutil.which("prlimit"):
        raise NotRun("needs prlimit")
    cluster = MixedCluster(scene.directory, scene.kinds[:1])
    if scene.kinds[0].name != "etcd":
        cluster.members[0].command_prefix = ("prlimit", f"--data={MEMORY_BYTES}")
    scene.start("--quota-backend-bytes=8589934592", cluster=cluster)
    for keys in (ONE_MB, SEVEN_MB, {"prefix": "/small/", "keys": 20, "value": 500}):
        scene.load("fill", count=keys["keys"], **keys)


def run_sampled(scene: Scene, operation: str, **settings: int | str) -> Figures:
    """Run a load, and sample the memory of the member meanwhile."""
    (member,) = scene.members()
    peak_bytes = 0
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(try_loadgen, member.endpoint, operation, **{"connections": 1, **settings})
        while not wait([running], SAMPLE_S).done:
            peak_bytes = max(peak_bytes, memory_bytes(member.process.pid)["own"])
    load = running.result()
    return {
        "failed": load.failed,
        "peak_mib": peak_bytes / MIB,
        "all_s": load.operations / load.rate,
        "p99_ms": load.p99_ms,
    }


def list_on_one_connection(scene: Scene) -> Figures:
    start_small_member(scene)
    return run_sampled(scene, "busy", **ONE_MB, count=scene.sized(5000), callers=scene.sized(5000))


def send_large_events(scene: Scene) -> Figures:
    start_small_member(scene)
    watchers = scene.sized(5000)
    return run_sampled(
        scene, "large-events", watchers=watchers, connections=watchers, count=3, value=1_000_000
    )


def list_through_gateway(scene: Scene) -> Figures:
    start_small_member(scene)
    return run_sampled(scene, "gateway-list", **SEVEN_MB, count=scene.sized(300), callers=scene.sized(300))


def flood_beside_bystander(name: str, scene: Scene) -> Figures:
    """Return how much longer another client's calls take than without the flood."""
    start_small_member(scene)
    operation, settings = FLOODS[name]
    callers = scene.sized(int(settings["callers"]))
    with scene.bystanders(scene.members(), ",".join(PROBES), prefix="/small/") as suffered:
        time.sleep(QUIET_S)
        quiet = suffered()
        figures = run_sampled(scene, operation, **{**settings, "callers": callers, "seconds": FLOOD_S})
        flooded = suffered()
    added = {
        f"{probe}_ms": max(0, flooded[f"{probe}_wait_ms"] - quiet[f"{probe}_wait_ms"]) for probe in PROBES
    }
    return {**figures, **added, "failed": figures["failed"] + flooded["failed"]}


def request(stream_id: int, path: str, message: bytes, *, end: bool = True) -> bytes:
    head = wire.frame(wire.HEADERS, wire.END_HEADERS, stream_id, HEADS[path])
    return head + wire.body(stream_id, message, end=end)


def connect(endpoint: str) -> socket.socket:
    """Open an HTTP/2 connection whose window does not run out."""
    host, _, port = endpoint.rpartition(":")
    connection = socket.create_connection((host, int(port)))
    connection.sendall(wire.PREFACE_AND_SETTINGS + wire.window_update(0, 1 << 30))
    return connection


def send_frames(endpoint: str, frames: Callable[[int], bytes], until: float) -> None:
    """Flood a member, and discard what it sends. Connect again if it closes the connection."""
    while time.monotonic() < until:
        with suppress(ConnectionError), connect(endpoint) as connection:
            connection.sendall(request(1, WATCH, b"", end=False))
            connection.settimeout(SAMPLE_S)
            stream_ids, unsent = count(3, 2), b""
            while time.monotonic() < until:
                unsent = unsent or b"".join(frames(next(stream_ids)) for _ in range(FLOOD_BATCH))
                with suppress(TimeoutError):
                    unsent = unsent[connection.send(unsent) :]
                while select([connection], [], [], 0)[0] and connection.recv(MIB):
                    pass


def flood_with_frames(name: str, scene: Scene) -> Figures:
    """Return how much longer another client's calls take beside one flooding connection, or several."""
    start_small_member(scene)
    (member,) = scene.members()
    figures: Figures = {"failed": 0, "peak_mib": 0}
    with scene.bystanders([member], ",".join(PROBES), prefix="/small/") as suffered:
        time.sleep(QUIET_S)
        quiet = suffered()
        for figure, connections in (("one_ms", 1), ("many_ms", FLOOD_CONNECTIONS)):
            flood = partial(send_frames, member.endpoint, FRAME_FLOODS[name], time.monotonic() + FLOOD_S)
            with ThreadPoolExecutor(connections) as pool:
                running = [pool.submit(flood) for _ in range(connections)]
                while wait(running, SAMPLE_S).not_done:
                    own_mib = memory_bytes(member.process.pid)["own"] / MIB
                    figures["peak_mib"] = max(figures["peak_mib"], own_mib)
                for one in running:
                    one.result()
            flooded = suffered()
            figures[figure] = max(0, *(flooded[f"{one}_wait_ms"] - quiet[f"{one}_wait_ms"] for one in PROBES))
            figures["failed"] += flooded["failed"]
    return figures


def read_until_data(frames: BinaryIO, stream_id: int) -> bool:
    """Read frames until a stream gets a message. Return False if the connection ends first."""
    with suppress(ConnectionError):
        while head := frames.read(9):
            frames.read(int.from_bytes(head[:3], "big"))
            if head[3] == wire.DATA and int.from_bytes(head[5:], "big") == stream_id:
                return True
    return False


def renew_after_pause(puts: int, scene: Scene) -> Figures:
    """Return how long a renewal takes that follows puts which timed out, 100 at a time, during a pause."""
    start_small_member(scene)
    (member,) = scene.members()
    lease = scene.call(member, pb.LeaseGrantRequest(TTL=600)).ID
    renewal = pack_message(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
    backlog = []
    for first in range(3, 2 * scene.sized(puts), 200):
        stream_ids = range(first, first + 200, 2)
        backlog += [*(request(one, PUT, KEY) for one in stream_ids), *map(wire.reset, stream_ids)]
    with connect(member.endpoint) as connection, connection.makefile("rb") as frames:
        connection.settimeout(CALL_S_MAX)
        connection.sendall(request(1, RENEW, renewal, end=False))
        read_until_data(frames, 1)
        with ThreadPoolExecutor(1) as pool:
            member.process.send_signal(signal.SIGSTOP)
            pool.submit(connection.sendall, b"".join(backlog) + wire.body(1, renewal))
            time.sleep(PAUSE_S)
            member.process.send_signal(signal.SIGCONT)
            began = time.monotonic()
            is_renewed = read_until_data(frames, 1)
            return {"renewal_ms": 1000 * (time.monotonic() - began), "failed": int(not is_renewed)}


INCIDENTS = (
    Incident(
        "busy_connection",
        "5,000 lists of 1 MB at once on a connection with puts, renewals and a watch; one member with 1 GiB",
        None,
        list_on_one_connection,
        (
            FAILED,
            PEAK,
            duration("all_s", "all lists"),
            Limit("p99_ms", "put and event, p99, ms", None, noise=100),
        ),
    ),
    Incident(
        "large_events",
        "5,000 clients watch three values of 1 MB; one member with 1 GiB",
        None,
        send_large_events,
        (Limit("failed", "disconnected watchers", 0), PEAK, duration("all_s", "until all have them")),
    ),
    Incident(
        "gateway_lists",
        "300 clients of the JSON gateway list 7 MB each; one member with 1 GiB",
        None,
        list_through_gateway,
        (FAILED, PEAK, duration("all_s", "all lists")),
    ),
    *(
        Incident(
            f"flood_of_{name}",
            f"one client floods a member with {name.replace('_', ' ')}, {settings['callers']:,} at a time",
            None,
            partial(flood_beside_bystander, name),
            (
                *(Limit(f"{one}_ms", f"added wait of another's {one}, ms", 100, noise=100) for one in PROBES),
                FAILED,
                PEAK,
            ),
        )
        for name, (_, settings) in FLOODS.items()
    ),
    *(
        Incident(
            f"flood_of_{name}",
            f"one client floods a member with HTTP/2 {name.replace('_', ' ')}",
            None,
            partial(flood_with_frames, name),
            (
                Limit("one_ms", "added wait of another's call, one connection, ms", 100, noise=100),
                Limit("many_ms", f"the same with {FLOOD_CONNECTIONS} connections, ms", 100, noise=100),
                FAILED,
                PEAK,
            ),
        )
        for name in FRAME_FLOODS
    ),
    *(
        Incident(
            f"pause_with_{puts}_timeouts",
            f"a member pauses for {PAUSE_S} s, while {puts:,} puts of one connection time out",
            None,
            partial(renew_after_pause, puts),
            (Limit("renewal_ms", "next renewal on that connection, ms", 1000, noise=1000), FAILED),
        )
        for puts in (2000, 20_000)
    ),
)
