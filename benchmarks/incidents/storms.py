"""Storms of logins and TLS handshakes at one member, and the memory that short-lived clients leave.

    python -m benchmarks.incidents.storms --minutes 30

runs `short_lived_clients` for so long, on etcdpy and on etcd at the same time.
"""

import argparse
import json
import math
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from functools import partial
from statistics import median
from typing import TYPE_CHECKING

from benchmarks.cluster import SecureCluster, tls_variants
from benchmarks.tools import build_loadgen, cpu_seconds, memory_bytes
from tests.support.programs import candidate_kind, reference_kind

from .incident import FAILED, PASSED, Incident, Limit
from .runner import run_group
from .scene import PASSWORD
from .verdicts import best_of, judge, markdown

if TYPE_CHECKING:
    from .scene import Figures, Scene

MIB = 1 << 20
CLIENTS = 2000
AFTER_STORM_S = 10
FLOOD_S = 8
RETRY_S = 300
# A fifth of a CPU at most, so that a long run can share the machine.
VISITS_PER_S = 20
STORE = {"prefix": "/store/", "keys": 2000, "value": 1000}
SMALL_LIST = {"prefix": "/small/", "keys": 20, "value": 500}
ROOT = f"root:{PASSWORD}"
# The operation of `loadgen` with which a client gets in, and its settings.
ENTRIES: dict[str, Figures] = {"login": {"login": ROOT}, "dial": {}}
BYSTANDERS: dict[str, Figures] = {
    "login": {"login": ROOT, "rate": 2},
    "get": {"user": ROOT, "rate": 40},
    "list": {"user": ROOT, "rate": 40, **SMALL_LIST},
    "put": {"user": ROOT, "rate": 40},
}


def start(scene: Scene, *flags: str) -> None:
    scene.start(*flags, cluster=SecureCluster(scene.directory, scene.kinds[:1]))


def start_with_users(scene: Scene) -> None:
    start(scene, "--bcrypt-cost=10")  # the default
    scene.load("fill", count=SMALL_LIST["keys"], **SMALL_LIST)
    scene.add_user("flooder")
    scene.enable_auth()


def load(scene: Scene, operation: str, **settings: object) -> Figures:
    """Run `loadgen` over TLS, by default with one caller, and return all of its result."""
    cluster, member = scene.cluster, scene.cluster.members[0]
    flags = {"endpoint": cluster.tls_url(member), "https": cluster.https_url(member)}
    flags |= {"connections": 1, "callers": 1}
    command = [str(build_loadgen()), f"-op={operation}"]
    command += [f"-{name}={value}" for name, value in (flags | settings).items()]
    quiet = {**os.environ, "ETCD_CLIENT_DEBUG": "error"}  # the Go client would log each failed call
    done = subprocess.run(command, capture_output=True, text=True, env=quiet, check=False)
    if not done.stdout:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr[-1000:]}")
    return dict(json.loads(done.stdout))


def storm(scene: Scene, operation: str, **settings: object) -> Figures:
    """Let all clients begin at once, each on its own connection."""
    count = scene.sized(CLIENTS)
    clients = {"count": count, "callers": count, "connections": count if operation == "login" else 1}
    return load(scene, operation, **clients, **ENTRIES[operation], **settings)


def enter_after_storm(operation: str, scene: Scene) -> Figures:
    enter = partial(load, scene, operation, count=5, patience="5s", retry="20s", **ENTRIES[operation])
    before = enter()
    abandoned = storm(scene, operation, patience="1s")["failed"]
    pid = scene.cluster.members[0].process.pid
    ended_cpu_s = cpu_seconds(pid)
    time.sleep(AFTER_STORM_S)
    spent_s = cpu_seconds(pid) - ended_cpu_s
    after = enter()
    return {
        "abandoned": abandoned,
        "spent_s": spent_s,
        "added_ms": max(0, after["max_ms"] - before["max_ms"]),
        "failed": after["failed"],
    }


def retry_until_in(operation: str, scene: Scene) -> Figures:
    result = storm(scene, operation, patience="2s", retry=f"{RETRY_S}s")
    cpu_s = cpu_seconds(scene.cluster.members[0].process.pid)
    return {"failed": result["failed"], "all_in_s": result["seconds"], "member_cpu_s": cpu_s}


def longest_waits(scene: Scene, seconds: float) -> dict[str, Figures]:
    with ThreadPoolExecutor(len(BYSTANDERS)) as pool:
        runs = {one: pool.submit(load, scene, one, seconds=seconds, **BYSTANDERS[one]) for one in BYSTANDERS}
    return {name: run.result() for name, run in runs.items()}


def flood_beside_others(operation: str, scene: Scene) -> Figures:
    """The flood has the address of the others. Its handshakes end in a call that is refused."""
    quiet = longest_waits(scene, FLOOD_S / 2)
    settings = {"callers": scene.sized(200), "seconds": FLOOD_S - 2, "login": f"flooder:{PASSWORD}"}
    with ThreadPoolExecutor(1) as pool:
        others = pool.submit(longest_waits, scene, FLOOD_S)
        time.sleep(1.5)  # they connect and log in
        flood = load(scene, operation, **settings)
    flooded = others.result()
    return {
        **{f"{name}_ms": max(0, flooded[name]["max_ms"] - quiet[name]["max_ms"]) for name in BYSTANDERS},
        "failed": sum(one["failed"] for one in flooded.values()),
        "flood_rate": flood["rate"],
    }


def come_and_go(seconds: float, scene: Scene) -> Figures:
    """Compare the member's own memory in the last quarter with that in the second."""
    start(scene, "--auto-compaction-retention=1m")
    scene.load("fill", count=STORE["keys"], **STORE)
    seconds, samples = scene.sized(math.ceil(seconds)), []
    with ThreadPoolExecutor(1) as pool:
        visits = pool.submit(load, scene, "visit", seconds=seconds, rate=VISITS_PER_S, callers=8, **STORE)
        while not wait([visits], seconds / 120).done:
            samples.append(memory_bytes(scene.cluster.members[0].process.pid)["own"] / MIB)
    quarters = [median(samples[len(samples) * one // 4 : len(samples) * (one + 1) // 4]) for one in range(4)]
    return {
        "growth_mib": max(0, quarters[3] - quarters[1]),
        "own_mib": quarters[3],
        "quarters_mib": quarters,
        "peak_mib": max(samples),
        "clients": visits.result()["count"],
        "failed": visits.result()["failed"],
    }


AFTER_STORM = (
    Limit("spent_s", "CPU time in the ten seconds after the storm, s", 1, noise=1),
    Limit("added_ms", "added wait of a new client after them, ms", 100, noise=100),
    FAILED,
)
RETRIES = (
    Limit("failed", f"clients that are not in after {RETRY_S} s", 0),
    Limit("all_in_s", "until all are in, s", None, noise=10, ratio=1.5),
)
FLOOD = (
    *(Limit(f"{name}_ms", f"added wait of another's {name}, ms", 100, noise=100) for name in BYSTANDERS),
    FAILED,
)
SHORT_LIVED = Incident(
    "short_lived_clients",
    f"{VISITS_PER_S} TLS clients per second put, watch, probe, or leave in the handshake; 2 MB of keys",
    None,
    partial(come_and_go, 60),
    (
        Limit("growth_mib", "growth of own memory, second to last quarter, MiB", 5, noise=5),
        Limit("own_mib", "own memory in the last quarter, MiB", None, ratio=1),
        FAILED,
    ),
    has_tls=True,
)
# Each `partial(prepare)` equals no other, so that no incident inherits the backlog of a storm.
INCIDENTS = (
    *(
        Incident(name, text, partial(prepare), partial(run, operation), limits, has_tls=True)
        for operation, noun, prepare in (("login", "login", start_with_users), ("dial", "handshake", start))
        for name, text, run, limits in (
            (f"{noun}_storm", f"2,000 {noun}s at once, given up after 1 s", enter_after_storm, AFTER_STORM),
            (f"{noun}_retries", f"2,000 {noun}s at once, repeated after 2 s", retry_until_in, RETRIES),
        )
    ),
    *(
        Incident(
            f"{noun}_flood",
            f"one client keeps 200 {noun}s open",
            partial(start_with_users),
            partial(flood_beside_others, operation),
            FLOOD,
            has_tls=True,
        )
        for operation, noun in (("login", "login"), ("dial", "handshake"))
    ),
    SHORT_LIVED,
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--candidate", default="etcdpy", help="etcdpy, etcd, or the path of a server")
    parser.set_defaults(scale=1, directory=None)
    options = parser.parse_args()
    if options.minutes <= 0:
        parser.error("--minutes must be above 0")
    build_loadgen()
    incident = replace(SHORT_LIVED, run=partial(come_and_go, 60 * options.minutes))
    kinds = (candidate_kind(options.candidate), *tls_variants(reference_kind()))
    with ThreadPoolExecutor(len(kinds)) as pool:
        ours, *theirs = pool.map(lambda kind: run_group([incident], kind, options)[0], kinds)
    judged = judge(incident, ours, best_of(incident, *theirs))
    print(markdown([judged], 1))
    return 0 if all(row["verdict"] == PASSED for row in judged["rows"]) else 1


if __name__ == "__main__":
    sys.exit(main())
