"""Measures three members of etcdpy and of etcd under the loads of Kubernetes, in alternating rounds.

    idle      no clients
    writes    20 Puts a second
    puts      one caller that puts as fast as it can
    rollout   a real control plane: a rollout, a quiet period, and a restart of the API server
    replay    the writes, watchers, compactions and one relist of a cluster with --replay-nodes

The rollout runs kube-apiserver with mutual TLS, the scheduler, the controller manager, and kwok for the
nodes. It needs `unshare` and `ip`, and its first run installs these programs with micromamba and Go. Its
latencies come from the API server's histogram, so the p99 is the end of a bucket.

The replay sends guarded updates to all members on a fixed schedule. For 5,000 nodes, each second has 500
leases of 500 bytes, 23 nodes of 55 KB and 12 pods of 10 to 20 KB. Each member has a watcher for each
resource. A write fails if it has not begun 30 s after the schedule's end, and the p99 is then a lower bound.
An event is missed if it is that late, or has the wrong previous value. 30,000 nodes need 10 GB of disk.

Figures are sums over the members, and medians of the rounds. `own_mib` is the memory without the page cache
at the end of a phase. `written_mib` is from /proc, which counts a whole folio for each changed page.
`device_mib` is what the disk has received from all programs.

With --baseline, an earlier etcdpy runs as a third server. Its wanted ratios are those to release 0.4.0.
The exit code is 1 if a run has ended with an error, or etcdpy had a failure, a missed event or an election.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import traceback
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from benchmarks.cluster import MEMBERS, SecureCluster, tls_variants
from benchmarks.store_files import FLAGS
from benchmarks.tools import build_loadgen, machine, save
from tests.support.programs import Kind, candidate_kind, reference_kind
from tests.support.quorum import MixedCluster

from .cases import CASES
from .kubernetes import install

if TYPE_CHECKING:
    from collections.abc import Iterator

# Counts that must be zero. They are summed over the rounds, because a median would hide them.
FAULTS = ("failed", "failed_maintenance", "missed_events", "elections")
OURS, BASELINE = "etcdpy", "etcdpy-baseline"
# The wanted ratios to etcd. For a rate, more is better.
TARGETS = {
    ("idle", "cpu_s"): 0.5,
    ("20 writes a second", "cpu_s"): 0.6,
    ("quiet period", "device_mib"): 0.7,
    ("replay", "cpu_s"): 0.5,
    ("replay", "own_mib"): 1,
    ("replay", "own_peak_mib"): 1,
    ("replay", "p99_ms"): 1,
    ("single Puts", "rate"): 1.4,
}
# The wanted ratios to release 0.4.0.
BASELINE_TARGETS = {
    ("idle", "cpu_s"): 0.65,
    ("20 writes a second", "cpu_s"): 0.75,
    ("rollout", "cpu_s"): 0.85,
    ("rollout", "mean_ms"): 1,
    ("quiet period", "mean_ms"): 1,
}
KUBEADM_FLAGS = ("--snapshot-count=10000", "--watch-progress-notify-interval=5s")


def main() -> int:
    options = _options()
    is_named = options.candidate in ("etcdpy", "etcd")
    command = candidate_kind(options.candidate).command if is_named else _installed(options.candidate)
    ours = [
        Kind(OURS, command),
        *([Kind(BASELINE, _installed(options.baseline))] if options.baseline else []),
    ]
    reference = Kind("reference", _installed(options.reference)) if options.reference else reference_kind()
    build_loadgen()
    if "rollout" in options.cases and not options.in_namespace:
        install()
        unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
        os.execvp("unshare", [*unshare, sys.executable, "-m", __package__, *sys.argv[1:], "--in-namespace"])
    if options.in_namespace:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    samples: list[dict[str, Any]] = []
    has_failed = False
    for number in range(options.rounds):
        for case in options.cases:
            has_tls = options.tls or case == "rollout"
            kinds = [*ours, *(tls_variants(reference) if has_tls else [reference])]
            first = number % len(kinds)
            for kind in kinds[first:] + kinds[:first]:
                try:
                    for sample in _run(case, kind, options, has_tls=has_tls):
                        samples.append(sample)
                        print(f"round {number + 1}: {json.dumps(sample)}", file=sys.stderr, flush=True)
                except Exception:  # noqa: BLE001  # it is reported, and the other runs still count
                    traceback.print_exc()
                    has_failed = True
    print(table(samples))
    if options.save:
        sizes = {name: getattr(options, name) for name in ("seconds", "pods", "nodes", "replay_nodes", "tls")}
        save(options.save, {"machine": machine(), **sizes, "samples": samples})
    faults = (one["figures"].get(name) for one in samples if one["server"] == OURS for name in FAULTS)
    return 1 if has_failed or any(faults) else 0


def _installed(program: str) -> tuple[str, ...]:
    """Return the command of another installation. With PYTHONPATH, it would run this checkout instead."""
    return ("env", "-u", "PYTHONPATH", os.path.abspath(shutil.which(program) or program))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=f"python -m {__package__}", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("cases", nargs="*", metavar="CASE", default=list(CASES), help="default: all")
    add("--rounds", type=int, default=3, help="rounds, each with new servers (%(default)s)")
    add("--seconds", type=float, default=30, help="of each case, and of the quiet period (%(default)s)")
    add("--pods", type=int, default=1000, help="of the rollout (%(default)s)")
    add("--nodes", type=int, default=200, help="of the rollout (%(default)s)")
    add("--replay-nodes", type=int, default=5000, help="of the replay (%(default)s)")
    add("--tls", action="store_true", help="use mutual TLS in all cases, not only in the rollout")
    add("--candidate", metavar="PATH", default="etcdpy", help="a server to run instead of this etcdpy")
    add("--reference", metavar="PATH", help="a server to run instead of etcd, such as another etcdpy")
    add("--baseline", metavar="PATH", help="an earlier etcdpy to run as a third server")
    add("--directory", type=Path, help="directory for the data")
    add("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    add("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := sorted(set(options.cases) - set(CASES)):
        parser.error(f"unknown cases: {', '.join(unknown)}")
    if min(options.rounds, options.seconds, options.pods, options.nodes) < 1 or options.replay_nodes < 100:
        parser.error("--replay-nodes must be at least 100, and the other numbers at least 1")
    for program in {options.candidate, options.reference, options.baseline} - {None, "etcdpy", "etcd"}:
        if not shutil.which(program):
            parser.error(f"{program} is not a program")
    return options


def _run(case: str, kind: Kind, options: argparse.Namespace, *, has_tls: bool) -> Iterator[dict[str, Any]]:
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-", dir=options.directory) as name:
        cluster_type = SecureCluster if has_tls else MixedCluster
        cluster = cluster_type(Path(name).absolute(), [kind] * MEMBERS, (*FLAGS, *KUBEADM_FLAGS))
        if isinstance(cluster, SecureCluster):
            cluster.flags += ("--client-cert-auth", f"--trusted-ca-file={cluster.authority.ca}")
        with cluster:
            cluster.leader()
            for phase, figures in CASES[case](cluster, options):
                rounded = {figure: round(value, 4) for figure, value in figures.items()}
                yield {"phase": phase, "server": kind.name, "figures": rounded}


def table(samples: list[dict[str, Any]]) -> str:
    """Return the medians as Markdown. If etcd has run in two ways, the better median of each row counts."""
    rows: dict[tuple[str, str], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for sample in samples:
        for figure, value in sample["figures"].items():
            rows[sample["phase"], figure][sample["server"]].append(value)
    has_baseline = any(sample["server"] == BASELINE for sample in samples)
    columns = ["etcdpy", "reference", "ratio", "wanted", *(["baseline", "ratio", "wanted"] * has_baseline)]
    lines = [f"| phase | figure | {' | '.join(columns)} |", f"|---|---|{'--:|' * len(columns)}"]
    for (phase, figure), servers in rows.items():
        values = {server: (sum if figure in FAULTS else median)(found) for server, found in servers.items()}
        ours, baseline = values.pop(OURS, None), values.pop(BASELINE, None)
        theirs = (max if figure == "rate" else min)(values.values(), default=None)
        cells = [ours, theirs, _ratio(ours, theirs), TARGETS.get((phase, figure))]
        if has_baseline:
            cells += [baseline, _ratio(ours, baseline), BASELINE_TARGETS.get((phase, figure))]
        lines.append(f"| {' | '.join((phase, figure, *map(_cell, cells)))} |")
    return "\n".join(lines)


def _ratio(ours: float | None, theirs: float | None) -> float | None:
    return ours / theirs if ours is not None and theirs else None


def _cell(value: float | None) -> str:
    return "" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


if __name__ == "__main__":
    sys.exit(main())
