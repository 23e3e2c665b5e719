"""Turns observations into a report. Each rule is a pure function that yields findings and skipped checks.

The rules make no requests, so each can be tested with made-up observations. A rule that lacks its facts must
yield `Unchecked`, because silence would read as a passed check.

To add a rule, list it in `RULES`, add its finding code to `doctor/pages.py`, and add a row to the manual.
"""

import math
from typing import Final

from etcdpy.operations.doctor.report import DoctorReport, Finding, MemberRow, Severity, Unchecked
from etcdpy.operations.doctor.rules import (
    audit,
    availability,
    backup,
    damage,
    data,
    deployments,
    disagreement,
    identity,
    members,
    network,
    overload,
    recovery,
    security,
    settings,
    sites,
    timing,
    volumes,
    writes,
)
from etcdpy.operations.doctor.rules.quorum import MemberState, Quorum, are_writes_stuck, find_quorum, state_of
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember

RULES: Final = (
    availability.check_endpoints,
    recovery.check_split_brain,
    identity.check_clusters,
    identity.check_histories,
    identity.check_leaders,
    identity.check_identities,
    damage.check_damage,
    disagreement.check_outvoted,
    writes.check_flushes,
    availability.check_quorum,
    sites.check_moves,
    data.check_alarms,
    writes.check_writes,
    data.check_hashes,
    data.check_accounts,
    members.check_members,
    network.check_links,
    network.check_ignored_peer_urls,
    volumes.check_volumes,
    members.check_learners,
    members.check_join_logins,
    identity.check_force_flag,
    recovery.check_other_clusters,
    recovery.check_left_out_writes,
    backup.check_backup,
    availability.check_versions,
    settings.check_flags,
    audit.check_audit,
    data.check_sizes,
    data.check_history,
    overload.check_slowed_clients,
    timing.check_metrics,
    timing.check_disks,
    timing.check_round_trips,
    timing.check_elections,
    timing.check_clocks,
    security.check_certificates,
    security.check_client_ports,
    security.check_peer_ports,
)
# Report titles by the code of the most severe finding. Unlisted codes are connection failures.
_FAILING_TITLES: Final = {
    "no-quorum": "The cluster has no quorum",
    "no-leader": "The cluster has no leader",
    "no-writes": "The cluster commits no writes",
    "flush-stalled": "The cluster accepts no writes",
    "different-clusters": "The endpoints belong to different clusters",
    "different-histories": "The members have the data of different clusters",
    "split-brain": "Two clusters serve after a recovery",
    "split-cluster": "The cluster is split",
    "different-members": "The members disagree about who belongs to the cluster",
    "removed-member": "An endpoint no longer belongs to the cluster",
    "duplicate-member": "A member runs twice",
    "alarm-nospace": "The cluster has an alarm",
    "alarm-corrupt": "The cluster has an alarm",
    "damaged-database": "A database is damaged, and no healthy member is reachable",
    "different-data": "The members have different data",
    "different-users": "The members have different users or roles",
    "outvoted-member": "The members have different data",
    "certificate-expired": "A certificate has expired",
}


def judge(seen: Observations) -> DoctorReport:
    """Apply all rules and return the report."""
    results = list(dict.fromkeys(result for rule in RULES for result in rule(seen)))
    findings = sorted(
        (result for result in results if isinstance(result, Finding)), key=lambda finding: -finding.level
    )
    findings = findings or list(availability.check_all_examined(seen))
    quorum = find_quorum(seen)
    level = findings[0].level if findings else Severity.HEALTHY
    return DoctorReport(
        level=level,
        title=_title(findings, seen),
        summary=_summary(seen, quorum, is_failing=level is Severity.FAILING),
        failures_survived=quorum.survives,
        endpoints=_working_endpoints(seen),
        notes=(
            *backup.describe_backup(seen),
            *damage.describe_scrubs(seen),
            *security.describe_ports(seen),
            *members.describe_replicas(seen),
            *network.describe_ignored_peer_urls(seen),
            *overload.describe_busy_members(seen),
        ),
        unarchived_age_s=backup.unarchived_age_s(seen),
        members=tuple(_row(member, quorum) for member in seen.members),
        findings=tuple(deployments.adapt(finding, seen) for finding in findings),
        unchecked=tuple(result for result in results if isinstance(result, Unchecked)),
    )


def _working_endpoints(seen: Observations) -> tuple[str, ...]:
    working = {
        member.id
        for member in seen.members
        if not (member.is_learner or member.integrity.is_out_of_service)
        and state_of(member, seen) is MemberState.WORKS
    }
    own = [
        contact
        for contact in seen.endpoints
        if contact.status and contact.status.header.cluster_id == seen.cluster_id
    ]
    urls = [contact.url for contact in own if contact.member_id in working]
    found = [member.contact.url for member in seen.members if member.contact and member.id in working]
    return tuple(urls or found or [contact.url for contact in seen.endpoints])


def _title(findings: list[Finding], seen: Observations) -> str:
    if not findings and not all(member.status for member in seen.members):
        return "Nothing was found, but not all members were examined"
    if not findings:
        return "The cluster is healthy"
    if findings[0].level is Severity.WARNING:
        return "The cluster needs attention"
    return _FAILING_TITLES.get(findings[0].code, "The cluster cannot be examined")


def _summary(seen: Observations, quorum: Quorum, *, is_failing: bool) -> str:
    if quorum.spare is None:
        return ""
    if quorum.voters == 1:
        sentences = ["It has one voting member."]
    elif are_writes_stuck(seen):
        sentences = [f"{quorum.working} of {quorum.voters} voting members run."]
    else:
        sentences = [f"{quorum.working - quorum.out_of_service} of {quorum.voters} voting members work."]
        if quorum.out_of_service:
            ending = "s" if quorum.out_of_service == 1 else ""
            sentences.append(f"{quorum.out_of_service} more only vote{ending}.")
    if quorum.survives:
        ending = "s" if quorum.survives == 1 else ""
        sentences.append(f"It keeps working if {quorum.survives} more fail{ending}.")
    elif quorum.survives == 0:
        sentences.append(f"It {'can stop' if quorum.spare else 'stops'} working if one fails.")
    elif quorum.is_confirmed and not is_failing:
        sentences.append("Whether it survives a failure is not known.")
    sentences += [
        f"The leader is {member.label}." for member in seen.members if member.id == quorum.leader_id
    ]
    return " ".join(sentences)


def _row(member: SeenMember, quorum: Quorum) -> MemberRow:
    status = member.status
    metrics = member.metrics
    role = "learner" if member.is_learner else "leader" if member.id == quorum.leader_id else "voter"
    program = "" if metrics is None else "etcd "
    if metrics is not None and metrics.is_etcdpy:
        program = f"etcdpy {metrics.release}, API "
    lag_s = None if metrics is None else metrics.replica_lag_s
    return MemberRow(
        id=f"{member.id:x}",
        name=member.name,
        role=role,
        url="" if member.contact is None else member.contact.url,
        server="" if status is None else program + status.version,
        size_bytes=0 if status is None else status.dbSize,
        in_use_bytes=0 if status is None else status.dbSizeInUse,
        quota_bytes=max(volumes.quota_bytes(member), 0),
        lag_seconds=None if lag_s is None else math.ceil(lag_s),
    )
