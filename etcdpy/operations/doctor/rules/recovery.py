"""Rules about what the members have learned from the cluster that a recovery has replaced."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.operations.doctor.rules.remedies import KEEP_ONE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.operations.doctor.observations import Observations


def check_split_brain(seen: Observations) -> Iterator[Finding]:
    """Report another cluster that has written since a recovery, as this one has."""
    reports = [member.metrics for member in seen.members if member.metrics]
    places = dict(sorted(other for metrics in reports for other in metrics.split_clusters))
    for cluster_id, urls in places.items():
        where = f"at {urls}" if urls else "in the archive"
        yield Finding(
            Severity.FAILING,
            "split-brain",
            f"This cluster and cluster {cluster_id} {where} have both written since a recovery. Each may "
            "have writes that the other lacks, so no member was stopped.",
            f"Stop the clients, and save a snapshot of each side that responds. {KEEP_ONE}",
        )


def check_left_out_writes(seen: Observations) -> Iterator[Finding]:
    """Report the old members whose logs go beyond all that the recovery has read."""
    reports = [member.metrics for member in seen.members if member.metrics]
    counts = dict(sorted(old for metrics in reports for old in metrics.left_out_writes.items()))
    for name, writes in counts.items():
        yield Finding(
            Severity.WARNING,
            "left-out-writes",
            f"The old data of {name} may have {writes} write{'s' * (writes != 1)} that this cluster lacks, "
            "because the recovery has not read it.",
            "Keep that data. To read it, build a copy with `etcdpyutl recover OLD-DATA --data-dir=SPARE`, "
            "and start it with URLs of its own. `etcdpyctl dump ''` saves its keys, and `apply` writes those "
            "that you leave in the file. This warning ends after a day.",
        )
