"""Rules about the differences that the members have found between each other. Only etcdpy reports these."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.operations.doctor.pages import page_of
from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.server.repair.obstacles import NO_MAJORITY, NOT_COMPARED
from etcdpy.server.report.status_codes import StatusCode

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.operations.doctor.observations import Observations, SeenMember

_CHOOSE: Final = (
    "Keep a copy of each member's data, and compare the keys to find out which is right. The majority may be "
    "wrong, and so may a higher revision: a member that was restored alone can apply writes twice."
)
CHOOSE_AND_REPLACE: Final = (
    f"{_CHOOSE} The manual then has the steps for each case: a wrong member loses only member/snap/db, but "
    "one of etcd or of an earlier release is replaced."
)
_CHOOSE_FOR_OUTVOTED: Final = (
    f"{_CHOOSE} If the majority is right, stop this member, move only its member/snap/db away, and start it "
    "as usual, but without --auto-maintenance=false. Otherwise keep its data, and follow the manual."
)
# A member's own explanation can end with the page that the report names anyway.
_PAGE_REFERENCE: Final = f", see {page_of('outvoted-member')}"


def check_outvoted(seen: Observations) -> Iterator[Finding]:
    """Report members that a majority contradicts, together with any damage that they have found."""
    for member in seen.members:
        integrity = member.integrity
        if not integrity.is_outvoted:
            continue
        text = f"The keys of {member.label} differ from those of the majority. It serves no keys."
        if integrity.is_damaged:
            text += " Its database is damaged."
        if integrity.is_damaged and not integrity.obstacle:
            level, remedy = Severity.WARNING, "Wait: it is being repaired. Check its disk and its memory."
        elif integrity.obstacle_code == NOT_COMPARED.code:
            level, remedy = Severity.WARNING, f"Wait: {integrity.obstacle}. That needs the other members."
        else:
            obstacle = integrity.obstacle.removesuffix(_PAGE_REFERENCE)
            reason = f", because {obstacle}" if obstacle else ""
            advice = _CHOOSE if integrity.obstacle_code == NO_MAJORITY.code else _CHOOSE_FOR_OUTVOTED
            level, remedy = Severity.FAILING, f"It is not being repaired{reason}. {advice}"
        yield Finding(level, "outvoted-member", text, remedy, (member.id,))


def reported_differences(seen: Observations) -> Iterator[Finding]:
    """Yield one finding for all differences that the members report, except those of an outvoted member."""
    labels = {member.id: member.label for member in seen.members}
    outvoted = {member.id for member in seen.members if member.integrity.is_outvoted}
    pairs = {frozenset((one.id, peer)) for one in seen.members for peer in one.integrity.differing_peers}
    named = frozenset().union(*pairs)
    open_pairs = sorted(sorted(pair) for pair in pairs if not pair & outvoted)
    unnamed = [one for one in seen.members if _reports_difference(one) and one.id not in named]
    parts = [" against ".join(labels.get(one, f"{one:x}") for one in pair) for pair in open_pairs]
    parts += [f"{member.label} against a peer that its log names" for member in unnamed]
    if parts:
        ids = sorted({one for pair in open_pairs for one in pair} | {member.id for member in unnamed})
        text = f"The members have found that their keys differ: {'; '.join(parts)}."
        yield Finding(Severity.FAILING, "different-data", text, CHOOSE_AND_REPLACE, tuple(ids))


def _reports_difference(member: SeenMember) -> bool:
    """Return whether the status of a member reports a difference. Only its metrics would name the peer."""
    contact = member.contact
    return contact is not None and contact.metrics is None and contact.has_error(StatusCode.DIFFERS)
