"""Compares clusters of three local members: etcdpy and etcd.

    python -m benchmarks.cluster [--rounds 3] [--scale 1.0] [--save cluster]

Both clusters run at the same time, and each case runs on them alternately. All calls go to the leader. The
CPU time is the sum of all three members. Because six members and the client share the machine, the CPU time
per call is more meaningful than the rate.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.pki import Authority
from tests.support.programs import Kind, candidate_kind, reference_kind
from tests.support.quorum import MixedCluster

from .table import markdown
from .tools import TLS, cpu_seconds, machine, run_loadgen, save, tls_flags

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.testing.cluster import ClusterMember

MEMBERS = 3
CASES = (
    ("Put, 1 caller", "put", 500, 1, 1),
    ("Put, 100 callers", "put", 8_000, 100, 10),
    ("Put, 1,000 callers", "put", 12_000, 1_000, 50),
    ("Range one key, linearizable, 100 callers", "get", 10_000, 100, 10),
    ("Range one key, linearizable, 1,000 callers", "get", 12_000, 1_000, 50),
    ("Lease keep-alive, 100 callers", "keepalive", 15_000, 100, 10),
    ("Put at a follower, 100 callers", "put", 8_000, 100, 10),
    ("Lease keep-alive at a follower, 100 callers", "keepalive", 15_000, 100, 10),
)
AT_FOLLOWER = " at a follower"

Sample = dict[str, float | None]


class SecureCluster(MixedCluster):
    """A cluster that uses TLS for clients, and TLS with client certificates between members."""

    def __init__(self, directory: Path, kinds: Sequence[Kind]) -> None:
        super().__init__(directory, kinds)
        self._authority = Authority(directory)
        for member in self.members:
            member.peer_scheme = "https"

    def _arguments(self, member: ClusterMember) -> list[str]:
        return [
            *super()._arguments(member),
            *tls_flags(self._authority, member.endpoint),
            *self._authority.peer_flags(self._authority.member(member.name)),
        ]


def measure(
    cluster: MixedCluster, operation: str, count: int, callers: int, connections: int, *, at_follower: bool
) -> Sample:
    """Run one case once on a cluster."""
    pids = [member.process.pid for member in cluster.members if member.process is not None]
    assert len(pids) == MEMBERS, "a member is not running"
    leader = cluster.leader()
    member = next(one for one in cluster.members if one is not leader) if at_follower else leader
    before = sum(map(cpu_seconds, pids))
    load = run_loadgen(
        (TLS if isinstance(cluster, SecureCluster) else "") + member.endpoint,
        operation,
        count=count,
        callers=callers,
        connections=connections,
        keys=10_000,
        prefix="/bench/keys/",
    )
    cpu = sum(map(cpu_seconds, pids)) - before
    return {
        "rate": round(load.rate, 1),
        "cpu_us": round(cpu / load.operations * 1e6, 2),
        "p50_ms": load.p50_ms,
        "p99_ms": load.p99_ms,
    }


def compare(
    kinds: tuple[Kind, Kind], directory: Path, rounds: int, scale: float, *, is_secure: bool
) -> list[dict[str, object]]:
    """Run all cases and return their samples."""
    results: list[dict[str, object]] = []
    cluster_type = SecureCluster if is_secure else MixedCluster
    reference = cluster_type(directory / "reference", [kinds[0]] * MEMBERS)
    candidate = cluster_type(directory / "candidate", [kinds[1]] * MEMBERS)
    with reference, candidate:
        clusters = ((kinds[0].name, reference), (kinds[1].name, candidate))
        for name, operation, count, callers, connections in CASES:
            samples: dict[str, list[Sample]] = {kind: [] for kind, _ in clusters}
            calls, at_follower = max(1, int(count * scale)), AT_FOLLOWER in name
            for number in range(rounds):
                for kind, cluster in clusters if number % 2 == 0 else clusters[::-1]:
                    sample = measure(cluster, operation, calls, callers, connections, at_follower=at_follower)
                    samples[kind].append(sample)
                    print(f"{name} [{number + 1}] {kind}: {sample}", file=sys.stderr, flush=True)
            results.append({"name": name, "samples": samples})
    return results


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy", help="etcdpy, etcd, or the path of a server")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of calls")
    parser.add_argument("--tls", action="store_true", help="use TLS for clients and members")
    parser.add_argument("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory:
        for name in ("reference", "candidate"):
            (Path(directory) / name).mkdir()
        kinds = (reference_kind(), candidate_kind(options.candidate))
        cases = compare(kinds, Path(directory), options.rounds, options.scale, is_secure=options.tls)
    result: dict[str, object] = {"machine": machine(), "tls": options.tls, "cases": cases}
    if options.save:
        print(f"saved {save(options.save, result)}", file=sys.stderr)
    print(markdown(result))
    return 0


if __name__ == "__main__":
    sys.exit(main())
