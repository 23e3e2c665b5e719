"""Measures `etcdpyctl top`, and fails if it misses a target.

    python -m benchmarks.top [CASE...] [--candidate PROGRAM] [--save top]

flood       Three members have 199 clients at a steady rate, and one that floods a member with reads, writes
            or large lists. `top` must name that one and its prefix within five seconds, and its rates must
            be within 5 % of those of the clients.
throughput  One member at full load, with and without `top` in turns of half a second, so that a drift of the
            machine's speed affects both alike. It may lose 10 %.
memory      How much more a member grows with `top` than without it, from reads of a million keys with
            different prefixes. That may be 5 MiB.
addresses   The tables' size after a million different addresses, users and prefixes. They are put in
            directly, because a million connections would take too long. It may be 5 MiB.
kubernetes  Lists the prefixes of a real control plane. It runs in a network namespace, and only on request.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
import tracemalloc
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from statistics import mean, stdev
from typing import TYPE_CHECKING, Any

from etcdpy.api.rpc.grpc.request_keys import PREFIX_BYTES_MAX, Prefixes
from etcdpy.api.rpc.grpc.traffic_tables import Tables
from etcdpy.client import Client, prefix
from etcdpy.commands.ctl.top import COUNT
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster
from tests.support.server import Server

from .cluster import MEMBERS, SecureCluster
from .control_plane.kubernetes import ControlPlane, install
from .tools import build_loadgen, machine, memory_bytes, report, run_loadgen

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

SECONDS_MAX, ERROR_MAX, LOSS_MAX, MIB_MAX = 5, 0.05, 0.1, 5
MILLION = 1_000_000
QUIET_CLIENTS = (67, 66, 66)
LIST_KEYS = 1000
FLOODS = {"sget": 500, "bare-put": 500, "bare-list": 50}  # with their concurrent calls
REQUESTS, EVENTS = "grpc_server_msg_received_total", "etcd_debugging_mvcc_events_total"
FULL_LOADS = {"sget": REQUESTS, "put": REQUESTS, "txn": REQUESTS, "keepalive": REQUESTS, "watch": EVENTS}
LOAD_S, TURN_S = 26, 0.5
WATCHERS = 100
LOGIN_FLAGS = ("--bcrypt-cost=4",)


def run_top(*flags: str) -> dict[str, Any]:
    command = [str(Path(sys.executable).with_name("etcdpyctl")), "top", "-wjson", *flags]
    return dict(json.loads(subprocess.check_output(command)))


def flood(directory: Path, kind: Kind) -> Iterator[tuple[str, dict[str, Any], bool]]:
    with MixedCluster(directory, [kind] * MEMBERS, LOGIN_FLAGS) as cluster:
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


def _count(client: Client, seconds: float, depth: int = 2) -> TopResponse:
    """Send the RPC of one report."""
    request = TopRequest(duration_ms=round(1000 * seconds), depth=depth, separator=b"/")
    return client.call(COUNT, request, timeout=seconds + 30)


def throughput(directory: Path, kind: Kind) -> Iterator[tuple[str, dict[str, Any], bool]]:
    for operation, metric in FULL_LOADS.items():
        with (
            Server(kind, directory / operation) as server,
            Client(server.endpoint) as client,
            ThreadPoolExecutor(1) as threads,
        ):
            run_loadgen(server.endpoint, "fill")
            settings: dict[str, float] = {"seconds": LOAD_S}
            if operation == "watch":  # this load cannot end by the clock
                trial = run_loadgen(server.endpoint, operation, count=3000, watchers=WATCHERS)
                settings = {"count": round(LOAD_S * trial.rate / WATCHERS), "watchers": WATCHERS}
            load = threads.submit(run_loadgen, server.endpoint, operation, **settings)
            time.sleep(1)
            ratios = []
            while not load.done():
                before, first, second, after = (
                    _turn(server, client if is_counted else None, metric)
                    for is_counted in (False, True, True, False)
                )
                ratios.append((first + second) / (before + after or 1))
            del ratios[-2:]  # the load has ended in one of these rounds
        figures = {
            "rate": round(load.result().rate),
            "rate_ratio": round(mean(ratios), 3),
            "standard_error": round(stdev(ratios) / len(ratios) ** 0.5, 3),
            "rounds": len(ratios),
        }
        yield operation, figures, mean(ratios) >= 1 - LOSS_MAX


def _turn(server: Server, counting: Client | None, metric: str) -> float:
    """Return the rate of a metric during one turn, in which `counting` runs `top`."""
    first_value, began = _read_metric(server, metric), time.monotonic()
    if counting is None:
        time.sleep(TURN_S)
    else:
        _count(counting, TURN_S)
    return (_read_metric(server, metric) - first_value) / (time.monotonic() - began)


def _read_metric(server: Server, metric: str) -> float:
    with urllib.request.urlopen(f"http://{server.endpoint}/metrics", timeout=30) as response:
        lines = response.read().decode().splitlines()
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(metric))


def memory(directory: Path, kind: Kind) -> Iterator[tuple[str, dict[str, Any], bool]]:
    plain = _growth(Server(kind, directory / "plain"), 0)
    counted = _growth(Server(kind, directory / "counted"), 1.5 * plain["seconds"] + 2)
    mib = counted["growth_mib"] - plain["growth_mib"]
    figures = {"added_mib": round(mib, 2), "with_top": counted, "without_top": plain}
    yield "keys", figures, mib < MIB_MAX and counted["counted_reads"] == MILLION


def addresses(_directory: Path, _kind: Kind) -> Iterator[tuple[str, dict[str, Any], bool]]:
    tables = Tables(Prefixes(b"/", 2))
    tracemalloc.start()
    for number in range(MILLION):
        names = (f"{number:0256}", f"[2001:db8::{number >> 16:x}:{number & 0xFFFF:x}]:40000", "Put")
        tables.flow(*names, b"%0*d" % (PREFIX_BYTES_MAX, number)).requests += 1
    mib = tracemalloc.get_traced_memory()[1] / 2**20
    tracemalloc.stop()
    yield "tables", {"peak_mib": round(mib, 2)}, mib < MIB_MAX


def _growth(server: Server, count_s: float) -> dict[str, float]:
    """Return the peak of a member's growth from a million reads, which one report of `count_s` may cover."""
    with server, Client(server.endpoint) as client, ThreadPoolExecutor(2) as threads:
        run_loadgen(server.endpoint, "sget")  # the first connections and requests make any member grow
        first_bytes = peak_bytes = memory_bytes(server.pid)["own"]
        count = threads.submit(_count, client, count_s, 3) if count_s else threads.submit(TopResponse)
        time.sleep(0.5)
        spread = {"count": MILLION, "keys": MILLION, "namespaces": MILLION}
        load = threads.submit(run_loadgen, server.endpoint, "sget", **spread)
        is_running = True
        while is_running:
            time.sleep(0.1)
            is_running = not (load.done() and count.done())
            peak_bytes = max(peak_bytes, memory_bytes(server.pid)["own"])
    return {
        "growth_mib": round((peak_bytes - first_bytes) / 2**20, 2),
        "seconds": round(MILLION / load.result().rate, 1),
        "counted_reads": sum(row.requests for row in count.result().methods if row.method.endswith("Range")),
    }


def kubernetes(directory: Path, kind: Kind) -> Iterator[tuple[str, dict[str, Any], bool]]:
    cluster = SecureCluster(directory, [kind] * MEMBERS)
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


CASES = {case.__name__: case for case in (flood, throughput, memory, addresses, kubernetes)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("cases", nargs="*", default=["flood", "throughput", "memory", "addresses"])
    parser.add_argument("--candidate", default="etcdpy", help="the path of another build of the server")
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
            for name, figures, is_met in CASES[case](Path(directory), candidate_kind(options.candidate)):
                result[f"{case}: {name}"] = figures
                print(f"{case}: {name}: {json.dumps(figures)}", file=sys.stderr, flush=True)
                missed += [] if is_met else [f"{case}: {name}"]
    report(result, options.save)
    if missed:
        raise SystemExit(f"missed the target: {', '.join(missed)}")


if __name__ == "__main__":
    main()
