"""Rules about a recovered cluster and the one that it has replaced."""

from collections.abc import Iterator

from etcdpy.foundation.advice import SET_ASIDE
from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.operations.doctor.rules.remedies import KEEP_ONE
lazy from etcdpy.operations.doctor.observations import Metrics, Observations


def check_split_brain(seen: Observations) -> Iterator[Finding]:
    """Report the other side of a recovery if both have a leader."""
    for cluster_id, urls in _split_clusters(seen).items():
        where = f" at {urls}" if urls else ""
        yield Finding(
            Severity.FAILING,
            "split-brain",
            f"This cluster and cluster {cluster_id}{where} both serve after a recovery. Each may have "
            "writes that the other lacks, so no member was stopped.",
            f"Stop the clients, and save a snapshot of each side that responds, with --consistency=s. "
            f"{KEEP_ONE}",
        )


def check_other_clusters(seen: Observations) -> Iterator[Finding]:
    """Report the other side of a recovery if it runs, and at most one side has a leader."""
    places = dict(sorted(other for metrics in _reports(seen) for other in metrics.other_clusters))
    names = ", ".join(sorted({name for metrics in _reports(seen) for name in metrics.fenced_members}))
    fenced = f"The recovery has fenced {names}. A fenced member neither votes nor serves. " if names else ""
    for cluster_id in sorted(places.keys() - _split_clusters(seen).keys()):
        yield Finding(
            Severity.WARNING,
            "other-cluster",
            f"A member of cluster {cluster_id}, the other side of a recovery, runs at {places[cluster_id]}. "
            f"{fenced}If both sides get a quorum, that is a split brain.",
            f"Stop each member of the side that you do not keep, {SET_ASIDE}. That deletes no data.",
        )


def check_left_out_writes(seen: Observations) -> Iterator[Finding]:
    """Report the old member whose log goes furthest beyond all that the recovery has read."""
    # After a replay from a member that lags, the later writes to the same keys would count as conflicts.
    counts = [(writes, name) for old in _reports(seen) for name, writes in old.left_out_writes.items()]
    if counts:
        writes, name = max(counts)
        yield Finding(
            Severity.WARNING,
            "left-out-writes",
            f"The old data of {name} may have {writes} write{'s' * (writes != 1)} that the recovered cluster "
            "lacks, because the recovery has not read it. No other old member reports more.",
            f"On the host of {name}, `etcdpyctl lost-writes DATA-DIR` lists them, and --replay writes them. "
            "This warning ends when each old member has joined, and you have moved or deleted its old data.",
        )


def _reports(seen: Observations) -> list[Metrics]:
    return [member.metrics for member in seen.members if member.metrics]


def _split_clusters(seen: Observations) -> dict[str, str]:
    return dict(sorted(other for metrics in _reports(seen) for other in metrics.split_clusters))
