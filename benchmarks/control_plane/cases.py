"""The loads. Each runs on a new cluster, and yields the figures of its phases."""

import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event
from typing import TYPE_CHECKING, Any

from benchmarks.cluster import SecureCluster, process_ids
from benchmarks.tools import (
    device_written_bytes,
    loadgen_result,
    memory_bytes,
    servers_cpu_seconds,
    written_bytes,
)
from tests.support.scrape import Scrape

from .kubernetes import ControlPlane

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.quorum import MixedCluster

    Figures = dict[str, float]
    Phases = Iterator[tuple[str, Figures]]

MIB = 1 << 20
# Longer than a member puts off a flush, so that a phase does not pay for the one before it.
SETTLE_S = 3
SAMPLE_S = 0.5
HISTOGRAM = "etcd_request_duration_seconds"


def idle(cluster: MixedCluster, options: Namespace) -> Phases:
    time.sleep(SETTLE_S)
    with _usage(cluster) as figures:
        time.sleep(options.seconds)
    yield "idle", figures


def writes(cluster: MixedCluster, options: Namespace) -> Phases:
    leader = cluster.leader()
    time.sleep(SETTLE_S)
    with _usage(cluster) as figures:
        result = _load(cluster, [leader], "put", callers=4, rate=20, count=round(20 * options.seconds))
    yield "20 writes a second", figures | _calls(result)


def puts(cluster: MixedCluster, options: Namespace) -> Phases:
    result = _load(cluster, [cluster.leader()], "put", callers=1, seconds=options.seconds)
    yield "single Puts", {"rate": result["rate"]} | _calls(result)


def replay(cluster: MixedCluster, options: Namespace) -> Phases:
    nodes, members = options.replay_nodes, cluster.members
    if failure := _load(cluster, [cluster.leader()], "populate", keys=nodes, callers=16).get("first_failure"):
        raise RuntimeError(f"the objects were not created: {failure}")
    time.sleep(SETTLE_S)
    servers = process_ids(cluster)
    with _usage(cluster) as figures:
        settings = {"keys": nodes, "seconds": options.seconds, "servers": ",".join(map(str, servers))}
        result = _load(cluster, members, "replay", callers=1000, **settings)
    figures["cpu_s"] = servers_cpu_seconds(servers) - result["server_cpu_start_s"]
    figures["client_cpu_s"] = result["client_cpu_s"]
    yield "replay", figures | _calls(result) | result["replay"]


def rollout(cluster: SecureCluster, options: Namespace) -> Phases:
    with closing(ControlPlane(cluster)) as plane:
        plane.start()
        plane.add_nodes(options.nodes)
        for name, run in (
            ("rollout", lambda: plane.roll_out(options.pods)),
            ("quiet period", lambda: time.sleep(options.seconds)),
            ("API server's restart", plane.start_api_server),
        ):
            time.sleep(SETTLE_S)
            # A new API server counts from zero.
            before = Scrape() if run == plane.start_api_server else plane.store_latencies()
            with _usage(cluster) as figures:
                run()
            yield name, figures | store_latency(before, plane.store_latencies())


CASES = {case.__name__: case for case in (idle, writes, puts, rollout, replay)}


def store_latency(before: Scrape, after: Scrape) -> Figures:
    """Return the requests between two readings, their mean, and the end of the bucket with their p99."""
    added: Counter[tuple[str, float]] = Counter()
    for (name, labels), value in after.values.items():
        bound = float(dict(labels).get("le", 0))
        added[name.removeprefix(HISTOGRAM), bound] += value - before.values.get((name, labels), 0)
    if not (count := added["_count", 0]):
        return {"requests": 0}
    p99_s = min(bound for (part, bound), seen in added.items() if part == "_bucket" and seen >= 0.99 * count)
    return {"requests": count, "mean_ms": 1000 * added["_sum", 0] / count, "p99_below_ms": 1000 * p99_s}


@contextmanager
def _usage(cluster: MixedCluster) -> Iterator[Figures]:
    """Measure what all members together use during the block. `own_mib` is their memory at its end."""
    servers, figures, ended = process_ids(cluster), {}, Event()

    def own_mib() -> float:
        return sum(memory_bytes(pid)["own"] for pid in servers) / MIB

    def own_peak_mib() -> float:
        peak = own_mib()
        while not ended.wait(SAMPLE_S):
            peak = max(peak, own_mib())
        return peak

    def term() -> int:
        return max(cluster.status(member).raftTerm for member in cluster.members)

    def counters() -> Figures:
        cpu_s, written = servers_cpu_seconds(servers), sum(map(written_bytes, servers))
        found = {"took_s": time.monotonic(), "cpu_s": cpu_s, "written_mib": written / MIB}
        if (on_device := device_written_bytes(cluster.directory)) is not None:
            found["device_mib"] = on_device / MIB
        return found

    os.sync()  # the device must not count what earlier runs have left in the page cache
    first_term, before = term(), counters()
    with ThreadPoolExecutor(1) as pool:
        peak = pool.submit(own_peak_mib)
        try:
            yield figures
        finally:
            ended.set()
    figures |= {name: value - before[name] for name, value in counters().items()}
    figures["own_mib"] = own_mib()
    figures["own_peak_mib"] = max(peak.result(), figures["own_mib"])
    figures["elections"] = term() - first_term


def _load(
    cluster: MixedCluster, members: list[ClusterMember], operation: str, **settings: Any
) -> dict[str, Any]:
    endpoints = [member.endpoint for member in members]
    if isinstance(cluster, SecureCluster):
        endpoints, client = [cluster.tls_url(member) for member in members], cluster.authority.client()
        settings |= {"cert": client.cert, "key": client.key}
    result = loadgen_result(",".join(endpoints), operation, connections=1, **settings)
    if "first_failure" in result:
        print(f"{operation}: {result['first_failure']}", flush=True)
    return result


def _calls(result: dict[str, Any]) -> Figures:
    return {name: result[name] for name in ("p50_ms", "p99_ms", "failed")}
