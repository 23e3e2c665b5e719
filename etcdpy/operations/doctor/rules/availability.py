"""Rules about the endpoints, the quorum and the versions."""

from collections import defaultdict
from collections.abc import Iterator

from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
from etcdpy.operations.doctor.rules.backup import is_backup_learner
from etcdpy.operations.doctor.rules.damage import is_halted
from etcdpy.operations.doctor.rules.links import PEER_NETWORK, is_isolated
from etcdpy.operations.doctor.rules.quorum import MemberState, find_quorum, state_of
from etcdpy.operations.doctor.rules.remedies import RECOVER
from etcdpy.operations.doctor.rules.sites import check_moves, plan_failover
lazy from etcdpy.operations.doctor.observations import Observations


def check_endpoints(seen: Observations) -> Iterator[Finding]:
    """Report a failed login, and failed or unexamined endpoints that are not already reported as members."""
    level = Severity.FAILING if all(contact.failure for contact in seen.endpoints) else Severity.WARNING
    of_members = [member.contact for member in seen.members]
    has_status = any(contact.status for contact in seen.endpoints)  # otherwise `check_quorum` reports it
    for contact in seen.endpoints:
        if (failure := contact.failure) is not None and contact not in of_members:
            yield Finding(level, failure.cause, f"{contact.url}: {failure.text}.", failure.remedy)
        elif has_status and contact.status is None and contact not in of_members:
            yield _not_examined(contact.url, contact.refusal)
    if (failure := seen.login_failure) is not None:
        yield Finding(Severity.FAILING, failure.cause, f"No access: {failure.text}.", failure.remedy)


def check_all_examined(seen: Observations) -> Iterator[Finding]:
    """Report each given endpoint that has confirmed no read. This rule is for when no other has a finding.

    Other rules excuse a member that its peers reach. But a process at a given endpoint may have split off.
    """
    for contact in seen.endpoints:
        is_learner = contact.status is not None and contact.status.isLearner  # most refuse such reads
        if (failure := contact.failure) is not None:
            yield Finding(Severity.WARNING, failure.cause, f"{contact.url}: {failure.text}.", failure.remedy)
        elif not contact.is_confirmed and not is_learner:
            yield _not_examined(contact.url, contact.refusal or "it has confirmed no read")


def _not_examined(url: str, reason: str) -> Finding:
    return Finding(
        Severity.WARNING,
        "not-examined",
        f"{url} was not examined, and may belong to another cluster: {reason}.",
        "Run doctor with only that endpoint, and with a login that it accepts.",
    )


def check_quorum(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report a missing quorum or leader, and an even number of voters."""
    if all(contact.failure for contact in seen.endpoints):
        return
    quorum = find_quorum(seen)
    if seen.member_list_problem:
        yield Unchecked("the other members", f"there is no list of members: {seen.member_list_problem}")
    if quorum.is_confirmed is False:
        if not (seen.members and all(map(is_halted, seen.members))):  # else the damage is the only cause
            yield (finding := _without_quorum(quorum.spare, seen))
            yield from plan_failover(seen) if finding.code == "no-quorum" else ()
    elif (quorum.is_confirmed is None or seen.member_list_problem) and seen.login_failure is None:
        yield Finding(
            Severity.WARNING if any(contact.status for contact in seen.endpoints) else Severity.FAILING,
            "not-examined",
            f"The quorum was not examined: {seen.member_list_problem or 'no member has confirmed a read'}.",
            "Pass the client URL of a voting member, not that of a learner or a gRPC proxy, and a user with "
            "the role root. A login needs a quorum.",
        )
    if quorum.spare is not None and quorum.voters % 2 == 0 and not any(check_moves(seen)):
        yield Finding(
            Severity.WARNING,
            "even-size",
            f"{quorum.voters} voting members survive no more failures than {quorum.voters - 1}.",
            "If `etcdpyctl switchover` was interrupted, run the same line again. Otherwise add a member with "
            "--join, or remove one. Removal is permanent, so remove no working member while one is down.",
        )


def _without_quorum(spare: int | None, seen: Observations) -> Finding:
    # A waiting member that is connected to its peers has its data and can vote.
    waiting = [
        member
        for member in seen.members
        if state_of(member, seen) is MemberState.WAITING and not member.is_learner
    ]
    if spare is not None:
        spare += sum(not is_isolated(member, seen) for member in waiting)
    if spare is not None and spare >= 0:
        text = "A majority of the members runs, but has no leader that confirms reads and writes."
        return Finding(
            Severity.FAILING, "no-leader", text, f"Check {PEER_NETWORK}. The logs have the errors."
        )
    if spare is None:
        text = "The members at the endpoints have no quorum, so they can neither write nor log a user in."
    else:
        text = f"The cluster cannot write until {-spare} more {'member' if spare == -1 else 'members'} "
        text += f"{'runs' if spare == -1 else 'run'}{' with data and connections' if waiting else ''}."
    remedy = (
        "The other members may be serving behind a network partition, so run doctor on their side too. "
        "Bring the missing members back with their data; that loses nothing. Mount their volumes, and start "
        "no empty member without --join."
    )
    if not any(plan_failover(seen)):
        remedy += f" Only if the data of a majority is lost for good: {RECOVER}"
    return Finding(Severity.FAILING, "no-quorum", text, remedy)


def check_versions(seen: Observations) -> Iterator[Finding]:
    """Report mixed minor versions. An etcdpy member reports the etcd API version that it implements."""
    by_version: defaultdict[str, list[str]] = defaultdict(list)
    for member in seen.members:
        if member.status is not None and not is_backup_learner(member, seen):
            by_version[".".join(member.status.version.split(".")[:2])].append(member.label)
    if len(by_version) > 1:
        groups = "; ".join(
            f"{version} on {', '.join(names)}" for version, names in sorted(by_version.items())
        )
        yield Finding(
            Severity.WARNING,
            "mixed-versions",
            f"The members have different versions: {groups}.",
            "Finish the upgrade, one member at a time. Until then the cluster has the oldest one's features.",
        )
