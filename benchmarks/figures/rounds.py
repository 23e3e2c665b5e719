"""Runs one round: each case on both servers, at their highest rate and at a given one."""

import contextlib
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from benchmarks.cluster import SecureCluster, process_ids, tls_variants
from benchmarks.tools import cpu_seconds, main_thread_seconds, servers_cpu_seconds
from etcdpy.testing.cluster import MemberFailed
from tests.support.quorum import MixedCluster

from .summary import CANDIDATE, HALF, HIGHEST, REFERENCE

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from benchmarks.cases import Case
    from tests.support.programs import Kind

    from .setups import Setup

# Offered loads besides `HALF`, as multiples of the reference's highest rate.
LOADS = (0.25, 0.75, 1, 1.25, 1.5, 2, 2.5, 3, 4, 6)
# A server that answers less than this share of the offered load is overloaded.
SUSTAINED_SHARE = 0.9
# After a run, a server is idle when it has used less than this share of a processor during one pause.
IDLE_SHARE, IDLE_PAUSE_SECONDS, IDLE_PAUSES_MAX = 0.15, 0.02, 25


@dataclass
class Round:
    """One round. `samples` gets a row for each run, and `errors` a text for each run that has failed."""

    kinds: dict[str, Kind]
    """By role, in the order in which they take their turns."""
    seconds: float
    directory: str | None
    show_progress: Callable[[str], None]
    samples: list[dict[str, Any]] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def run(self, setup: Setup) -> None:
        """Start and fill a cluster of each kind, and measure all cases of the setup."""
        try:
            self._run(setup)
        except (MemberFailed, RuntimeError, AssertionError, OSError) as error:
            # A member has not started, has ended, or has no leader. The other setups and rounds still count.
            self._record_error(f"{setup.name}: {error}")

    def _record_error(self, text: str) -> None:
        self.errors.append(text)
        self.show_progress(f"failed: {text}")

    def _run(self, setup: Setup) -> None:
        with contextlib.ExitStack() as stack:
            directory = stack.enter_context(
                tempfile.TemporaryDirectory(prefix="etcdpy-bench-", dir=self.directory)
            )
            clusters = []
            for role, server in self.kinds.items():
                for kind in tls_variants(server) if setup.has_tls else [server]:
                    cluster_type = SecureCluster if setup.has_tls else MixedCluster
                    cluster = cluster_type(Path(directory, str(len(clusters))), [kind] * setup.members)
                    stack.enter_context(cluster)
                    setup.fill(cluster.leader().endpoint)
                    _wait_until_idle(process_ids(cluster))
                    clusters.append((role, cluster))
            for case in setup.cases:
                self._compare(setup, case, [_Target(setup, case, *one) for one in clusters])

    def _compare(self, setup: Setup, case: Case, targets: list[_Target]) -> None:
        rates = dict.fromkeys(self.kinds, 0.0)
        for target in targets:
            rates[target.role] = max(rates[target.role], self._measure(target, HIGHEST))
        self.show_progress(
            f"{setup.name}: {case.name}: {rates[REFERENCE]:,.0f} and {rates[CANDIDATE]:,.0f} per second"
        )
        if not rates[REFERENCE]:
            return
        for target in targets:
            self._measure(target, HALF, HALF * rates[REFERENCE])
        for target in targets if case in setup.swept else ():
            for load in LOADS:
                offered = load * rates[REFERENCE]
                if self._measure(target, load, offered) < SUSTAINED_SHARE * offered and load > HALF:
                    break

    def _measure(self, target: _Target, load: float, offered: float = 0) -> float:
        """Record one run and return its rate, or 0 if it has failed."""
        case, endpoint, servers = target.case, target.endpoint, target.servers
        try:
            if offered:
                done = case.offer(endpoint, servers, self.seconds, offered)
            else:
                done = case.run(endpoint, servers, self.seconds)
        except (RuntimeError, subprocess.TimeoutExpired) as error:
            self._record_error(f"{target.setup.name}: {case.name}: {target.server}: {error}")
            return 0
        # What a server does after its last response, such as a flush, belongs to these calls.
        server_cpu = _wait_until_idle(servers) - done.server_cpu_start_s
        main_cpu = main_thread_seconds(servers) - done.main_cpu_start_s
        self.samples.append(
            {
                "setup": target.setup.name,
                "case": case.name,
                "role": target.role,
                "server": target.server,
                "load": load,
                "offered": round(offered, 1),
                "rate": round(done.rate, 1),
                "cpu_us": round(server_cpu / done.operations * 1e6, 2),
                "main_us": round(main_cpu / done.operations * 1e6, 2),
                "client_cpu_us": round(done.client_cpu_s / done.operations * 1e6, 2),
                "p99_ms": done.p99_ms,
            }
        )
        return done.rate


class _Target:
    """The member that receives the calls of a case, and the processes of its cluster."""

    def __init__(self, setup: Setup, case: Case, role: str, cluster: MixedCluster) -> None:
        self.setup, self.case, self.role = setup, case, role
        member = cluster.followers()[0] if case.at_follower else cluster.leader()
        self.server = cluster.kind_of(member).name
        self.endpoint = cluster.tls_url(member) if isinstance(cluster, SecureCluster) else member.endpoint
        self.servers = process_ids(cluster)


def _wait_until_idle(servers: Sequence[int]) -> float:
    """Wait for a short time until the servers are idle, and return the processor time that they have used."""
    used = sum(map(cpu_seconds, servers))
    for _ in range(IDLE_PAUSES_MAX):
        time.sleep(IDLE_PAUSE_SECONDS)
        before, used = used, sum(map(cpu_seconds, servers))
        if used - before < IDLE_SHARE * IDLE_PAUSE_SECONDS * len(servers):
            break
    return servers_cpu_seconds(servers)
