"""The rule about the audit log: requests that it has missed, or will miss."""

from collections.abc import Iterator

from etcdpy.operations.doctor.report import Finding, Severity, labels_of
from etcdpy.operations.doctor.rules.backup import is_backup_learner
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember


def check_audit(seen: Observations) -> Iterator[Finding]:
    """Report dropped lines, and members without an audit log beside members with one."""
    auditing: list[SeenMember] = []
    others: list[SeenMember] = []
    for member in seen.members:
        if member.metrics is None or is_backup_learner(member, seen):
            continue
        dropped = member.metrics.dropped_audit_lines
        (others if dropped is None else auditing).append(member)
        if dropped:
            yield Finding(
                Severity.WARNING,
                "audit-lines-dropped",
                f"The audit log of {member.label} lacks {dropped:,} line{'' if dropped == 1 else 's'}.",
                "Its volume was full, or nothing read its output. The count starts again with the member.",
                (member.id,),
            )
    if auditing and others:
        yield Finding(
            Severity.WARNING,
            "partial-audit",
            f"Requests are audited on {labels_of(auditing)}, but not on {labels_of(others)}.",
            "A member records only the requests that it receives, so set --audit-log-path on all. "
            "etcd has no audit log.",
            tuple(member.id for member in others),
        )
