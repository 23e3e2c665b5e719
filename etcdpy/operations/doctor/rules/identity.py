"""Rules that detect a split cluster: differing cluster ids, histories, leaders or member lists."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations
from typing import Final

from etcdpy.operations.doctor.report import Finding, Severity, Unchecked, labels_of
from etcdpy.operations.doctor.rules.quorum import (
    MemberState,
    find_quorum,
    find_sides,
    other_cluster_of,
    own_contacts,
    state_of,
)
from etcdpy.operations.doctor.rules.remedies import KEEP_ONE, REPLACE
lazy from etcdpy.operations.doctor.observations import Contact, Observations

# The reported start time of one process varies by less than this between requests.
START_JITTER_S: Final = 2.0


def refused_members(seen: Observations) -> set[int]:
    """Return the ids of members whose history id differs from that of a working member.

    Without a quorum, every member that responds counts as working.
    """
    working = [
        member.metrics
        for member in seen.members
        if member.metrics and state_of(member, seen) is MemberState.WORKS
    ]
    refused = {member_id for metrics in working for member_id in metrics.foreign_peers}
    histories = {metrics.history_id for metrics in working} - {0}
    # Also compare the ids directly: members that are not connected cannot have noticed a mismatch.
    known = {
        member.id: member.metrics.history_id
        for member in seen.members
        if member.metrics and member.metrics.history_id
    }
    return refused or {member_id for member_id, history_id in known.items() if histories - {history_id}}


def check_clusters(seen: Observations) -> Iterator[Finding]:
    """Report endpoints and members of a different cluster, for example after one member was restored."""
    clusters: defaultdict[int, list[str]] = defaultdict(list)
    for contact in seen.endpoints:
        if contact.status is not None:
            clusters[contact.status.header.cluster_id].append(contact.url)
    strays = {member.id: other for member in seen.members if (other := other_cluster_of(member, seen))}
    for member in seen.members:
        if member.id in strays:
            clusters[strays[member.id]].append(f"the process at the address of {member.label}")
    if len(clusters) < 2:
        return
    groups = "; ".join(f"{', '.join(places)} to {cluster:x}" for cluster, places in clusters.items())
    remedy = (
        "A member was restored or bootstrapped beside the others, and each side can have writes that the "
        f"other lacks. Stop the clients, and save a snapshot of each side that responds, with "
        f"--consistency=s. {KEEP_ONE}"
    )
    yield Finding(
        Severity.FAILING,
        "different-clusters",
        f"The endpoints belong to different clusters: {groups}. Only {seen.cluster_id:x} was examined.",
        remedy if strays else f"If an endpoint is wrong, correct it. Otherwise: {remedy}",
        tuple(strays),
    )


def check_leaders(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report members that share a cluster id but serve reads under different leaders or member lists."""
    sides = find_sides(seen)
    if len(sides) > 1:
        groups = "; ".join(
            f"{_names(side, seen)} under {_label(side[0].view.leader_id, seen)} in term {side[0].view.term}"
            for side in sides
        )
        yield Finding(
            Severity.FAILING,
            "split-cluster",
            f"The cluster has {len(sides)} leaders, and each accepts writes: {groups}.",
            "Stop the clients, and do not reconnect the sides: each has writes that the other lacks. Save a "
            f"snapshot of each side. Remove --force-new-cluster everywhere. {KEEP_ONE}",
            tuple(contact.member_id for side in sides[1:] for contact in side),
        )
    for side in sides:
        lists: defaultdict[object, list[Contact]] = defaultdict(list)
        for contact in side:
            if contact.listed:
                lists[contact.view.members].append(contact)
        if len(lists) > 1:
            parts = sorted(lists.values(), key=lambda part: (not part[0].lists_itself, -len(part)))
            yield Finding(
                Severity.FAILING,
                "different-members",
                f"The member lists differ: {' against '.join(_names(part, seen) for part in parts)}.",
                "Save a snapshot, and compare `member list` at each member. Add and remove nothing until you "
                "know which list is right. Replaying the log can give the wrong list again, so restart the "
                "right voters in turn with --snapshot-count=1 --snapshot-catchup-entries=1, and let one of "
                f"them lead. Then replace each wrong member: {REPLACE}. Remove both flags afterwards.",
                tuple(contact.member_id for part in parts[1:] for contact in part),
            )
    if not all(contact.is_steady for contact in own_contacts(seen)):
        yield Unchecked("leaders and member lists", "they changed during the examination")


def check_identities(seen: Observations) -> Iterator[Finding]:
    """Report two processes that share a member id, and endpoints that are not in the member list."""
    contacts = own_contacts(seen)
    sides = find_sides(seen)
    for first, other in combinations(contacts, 2):
        if first.member_id == other.member_id and _are_two_processes(first, other):
            yield Finding(
                Severity.FAILING,
                "duplicate-member",
                f"Two processes run as {_label(first.member_id, seen)}: at {first.url} and at {other.url}.",
                "One runs on a copy of the data directory. Stop the clients, and save a snapshot of both "
                "with --consistency=s. Stop the copy and keep its directory: it can have writes that the "
                "other lacks. Copy those writes to the cluster.",
                (first.member_id,),
            )
    ids = {member.id for member in seen.members}
    for contact in contacts if sides and not seen.member_list_problem else ():
        if contact.member_id not in ids and not any(contact in side for side in sides[1:]):
            yield Finding(
                Severity.FAILING,
                "removed-member",
                f"{contact.url} runs as member {contact.member_id:x}, which the cluster no longer lists.",
                "Stop it, and take it out of the clients' endpoints. Keep its data directory: after "
                "--force-new-cluster it can have writes that the cluster lacks. Copy those writes to the "
                "cluster. To use it again after that, move the directory away and start it with --join.",
                (contact.member_id,),
            )


def _are_two_processes(contact: Contact, other: Contact) -> bool:
    if contact.metrics is None or other.metrics is None:
        return False
    first = contact.metrics
    second = other.metrics
    return abs((first.started_at or 0) - (second.started_at or 0)) > START_JITTER_S or (
        len({first.flags.get("listen-client-urls"), second.flags.get("listen-client-urls")} - {None}) > 1
    )


def _label(member_id: int, seen: Observations) -> str:
    return next((member.label for member in seen.members if member.id == member_id), f"{member_id:x}")


def _names(contacts: list[Contact], seen: Observations) -> str:
    return ", ".join(f"{_label(contact.member_id, seen)} ({contact.url})" for contact in contacts)


def check_histories(seen: Observations) -> Iterator[Finding]:
    """Report the members that their peers reject because of a different history id."""
    ids = refused_members(seen)
    refused = [member for member in seen.members if member.id in ids]
    if not refused:
        return
    is_serving = any(member.metrics and member.metrics.has_leader for member in refused)
    yield Finding(
        Severity.WARNING if find_quorum(seen).is_confirmed and not is_serving else Severity.FAILING,
        "different-histories",
        f"Other members refuse {labels_of(refused)}: their data is from different "
        "clusters that were bootstrapped or restored with the same flags.",
        f"Decide which data is right; none was deleted. {KEEP_ONE}",
        tuple(member.id for member in refused),
    )


def check_force_flag(seen: Observations) -> Iterator[Finding]:
    """Report each member that runs with `--force-new-cluster` in a cluster of several members."""
    for member in seen.members if len(seen.members) > 1 else ():
        if member.is_set("force-new-cluster"):
            yield Finding(
                Severity.WARNING,
                "force-flag",
                f"{member.label} still runs with --force-new-cluster. Its next start with the flag can "
                "remove the other members and discard their newer writes.",
                "Remove the flag from its service, config file or environment, then restart it while the "
                "others work. Restart the clients if they have run since before the cluster was forced: "
                "their watches can miss writes.",
                (member.id,),
            )
