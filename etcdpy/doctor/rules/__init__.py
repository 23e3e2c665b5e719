"""Judges observations. A rule is a pure function that yields findings, and the checks that it cannot make."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.doctor.report import Finding, Level, MemberRow, Report, Unchecked
from etcdpy.doctor.rules import availability, backup, data, identity, security, timing
from etcdpy.doctor.rules.quorum import Quorum, find_quorum

if TYPE_CHECKING:
    from etcdpy.doctor.observations import Member, Observations

__all__ = ["judge"]

RULES: Final = (
    availability.check_endpoints,
    identity.check_histories,
    availability.check_quorum,
    data.check_alarms,
    data.check_hashes,
    availability.check_members,
    availability.check_learners,
    identity.check_force_flag,
    backup.check_backup,
    availability.check_versions,
    data.check_sizes,
    data.check_history,
    timing.check_metrics,
    timing.check_disks,
    timing.check_round_trips,
    timing.check_elections,
    timing.check_clocks,
    security.check_certificates,
    security.check_client_ports,
    security.check_peer_ports,
)
# By the code of the worst finding. Other failures are those of the connection.
_FAILING_TITLES: Final = {
    "no-quorum": "The cluster has no quorum",
    "no-leader": "The cluster has no leader",
    "different-clusters": "The endpoints belong to different clusters",
    "different-histories": "The members have the data of different clusters",
    "alarm-nospace": "The cluster has an alarm",
    "alarm-corrupt": "The cluster has an alarm",
    "different-data": "The members have different data",
    "certificate-expired": "A certificate has expired",
}


def judge(seen: Observations) -> Report:
    """Apply all rules."""
    results = list(dict.fromkeys(result for rule in RULES for result in rule(seen)))
    findings = sorted((one for one in results if isinstance(one, Finding)), key=lambda one: -one.level)
    quorum = find_quorum(seen)
    return Report(
        level=findings[0].level if findings else Level.HEALTHY,
        title=_title(findings),
        summary=_summary(seen, quorum),
        failures_survived=quorum.spare if quorum.is_confirmed else None,
        notes=tuple(backup.describe_backup(seen)),
        unarchived_age_s=backup.unarchived_age_s(seen),
        members=tuple(_row(member, quorum) for member in seen.members),
        findings=tuple(findings),
        unchecked=tuple(one for one in results if isinstance(one, Unchecked)),
    )


def _title(findings: list[Finding]) -> str:
    if not findings:
        return "The cluster is healthy"
    if findings[0].level is Level.WARNING:
        return "The cluster needs attention"
    return _FAILING_TITLES.get(findings[0].code, "The cluster cannot be examined")


def _summary(seen: Observations, quorum: Quorum) -> str:
    if quorum.spare is None:
        return ""
    if quorum.voters == 1:
        sentences = ["It has one voting member."]
    else:
        sentences = [f"{quorum.working} of {quorum.voters} voting members work."]
    if quorum.is_confirmed and quorum.spare == 0:
        sentences.append("It stops working if one fails.")
    elif quorum.is_confirmed:
        sentences.append(f"It keeps working if {quorum.spare} more fail{'s' if quorum.spare == 1 else ''}.")
    sentences += [f"The leader is {one.label}." for one in seen.members if one.id == quorum.leader_id]
    return " ".join(sentences)


def _row(member: Member, quorum: Quorum) -> MemberRow:
    status, metrics = member.status, member.metrics
    role = "learner" if member.is_learner else "leader" if member.id == quorum.leader_id else "voter"
    program = "" if metrics is None else "etcdpy, API " if metrics.is_etcdpy else "etcd "
    return MemberRow(
        id=f"{member.id:x}",
        name=member.name,
        role=role,
        url="" if member.contact is None else member.contact.url,
        server="" if status is None else program + status.version,
        size_bytes=0 if status is None else status.dbSize,
        in_use_bytes=0 if status is None else status.dbSizeInUse,
        quota_bytes=max(data.quota_bytes(member), 0),
    )
