"""Measures a second site: its cost for writes, a switchover, a failover, and the ways back. Needs root.

    python -m benchmarks.second_site [--keys 200000] [--save second_site]

Three voters and three replicas run in network namespaces, with TLS, a login, a backup and 500 leases. A round
trip between the sites takes 40 ms. The exit code is 1 if the distance or a cut link raises the median latency
of a put by 10%, if a switchover pauses a writer for over 2 s, or if a failover takes over 30 s.
"""

import argparse
import statistics
import tempfile
import time
from functools import partial
from pathlib import Path

from tests.cluster import site_moves as moves
from tests.cluster.two_sites import SECONDS_MAX, TwoSites

from .tools import machine, report

LATENCY_RATIO_MAX = 1.1
WAIT_S_MAX = 2
FAILOVER_S_MAX = 30
PUTS_PER_TURN = 200
PUT_PAUSE_S = 0.01
LOST_WRITES = 5000


def measure_puts(sites: TwoSites) -> dict[str, float]:
    """Write at the leader with each state of the link, in turns."""
    links = {"near": partial(sites.repair_links, 0), "far": sites.repair_links, "cut": sites.cut_link}
    latencies_ms: dict[str, list[float]] = {name: [] for name in links}
    with sites.connect(sites.leader(), timeout=SECONDS_MAX) as client:
        for name, set_link in [*links.items()] * 2:
            set_link()
            if name == "near":
                sites.wait_until_serving(*sites.second)
            for _ in range(PUTS_PER_TURN):
                began_at = time.perf_counter()
                client.put("latency", "v")
                latencies_ms[name].append(1000 * (time.perf_counter() - began_at))
                time.sleep(PUT_PAUSE_S)
    sites.repair_links()
    sites.wait_until_serving(*sites.second)
    return {f"put_{name}_ms": statistics.median(values) for name, values in latencies_ms.items()}


def play(sites: TwoSites, keys: int) -> dict[str, float]:
    """Play the steps of the manual."""
    sites.found(keys=keys, leases=500)
    began_at = time.monotonic()
    moves.add_replicas(sites, sites.second)
    figures = {"join_s": time.monotonic() - began_at}
    figures |= measure_puts(sites)
    figures |= moves.switch_over_and_back(sites)
    holder = sites.leader()
    lost = moves.lose_link_and_power(sites, LOST_WRITES)
    figures |= moves.fail_over(sites)
    return figures | moves.come_back(sites, lost, holder)


def main() -> int:
    """Print the timings, and judge them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--directory", type=Path)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--save")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as name, TwoSites(Path(name).resolve()) as sites:
        figures = play(sites, options.keys)
    rounded = {name: round(value, 2) for name, value in figures.items()}
    report({"machine": machine(), "keys": options.keys, **rounded}, options.save)
    return (
        max(figures["put_far_ms"], figures["put_cut_ms"]) >= LATENCY_RATIO_MAX * figures["put_near_ms"]
        or figures["switchover_longest_wait_s"] > WAIT_S_MAX
        or figures["failover_s"] > FAILOVER_S_MAX
    )


if __name__ == "__main__":
    raise SystemExit(main())
