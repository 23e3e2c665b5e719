"""Measures a second site: its cost for writes, a switchover and the way back, and a failover. Needs root.

    python -m benchmarks.second_site [--keys 200000] [--save second_site]

Three voters and three replicas run in network namespaces, with TLS, a login and 500 leases. A round trip
between the sites takes 40 ms. The exit code is 1 if the distance or a cut link raises the median latency of a
put by 10%, if a switchover pauses a writer for over 2 s, or if a failover takes over a minute.
"""

import argparse
import tempfile
from pathlib import Path

from tests.cluster.two_sites import play

from .tools import machine, report

LATENCY_RATIO_MAX = 1.1
WAIT_S_MAX = 2
FAILOVER_S_MAX = 60


def main() -> int:
    """Play the steps of the manual, and judge their timings."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--directory", type=Path)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--save")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        figures = play(Path(name).resolve(), keys=options.keys, leases=500, puts=400)
    rounded = {name: round(value, 2) for name, value in figures.items()}
    report({"machine": machine(), "keys": options.keys, **rounded}, options.save)
    return (
        max(figures["put_far_ms"], figures["put_cut_ms"]) >= LATENCY_RATIO_MAX * figures["put_near_ms"]
        or figures["switchover_longest_wait_s"] > WAIT_S_MAX
        or figures["failover_s"] > FAILOVER_S_MAX
    )


if __name__ == "__main__":
    raise SystemExit(main())
