"""Rules about time: disks, round trips, elections and clocks."""

from collections.abc import Iterator
from typing import Final

from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
lazy from etcdpy.operations.doctor.observations import Durations, Metrics, Observations, SeenMember

# A disk is slow if 50 % of its operations exceed the first limit, or 1 % exceed the second. The limits are
# bucket bounds in etcd's histograms. A minimum count is also required, as any disk is slow now and then.
LOG_SYNC_LIMITS_S: Final = (0.016, 0.128)
COMMIT_LIMITS_S: Final = (0.128, 0.512)
SLOW_SHARES: Final = (0.5, 0.01)
SLOW_OPERATIONS_MIN: Final = (10, 5)
ELECTION_TIMEOUT_DEFAULT_MS: Final = 1000
# etcd recommends an election timeout of at least this many round trips.
ROUND_TRIPS_PER_ELECTION: Final = 10
# Minimum number of samples, because the first round trip includes the connection's handshakes.
ROUND_TRIPS_MIN: Final = 2
# etcd reports round trips as a moving average that starts at zero, and needs this long to settle.
ETCD_WARM_UP_S: Final = 120
ELECTIONS_PER_DAY_MAX: Final = 3
DAY_S: Final = 86_400
# etcd logs a warning when the clocks of two members differ by more than this.
DRIFT_S_MAX: Final = 1.0
# The limit for doctor's own machine is higher, because its clock does not affect the cluster.
OWN_DRIFT_S_MAX: Final = 10.0


def check_metrics(seen: Observations) -> Iterator[Unchecked]:
    """List the checks that were skipped for members that respond but provide no metrics."""
    for member in seen.members:
        if member.contact is not None and member.contact.metrics_problem:
            checks = "disk, round trips, volume, flags, elections, history and clock"
            yield Unchecked(checks, f"there are no metrics: {member.contact.metrics_problem}", member.label)


def check_disks(seen: Observations) -> Iterator[Finding]:
    """Report slow WAL fsyncs. If those are fast, report slow backend commits."""
    for member in seen.members:
        if (metrics := member.metrics) is None:
            continue
        text = _slowness(metrics.log_syncs, LOG_SYNC_LIMITS_S, "syncs of the log") or _slowness(
            metrics.commits, COMMIT_LIMITS_S, "commits of the database"
        )
        if text:
            remedy = "Stop one member at a time, and move its whole data directory to an idle local SSD."
            yield Finding(Severity.WARNING, "slow-disk", f"On {member.label}, {text}.", remedy, (member.id,))


def _slowness(durations: Durations, limits_s: tuple[float, float], name: str) -> str:
    for limit_s, share, least in zip(limits_s, SLOW_SHARES, SLOW_OPERATIONS_MIN, strict=True):
        slow = durations.count_above(limit_s)
        if slow >= max(share * durations.count, least):
            return f"{slow:,} of {durations.count:,} {name} took longer than {1000 * limit_s:.0f} ms"
    return ""


def check_round_trips(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each member's slowest peer if the round trip is too long for the election timeout.

    A member has measured enough round trips 8 s after its start, or after two minutes if it runs etcd.
    """
    for member in seen.members:
        if (metrics := member.metrics) is None:
            continue
        peers = [
            other for other in seen.members if other is not member and other.id in metrics.connected_peers
        ]
        measured = [
            (1000 * trips.typical_s, peer.label)
            for peer in peers
            if (trips := metrics.round_trips.get(peer.id)) is not None and trips.count >= ROUND_TRIPS_MIN
        ]
        trip_ms, label = max(measured, default=(0.0, ""))
        flag = metrics.flags.get("election-timeout", "")
        timeout_ms = int(flag) if flag.isdecimal() else ELECTION_TIMEOUT_DEFAULT_MS
        if ROUND_TRIPS_PER_ELECTION * trip_ms > timeout_ms:
            limit = f"its election timeout of {timeout_ms} ms" if flag else "the default election timeout"
            yield Finding(
                Severity.WARNING,
                "slow-network",
                f"A round trip from {member.label} to {label} takes {trip_ms:.0f} ms, too long for {limit}.",
                "On all members, set --heartbeat-interval to the longest round trip, and --election-timeout "
                f"to at least {ROUND_TRIPS_PER_ELECTION} times that. Or move the members closer together.",
                (member.id,),
            )
        elif len(measured) < len(peers) or (peers and _is_warming_up(metrics, seen.now)):
            yield Unchecked("round trips", "too few were measured since the start", member.label)


def _is_warming_up(metrics: Metrics, now: float) -> bool:
    return not metrics.is_etcdpy and now - (metrics.started_at or 0) < ETCD_WARM_UP_S


def check_elections(seen: Observations) -> Iterator[Finding]:
    """Report frequent leader changes, naming the member that has seen the most."""
    frequent = []
    for member in seen.members:
        if (metrics := member.metrics) is not None:
            changes = metrics.leader_changes - 1  # the first election is not a change
            running_s = seen.now - (metrics.started_at or seen.now)
            if changes > ELECTIONS_PER_DAY_MAX * max(running_s / DAY_S, 1):
                frequent.append((changes, member.label, running_s))
    if frequent:
        changes, label, running_s = max(frequent)
        since = f", {span_text(running_s)} ago" if running_s > 0 else ""
        yield Finding(
            Severity.WARNING,
            "frequent-elections",
            f"The leader has changed {changes} times since {label} started{since}.",
            "Unless you moved it, look for restarts, a slow disk, lost packets or a lack of CPU time. "
            "A longer --election-timeout tolerates longer delays.",
        )


def check_clocks(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report clock drift between members or, if they agree, between the members and this machine."""
    clocks: list[tuple[float, float, SeenMember]] = []
    for member in seen.members:
        if member.contact is not None and (clock := member.contact.clock) is not None:
            clocks.append((clock.least_s, clock.most_s, member))
        elif member.metrics is not None:
            yield Unchecked("clock", "its responses have no date", member.label)
    if not clocks:
        return
    ahead_s, _, first = max(clocks, key=lambda bounds: bounds[0])
    _, behind_s, last = min(clocks, key=lambda bounds: bounds[1])
    remedy = "Synchronize the clocks with NTP. Certificates, tokens and the order of logs depend on them."
    if ahead_s - behind_s > DRIFT_S_MAX:
        text = f"The clock of {first.label} is {span_text(ahead_s - behind_s)} ahead of that of {last.label}."
        yield Finding(Severity.WARNING, "clock-drift", text, remedy, (first.id, last.id))
    elif (own_s := max(ahead_s, -behind_s)) > OWN_DRIFT_S_MAX:
        text = f"The clocks of the members differ from that of this machine by {span_text(own_s)}."
        yield Finding(Severity.WARNING, "clock-drift", text, remedy)


def span_text(seconds: float) -> str:
    """Format a rough duration: `3 s`, `5 minutes`, `12 days`."""
    for unit, length_s in (("days", DAY_S), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds / length_s:.0f} {unit}"
    return f"{seconds:.0f} s"
