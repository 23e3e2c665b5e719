"""Clients that ask one member for more than it can serve at once."""

from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from typing import TYPE_CHECKING

from benchmarks.tools import memory_bytes, try_loadgen
from tests.support.quorum import MixedCluster

from .incident import FAILED, Incident, Limit, NotRun, duration

if TYPE_CHECKING:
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
)
