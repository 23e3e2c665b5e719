"""Rules about the differences that the members have found between each other. Only etcdpy reports these."""

from collections.abc import Iterator
from typing import Final

from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.operations.doctor.rules.remedies import RECOVER_FROM_ONE
from etcdpy.server.agreement import KEYS, LEASES
from etcdpy.server.repair.obstacles import NO_MAJORITY, NOT_COMPARED
from etcdpy.server.report.status_codes import StatusCode
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember

_CHOOSE: Final = (
    "Keep a copy of each member's data, and compare `etcdpyctl dump ''` of each side to find out which is "
    "right, or its users, roles or leases if its log names those. The majority may be wrong, and so may a "
    "higher revision: a member that was restored alone can apply writes twice."
)
_READ: Final = "stop it, and start the result of `etcdpyutl salvage DATA-DIR --data-dir=COPY` on other ports."
CHOOSE_AND_REPLACE: Final = (
    f"Start any member that is down, so that it breaks the tie. {_CHOOSE} To read a member that serves no "
    f"keys, {_READ} Then stop the members that differ, and delete their member/snap/disagreement. Move only "
    "the wrong one's member/snap/db away, and start them without --auto-maintenance=false. If it still "
    "differs, or runs etcd, remove it, and add it again without data, as --join does."
)
_CHOOSE_FOR_OUTVOTED: Final = (
    f"{_CHOOSE} To read this member, {_READ} "
    "If the majority is right, move only its member/snap/db away, and start "
    "it as usual, but without --auto-maintenance=false. If it is outvoted again, its log is wrong too: move "
    f"all its data away, and start it with --join. If its data is right, {RECOVER_FROM_ONE}"
)
_END_TIE: Final = (
    "Start any member that is down, so that it breaks the tie. Or compare `lease list` and `auth dump` at "
    "each member, and revoke or delete what differs. A write that only one side accepts stops both."
)
# A member's own explanation can end with a page, whose name depends on its release. The report names ours.
_PAGE_REFERENCE: Final = ", see docs/operate/"


def check_outvoted(seen: Observations) -> Iterator[Finding]:
    """Report members that a majority contradicts, together with any damage that they have found."""
    for member in seen.members:
        integrity = member.integrity
        if not integrity.is_outvoted:
            continue
        text = f"The data of {member.label} differs from that of the majority. It serves no keys."
        if integrity.is_damaged:
            text += " Its database is damaged."
        if integrity.is_damaged and not integrity.obstacle:
            level = Severity.WARNING
            remedy = "Wait: it is being repaired. Check its disk and its memory."
        elif integrity.obstacle_code == NOT_COMPARED.code:
            level = Severity.WARNING
            remedy = f"Wait: {integrity.obstacle}. That needs the other members."
        else:
            obstacle = integrity.obstacle.partition(_PAGE_REFERENCE)[0]
            reason = f", because {obstacle}" if obstacle else ""
            advice = _CHOOSE if integrity.obstacle_code == NO_MAJORITY.code else _CHOOSE_FOR_OUTVOTED
            level = Severity.FAILING
            remedy = f"It is not being repaired{reason}. {advice}"
        yield Finding(level, "outvoted-member", text, remedy, (member.id,))


def reported_differences(seen: Observations) -> Iterator[Finding]:
    """Yield one finding for all differences that the members report, except those of an outvoted member."""
    labels = {member.id: member.label for member in seen.members}
    outvoted = {member.id for member in seen.members if member.integrity.is_outvoted}
    pairs = {
        frozenset((member.id, peer)) for member in seen.members for peer in member.integrity.differing_peers
    }
    named = frozenset().union(*pairs)
    open_pairs = sorted(sorted(pair) for pair in pairs if not pair & outvoted)
    unnamed = [member for member in seen.members if _reports_difference(member) and member.id not in named]
    parts = [
        " against ".join(labels.get(member_id, f"{member_id:x}") for member_id in pair) for pair in open_pairs
    ]
    parts += [f"{member.label} against a peer that its log names" for member in unnamed]
    if parts:
        ids = sorted(
            {member_id for pair in open_pairs for member_id in pair} | {member.id for member in unnamed}
        )
        text = f"The members have found that their data differs: {'; '.join(parts)}."
        ties = {member.integrity.tie for member in seen.members} - {""}
        level = Severity.FAILING
        remedy = CHOOSE_AND_REPLACE
        if any(member.integrity.is_undecided for member in seen.members):
            text += " No majority decides, so they serve no keys."
        elif ties and KEYS not in ties:
            text += f" No majority decides whose {' or '.join(sorted(ties))} are right. They keep serving."
            level = Severity.WARNING if ties == {LEASES} else level
            remedy = _END_TIE
        yield Finding(level, "different-data", text, remedy, tuple(ids))


def is_leader_disputed(seen: Observations) -> bool:
    """Return whether the leader is a side of a difference that no majority has decided."""
    leaders = {member.status.leader for member in seen.members if member.status}
    return any(leaders.intersection(finding.member_ids) for finding in reported_differences(seen))


def _reports_difference(member: SeenMember) -> bool:
    """Return whether the status of a member reports a difference. Only its metrics would name the peer."""
    contact = member.contact
    return contact is not None and contact.metrics is None and contact.has_error(StatusCode.DIFFERS)
