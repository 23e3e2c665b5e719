"""Measures `etcdpyctl top`, and fails if it misses a target.

    python -m benchmarks.top [flood] [throughput] [memory] [kubernetes] [--save top]

flood       Three members have 199 clients at a steady rate, and one that floods a member with reads, writes
            or large lists. `top` must name that one and its prefix within five seconds, and its rates must
            be within 5 % of those of the clients.
throughput  One member at full load, in turns with and without a `top` that refreshes. It may lose 10 %.
memory      A member's growth from a million different prefixes, and the tables' size after a million
            different addresses. Each may be 5 MiB.
kubernetes  Lists the prefixes of a real control plane. It runs in a network namespace, and only on request.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from etcdpy.api.rpc.grpc.request_keys import PREFIX_BYTES_MAX, Prefixes
from etcdpy.api.rpc.grpc.traffic_tables import Tables
from etcdpy.client import Client, prefix
from etcdpy.operations.top_report import count_rpc
from etcdpy.proto.top_pb2 import TopRequest
from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster
from tests.support.server import Server

from .cluster import MEMBERS, SecureCluster
from .control_plane.kubernetes import ControlPlane, install
from .tools import build_loadgen, cpu_seconds, machine, memory_bytes, report, run_loadgen

if TYPE_CHECKING:
    from collections.abc import Iterator

SECONDS_MAX, ERROR_MAX, LOSS_MAX, MIB_MAX = 5, 0.05, 0.1, 5
MILLION = 1_000_000
QUIET_CLIENTS = (67, 66, 66)
LIST_KEYS = 1000
FLOODS = {"sget": 500, "bare-put": 500, "bare-list": 50}  # with their concurrent calls
FULL_LOADS: dict[str, dict[str, Any]] = {
    "sget": {"seconds": 2},
    "put": {"seconds": 2},
    "txn": {"seconds": 2},
    "keepalive": {"seconds": 2},
    "watch": {"count": 5000, "watchers": 100},
}
LOGIN_FLAGS = ("--bcrypt-cost=4",)


def run_top(*flags: str) -> dict[str, Any]:
    command = [str(Path(sys.executable).with_name("etcdpyctl")), "top", "-wjson", *flags]
    return dict(json.loads(subprocess.check_output(command)))


def flood(directory: Path, _rounds: int) -> Iterator[tuple[str, dict[str, Any], bool]]:
    with MixedCluster(directory, [candidate_kind("etcdpy")] * MEMBERS, LOGIN_FLAGS) as cluster:
        first = cluster.members[0].endpoint
        run_loadgen(first, "fill", prefix="/flood/keys/", keys=LIST_KEYS, count=LIST_KEYS, value=1000)
        with Client(first) as client:
            for user in ("root", "quiet", "flood"):
                client.role_add(user)
                client.role_grant_permission(user, "readwrite", prefix(f"/{user}/"))
                client.user_add(user, user)
                client.user_grant_role(user, user)
            client.auth_enable()
        for operation, callers in FLOODS.items():
            figures = _one_flood(cluster, operation, callers)
            is_right = figures["named"] == ["flood", "/flood/keys/"] and figures["seconds"] <= SECONDS_MAX
            is_close = max(abs(figures["flood_error"]), abs(figures["quiet_error"])) <= ERROR_MAX
            yield operation, figures, is_right and is_close


def _one_flood(cluster: MixedCluster, operation: str, callers: int) -> dict[str, Any]:
    def load(number: int, user: str, operation: str, **settings: float) -> Path:
        samples = cluster.directory / f"{user}-{number}"
        names = {"user": f"{user}:{user}", "prefix": f"/{user}/keys/", "samples": str(samples)}
        run_loadgen(cluster.members[number].endpoint, operation, **names, **settings)
        return samples

    with ThreadPoolExecutor(MEMBERS + 1) as threads:
        quiet = [
            threads.submit(
                load, number, "quiet", "get", seconds=18, connections=count, callers=count, rate=5 * count
            )
            for number, count in enumerate(QUIET_CLIENTS)
        ]
        time.sleep(5)  # they log in one after the other, which would take long beside the flood
        flooding = threads.submit(
            load, 1, "flood", operation, seconds=11, connections=1, callers=callers, keys=LIST_KEYS
        )
        time.sleep(2)
        began = time.time_ns() / 1e9
        found = run_top(f"--endpoints={cluster.members[0].endpoint}", "--user=root:root")
        ended = time.time_ns() / 1e9
    rates = {row["user"]: row["requests_per_second"] for row in found["users"]}
    # The members have counted until just before the command ended.
    window = (ended - found["members"][1]["seconds"], ended)
    flood_rate = _rate(flooding.result(), *window)
    quiet_rate = sum(_rate(future.result(), *window) for future in quiet)
    heaviest = found["connections"][0]
    return {
        "named": [heaviest["user"], heaviest["prefix"]],
        "seconds": round(ended - began, 2),
        "requests_per_second": round(flood_rate),
        "sent_mb_per_second": round(heaviest["sent_bytes_per_second"] / 1e6, 1),
        "flood_error": round(rates["flood"] / flood_rate - 1, 4),
        "quiet_error": round(rates.get("quiet", 0) / quiet_rate - 1, 4),
    }


def _rate(samples: Path, first_s: float, last_s: float) -> float:
    """Return the rate of the calls that a client has started between two times."""
    starts = (int(line.split()[0]) / 1e9 for line in samples.read_text().splitlines())
    return sum(first_s <= start < last_s for start in starts) / (last_s - first_s)


@contextmanager
def counting(server: Server, depth: int = 2, duration_ms: int = 2000) -> Iterator[None]:
    """Send one Count RPC after the other, as `top` does on a terminal."""

    def repeat() -> None:
        while not done.is_set():
            client.call(count_rpc(), TopRequest(duration_ms=duration_ms, depth=depth, separator=b"/"))

    done = threading.Event()
    with Client(server.endpoint, timeout=duration_ms / 1000 + 30) as client, ThreadPoolExecutor(1) as threads:
        repeating = threads.submit(repeat)
        try:
            yield
        finally:
            done.set()
        repeating.result()


def throughput(directory: Path, rounds: int) -> Iterator[tuple[str, dict[str, Any], bool]]:
    with Server(candidate_kind("etcdpy"), directory) as server:
        run_loadgen(server.endpoint, "fill")
        for operation, settings in FULL_LOADS.items():
            rate_ratios, cpu_ratios = [], []
            for number in range(rounds):
                rates, costs = {}, {}
                for is_counted in (True, False) if number % 2 else (False, True):
                    with counting(server) if is_counted else nullcontext():
                        before = cpu_seconds(server.pid)
                        load = run_loadgen(server.endpoint, operation, **settings)
                        costs[is_counted] = (cpu_seconds(server.pid) - before) / load.operations
                    rates[is_counted] = load.rate
                rate_ratios.append(rates[True] / rates[False])
                cpu_ratios.append(costs[True] / costs[False])
            figures = {
                "rate_ratio": round(median(rate_ratios), 3),
                "rate_ratio_range": [round(min(rate_ratios), 3), round(max(rate_ratios), 3)],
                "cpu_ratio": round(median(cpu_ratios), 3),
            }
            yield operation, figures, median(rate_ratios) >= 1 - LOSS_MAX


def memory(directory: Path, _rounds: int) -> Iterator[tuple[str, dict[str, Any], bool]]:
    tables = Tables(Prefixes(b"/", 2))
    tracemalloc.start()
    for number in range(MILLION):
        names = (f"{number:0256}", f"[2001:db8::{number >> 16:x}:{number & 0xFFFF:x}]:40000", "Put")
        tables.flow(*names, b"%0*d" % (PREFIX_BYTES_MAX, number)).requests += 1
    mib = tracemalloc.get_traced_memory()[1] / 2**20
    tracemalloc.stop()
    yield "addresses, users and prefixes", {"tables_peak_mib": round(mib, 2)}, mib < MIB_MAX
    spread = {"keys": MILLION, "namespaces": MILLION}
    with Server(candidate_kind("etcdpy"), directory) as server:
        before = cpu_seconds(server.pid)
        plain = run_loadgen(server.endpoint, "sget", count=MILLION // 5, **spread)
        plain_cost = (cpu_seconds(server.pid) - before) / plain.operations
        own_bytes = memory_bytes(server.pid)["own"]
        with counting(server, depth=3, duration_ms=round(1500 * MILLION / plain.rate)):
            before = cpu_seconds(server.pid)
            run_loadgen(server.endpoint, "sget", count=MILLION, **spread)
            cpu_ratio = (cpu_seconds(server.pid) - before) / MILLION / plain_cost
            mib = (memory_bytes(server.pid)["own"] - own_bytes) / 2**20
    yield "prefixes", {"member_growth_mib": round(mib, 2), "cpu_ratio": round(cpu_ratio, 3)}, mib < MIB_MAX


def kubernetes(directory: Path, _rounds: int) -> Iterator[tuple[str, dict[str, Any], bool]]:
    cluster = SecureCluster(directory, [candidate_kind("etcdpy")] * MEMBERS)
    cluster.flags += ("--client-cert-auth", f"--trusted-ca-file={cluster.authority.ca}")
    with cluster, closing(ControlPlane(cluster)) as plane, ThreadPoolExecutor(1) as threads:
        plane.start()
        plane.add_nodes(5)
        endpoints = ",".join(member.url for member in cluster.members)
        counted = threads.submit(run_top, f"--endpoints={endpoints}", "--duration=15s", "--rows=250")
        time.sleep(2)
        plane.roll_out(100)
        found = counted.result()
    prefixes = [row["prefix"] for row in found["prefixes"]]
    figures = {"users": [row["user"] for row in found["users"]], "prefixes": prefixes}
    yield "rollout", figures, prefixes[0] == "/registry/pods/"


CASES = {case.__name__: case for case in (flood, throughput, memory, kubernetes)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("cases", nargs="*", default=["flood", "throughput", "memory"])
    parser.add_argument("--rounds", type=int, default=5, help="of the case `throughput`")
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    build_loadgen()
    if "kubernetes" in options.cases and not options.in_namespace:
        install()
        unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
        os.execvp(
            "unshare", [*unshare, sys.executable, "-m", "benchmarks.top", *sys.argv[1:], "--in-namespace"]
        )
    if options.in_namespace:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    result: dict[str, object] = {"machine": machine()}
    missed = []
    for case in options.cases:
        with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory:
            for name, figures, is_met in CASES[case](Path(directory), options.rounds):
                result[f"{case}: {name}"] = figures
                print(f"{case}: {name}: {json.dumps(figures)}", file=sys.stderr, flush=True)
                missed += [] if is_met else [f"{case}: {name}"]
    report(result, options.save)
    if missed:
        raise SystemExit(f"missed the target: {', '.join(missed)}")


if __name__ == "__main__":
    main()
