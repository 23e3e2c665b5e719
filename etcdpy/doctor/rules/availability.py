"""Rules about connections, the quorum and the members."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from etcdpy.doctor.report import Finding, Level, Unchecked
from etcdpy.doctor.rules.backup import is_backup_learner
from etcdpy.doctor.rules.identity import refused_members
from etcdpy.doctor.rules.quorum import State, entries_behind, find_quorum, state_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.doctor.observations import Member, Observations

_PEER_NETWORK: Final = "the network, the firewall and the certificates between the peer ports"


def check_endpoints(seen: Observations) -> Iterator[Finding]:
    """Report the given endpoints that fail, unless they are reported as members, and the login."""
    level = Level.FAILING if all(contact.failure for contact in seen.endpoints) else Level.WARNING
    of_members = [member.contact for member in seen.members]
    clusters: defaultdict[int, list[str]] = defaultdict(list)
    for contact in seen.endpoints:
        if (failure := contact.failure) is not None and contact not in of_members:
            yield Finding(level, failure.cause, f"{contact.url}: {failure.text}.", failure.remedy)
        if contact.status is not None:
            clusters[contact.status.header.cluster_id].append(contact.url)
    if (failure := seen.login_failure) is not None:
        yield Finding(Level.FAILING, failure.cause, f"No access: {failure.text}.", failure.remedy)
    if len(clusters) > 1:
        groups = "; ".join(f"{', '.join(urls)} to {cluster:x}" for cluster, urls in clusters.items())
        yield Finding(
            Level.FAILING,
            "different-clusters",
            f"The endpoints belong to different clusters: {groups}. Only the first was examined.",
            "Correct the endpoints. If a member has founded a cluster of its own, save its data, then add it "
            "to the right cluster with an empty data directory.",
        )


def check_quorum(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report a cluster that cannot write, and a number of voters that adds risk without any gain."""
    if all(contact.failure for contact in seen.endpoints):
        return
    quorum = find_quorum(seen)
    if seen.member_list_problem:
        yield Unchecked("the other members", f"there is no list of members: {seen.member_list_problem}")
    if quorum.is_confirmed is False:
        yield _without_quorum(quorum.spare)
    elif (quorum.is_confirmed is None or seen.member_list_problem) and seen.login_failure is None:
        yield Finding(
            Level.WARNING if any(contact.status for contact in seen.endpoints) else Level.FAILING,
            "not-examined",
            f"The quorum was not examined: {seen.member_list_problem or 'no member has confirmed a read'}.",
            "Pass the client URL of a voting member, not that of a learner or a gRPC proxy, and a user with "
            "the role root. A login needs a quorum.",
        )
    if quorum.spare is not None and quorum.voters % 2 == 0:
        yield Finding(
            Level.WARNING,
            "even-size",
            f"{quorum.voters} voting members survive no more failures than {quorum.voters - 1}.",
            "Add or remove a member, so that their number is odd.",
        )


def _without_quorum(spare: int | None) -> Finding:
    if spare is not None and spare >= 0:
        text = "A majority of the members runs, but has no leader that confirms reads and writes."
        return Finding(Level.FAILING, "no-leader", text, f"Check {_PEER_NETWORK}. The logs have the errors.")
    if spare is None:
        text = "The members at the endpoints have no quorum, so they can neither write nor log a user in."
    else:
        text = (
            f"The cluster cannot write until {-spare} more {'member runs' if spare == -1 else 'members run'}."
        )
    remedy = (
        "Start the missing members with their data. If a majority is lost for good, restore a snapshot, or "
        "start one member once with --force-new-cluster, then remove the flag and restart it."
    )
    return Finding(Level.FAILING, "no-quorum", text, remedy)


def check_members(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each member that does not do its part, or cannot be examined."""
    refused = refused_members(seen)
    for member in seen.members:
        state, contact = state_of(member, seen), member.contact
        if member.id in refused:
            continue  # `identity.check_histories` has the cause and the remedy
        if contact is None:
            if not member.is_learner:
                yield _warning(
                    member,
                    "unstarted-member",
                    "was added but has never started. It counts as a failed voter.",
                    f"Start it, or remove it: etcdpyctl member remove {member.id:x}",
                )
            continue
        if contact.failure is not None:
            yield _without_connection(member, state, seen)
        elif state is State.CUT_OFF:
            text = "responds to clients, but has no contact with the leader."
            yield _warning(member, "cut-off-member", text, f"Check {_PEER_NETWORK}. Its log has the errors.")
        elif state is State.LAGS:
            behind = entries_behind(member, seen) or seen.committed_before - contact.applied_before
            remedy = "Wait if it has just started. Otherwise check its disk, processor and network."
            yield _warning(member, "lagging-member", f"is {behind:,} entries behind.", remedy)
        elif state is State.UNREACHABLE:
            remedy = "Pass its URL in --endpoints, and a user with the role root."
            yield _warning(member, "not-examined", f"was not examined: {contact.refusal}.", remedy)
        if contact.failure is None and contact.status is None:
            yield Unchecked("alarms, size, history and version", contact.refusal, member.label)


def _without_connection(member: Member, state: State, seen: Observations) -> Finding:
    assert member.contact is not None
    url, failure = member.contact.url, member.contact.failure
    assert failure is not None
    if state is State.DOWN:
        doubt = "" if any(one.metrics for one in seen.members) else ", or cannot be reached from here"
        code, text = "dead-member", f"{member.label} ({member.id:x}) is down{doubt}. {url}: {failure.text}."
        remedy = failure.remedy
        if not is_backup_learner(member, seen):
            remedy += " If it is lost for good, remove it and add a new member."
    else:
        code, text = "unreachable-member", f"{member.label} runs, but {url} fails: {failure.text}."
        remedy = f"{failure.remedy} If it has another address from here, add that to --endpoints."
    return Finding(Level.WARNING, code, text, remedy, (member.id,), failure.cause)


def check_learners(seen: Observations) -> Iterator[Finding]:
    """Report each learner. Unless it is there for backup, it is meant to be promoted once it catches up."""
    for member in seen.members:
        if member.is_learner and not is_backup_learner(member, seen):
            state = state_of(member, seen)
            if state is State.WORKS:
                text = "is a learner that has caught up, but does not vote."
                remedy = f"Promote it: etcdpyctl member promote {member.id:x}"
            else:
                text = f"is a learner that has {'never started' if member.contact is None else 'a problem'}."
                remove = f"etcdpyctl member remove {member.id:x}"
                remedy = f"Promote it when it has caught up. If it is not needed: {remove}"
            yield _warning(member, "learner", text, remedy)


def check_versions(seen: Observations) -> Iterator[Finding]:
    """Report different minor versions. etcdpy has the version of the API that it implements."""
    by_version: defaultdict[str, list[str]] = defaultdict(list)
    for member in seen.members:
        if member.status is not None and not is_backup_learner(member, seen):
            by_version[".".join(member.status.version.split(".")[:2])].append(member.label)
    if len(by_version) > 1:
        groups = "; ".join(
            f"{version} on {', '.join(names)}" for version, names in sorted(by_version.items())
        )
        yield Finding(
            Level.WARNING,
            "mixed-versions",
            f"The members have different versions: {groups}.",
            "Finish the upgrade, one member at a time. Until then the cluster has the oldest one's features.",
        )


def _warning(member: Member, code: str, text: str, remedy: str) -> Finding:
    return Finding(Level.WARNING, code, f"{member.label} {text}", remedy, (member.id,))
