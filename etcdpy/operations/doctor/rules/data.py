"""Rules about the databases: alarms, hashes, quota, fragmentation and history."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from etcdpy.operations.doctor.observations import Hash
from etcdpy.operations.doctor.report import Finding, Severity, Unchecked, labels_of
from etcdpy.operations.doctor.rules.backup import is_read_replica
from etcdpy.operations.doctor.rules.disagreement import CHOOSE_AND_REPLACE, reported_differences
from etcdpy.operations.doctor.rules.identity import refused_members
from etcdpy.operations.doctor.rules.quorum import MemberState, state_of
from etcdpy.operations.doctor.rules.remedies import REPLACE
from etcdpy.operations.doctor.rules.timing import DAY_S
from etcdpy.operations.doctor.rules.volumes import quota_bytes
from etcdpy.proto.sizes import human_bytes
from etcdpy.state.usage.advice import FULL_SHARE, LONG_TIMEOUT
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember

# The whitespace in etcd's alarm messages varies.
_ALARM: Final = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(NOSPACE|CORRUPT)")
# Free pages and history are reported once they reach these sizes, or a tenth of the quota if that is less.
FREE_BYTES_MIN: Final = 32 << 20
HISTORY_BYTES_MIN: Final = 64 << 20
# Warn at this many old revisions if the store has never been compacted, or not for a day, respectively.
UNCOMPACTED_REVISIONS: Final = 10_000
STALE_REVISIONS: Final = 1_000_000
# A finding names at most this many differing users and roles.
SUBJECTS_MAX: Final = 5
_TRY_AGAIN: Final = (
    "Try again as a user with the role root. A large database needs a longer --command-timeout."
)


def check_alarms(seen: Observations) -> Iterator[Finding]:
    """Report the alarms in the members' statuses. The Alarm RPC is avoided: it writes to the raft log."""
    labels = {member.id: member.label for member in seen.members}
    errors = [error for member in seen.members if member.status for error in member.status.errors]
    for number, kind in sorted({found for error in errors for found in _ALARM.findall(error)}):
        member_id = int(number or 0)
        label = labels.get(member_id, f"Member {member_id:x}")
        if kind == "NOSPACE":
            text = f"{label} has run out of space (alarm NOSPACE). The cluster refuses to write."
            remedy = "Free space as `etcdpyctl usage` advises, then: etcdpyctl alarm disarm"
        else:
            text = f"{label} has different data from the rest (alarm CORRUPT). The cluster refuses to write."
            remedy = (
                f"{CHOOSE_AND_REPLACE} Only when `doctor --hash` finds no difference: etcdpyctl alarm disarm"
            )
        yield Finding(Severity.FAILING, f"alarm-{kind.lower()}", text, remedy, (member_id,))


def check_hashes(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report members whose keys differ. With `--hash`, also report hashes that could not be fetched."""
    if seen.hash_problem:
        yield Unchecked("whether the members have the same keys", seen.hash_problem)
    members = _comparable(seen)
    groups: defaultdict[tuple[int, int], defaultdict[int, list[SeenMember]]]
    groups = defaultdict(lambda: defaultdict(list))
    problems = []
    for member in members:
        if isinstance(member.hash, Hash):
            groups[member.hash.revision, member.hash.compact_revision][member.hash.value].append(member)
        elif member.hash is not None:
            problems.append(f"The hash of {member.label} was not compared: {member.hash}.")
    if len(groups) > 1:
        problems.append("Not all hashes were compared: the members were at different revisions.")
    for text in problems:
        yield Finding(Severity.WARNING, "hash-not-compared", text, _TRY_AGAIN)
    differences = [
        _different_data(f"The keys differ at revision {revision}", by_value)
        for (revision, _), by_value in groups.items()
        if len(by_value) > 1
    ]
    yield from differences or list(_compare_revisions(members)) or reported_differences(seen)


def check_accounts(seen: Observations) -> Iterator[Finding]:
    """Report members whose users or roles differ. Only `--hash` reads them."""
    sides: defaultdict[frozenset[tuple[str, object]], list[SeenMember]] = defaultdict(list)
    for member in _comparable(seen):
        if isinstance(member.accounts, str):
            if not isinstance(member.hash, str):  # else the same cause is already reported
                text = f"The users and roles of {member.label} were not compared: {member.accounts}."
                yield Finding(Severity.WARNING, "hash-not-compared", text, _TRY_AGAIN)
        elif member.accounts is not None:
            sides[frozenset(member.accounts.items())].append(member)
    if len(sides) < 2:
        return
    subjects = sorted({subject for side in sides for other in sides for subject, _ in side - other})
    more = f" and {len(subjects) - SUBJECTS_MAX} more" if len(subjects) > SUBJECTS_MAX else ""
    names, suspects = _describe_sides(sides.values())
    yield Finding(
        Severity.FAILING,
        "different-users",
        f"The users and roles differ: {names}, in {', '.join(subjects[:SUBJECTS_MAX])}{more}.",
        "A member can accept logins and writes that the others refuse. Compare `user get` and `role get` at "
        "each member. If only the auth revision differs, the lower one has missed a change, such as a new "
        "password. Move the leadership to a member that is right. Then replace each wrong member in turn: "
        f"{REPLACE}, and --join-password-file if they need a login.",
        suspects,
    )


def _comparable(seen: Observations) -> list[SeenMember]:
    """Leave out stray, rejected and outvoted members. Their own remedies preserve their writes."""
    refused = refused_members(seen) | {member.id for member in seen.members if member.integrity.is_outvoted}
    return [
        member
        for member in seen.members
        if member.id not in refused and state_of(member, seen) is not MemberState.STRAY
    ]


def _compare_revisions(members: list[SeenMember]) -> Iterator[Finding]:
    """Compare the revisions of members that stayed at the same applied index during the examination."""
    groups: defaultdict[int, defaultdict[int, list[SeenMember]]] = defaultdict(lambda: defaultdict(list))
    for member in members:
        contact = member.contact
        status = member.status
        if contact is not None and status is not None and contact.is_confirmed:
            index = status.raftAppliedIndex
            revision = status.header.revision
            if (contact.applied_before, contact.revision_before) == (index, revision):
                groups[index][revision].append(member)
    for by_revision in groups.values():
        if len(by_revision) > 1:
            yield _different_data("The revisions differ after the same entries", by_revision)


def _different_data(text: str, by_value: Mapping[int, list[SeenMember]]) -> Finding:
    names, suspects = _describe_sides(by_value.values())
    return Finding(Severity.FAILING, "different-data", f"{text}: {names}.", CHOOSE_AND_REPLACE, suspects)


def _describe_sides(groups: Iterable[list[SeenMember]]) -> tuple[str, tuple[int, ...]]:
    """Return the names of the sides, and the ids of the members outside of the largest one."""
    sides = sorted(groups, key=_count_voters, reverse=True)
    names = " against ".join(labels_of(side) for side in sides)
    has_majority = _count_voters(sides[0]) > _count_voters(sides[1])
    return names, tuple(member.id for side in sides[has_majority:] for member in side)


def _count_voters(members: list[SeenMember]) -> int:
    return sum(not member.is_learner for member in members)


def check_sizes(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report databases that are close to their quota, or consist mostly of free pages."""
    for member in seen.members:
        if member.status is None:
            continue
        size = member.status.dbSize
        quota = quota_bytes(member)
        if quota == 0:
            yield Unchecked("quota", "it is not reported", member.label)
        elif 0 < FULL_SHARE * quota <= size:
            text = f"{member.label} has filled {size / quota:.0%} of its quota of {human_bytes(quota)}."
            remedy = "Free space as `etcdpyctl usage` advises, or raise --quota-backend-bytes everywhere."
            yield Finding(Severity.WARNING, "quota", text, remedy, (member.id,))
    fragmented = [member for member in seen.members if _is_fragmented(member)]
    urls = tuple(
        member.contact.url for member in fragmented if member.contact and not _refuses_defrag(member)
    )
    for member in fragmented:
        assert member.status is not None
        size = member.status.dbSize
        free = member.status.dbSize - member.status.dbSizeInUse
        text = f"{human_bytes(free)} of the {human_bytes(size)} of {member.label} are free pages."
        remedy = (
            "The volume needs space for a copy, and etcd serves nothing meanwhile. Defragment one member "
            f"at a time: etcdpyctl {LONG_TIMEOUT} defrag"
        )
        if _refuses_defrag(member):
            remedy = "Learners refuse `defrag`. Stop it, and run `etcdpyutl defrag` on its data directory."
        yield Finding(Severity.WARNING, "fragmented", text, remedy, (member.id,), endpoints=urls)


def _refuses_defrag(member: SeenMember) -> bool:
    return member.is_learner and not is_read_replica(member)


def _is_fragmented(member: SeenMember) -> bool:
    if member.status is None:
        return False
    free = member.status.dbSize - member.status.dbSizeInUse
    return 2 * free >= member.status.dbSize and free >= _least_bytes(member, FREE_BYTES_MIN)


def _least_bytes(member: SeenMember, usual: int) -> int:
    quota = quota_bytes(member)
    return min(usual, quota // 10) if quota > 0 else usual


def check_history(seen: Observations) -> Iterator[Finding]:
    """Report a large uncompacted history. Flags cannot show this, as clients like Kubernetes also compact."""
    retentions = [
        member.metrics.flags.get("auto-compaction-retention", "") for member in seen.members if member.metrics
    ]
    if any(re.search("[1-9]", retention) for retention in retentions):
        return
    if any(member.is_set("compact-on-quota") for member in seen.members):
        return  # the history is meant to be kept for as long as it fits
    for member in seen.members:
        status = member.status
        metrics = member.metrics
        if status is None or metrics is None:
            continue
        revisions = status.header.revision - max(metrics.compact_revision, 0)
        old = revisions - metrics.keys  # a lower bound on the revisions that replaced or deleted a value
        if metrics.compact_revision > 0:
            since = metrics.compacted_at or metrics.started_at or seen.now
            is_due = old >= STALE_REVISIONS and seen.now - since > DAY_S
            when = "not been compacted for a day"
        else:
            is_large = status.dbSizeInUse >= _least_bytes(member, HISTORY_BYTES_MIN)
            is_due = old >= UNCOMPACTED_REVISIONS or (is_large and old > metrics.keys + 1)
            when = "never been compacted"
        if is_due:
            yield Finding(
                Severity.WARNING,
                "never-compacted",
                f"The history has {when}: {revisions:,} revisions for {metrics.keys:,} keys.",
                "Restart the members one at a time with --auto-compaction-retention=1h, or as long as "
                "clients need history. Older revisions can then no longer be read or watched.",
            )
            return
